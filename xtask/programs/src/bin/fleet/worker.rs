//! A light-weight worker: it joins, and then keeps open the same connection and streams as a real one.

use crate::{Outcome, SharedTotals, session::Session, tasks::Tasks};
use shoal_api::{
    call::{Connection, Managers},
    identity::{JoinToken, LiveCredentials, NewKey},
    limits::API_VERSION,
    v1::{
        self, ca_client::CaClient, containers_client::ContainersClient,
        node_changes_client::NodeChangesClient,
    },
};
use shoal_core::store::ENTRY_VERSION;
use std::{
    net::Ipv4Addr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::OwnedSemaphorePermit, time::sleep};
use tonic::{
    codegen::tokio_stream::{self, StreamExt as _},
    transport::Channel,
};

/// The first address of the range that RFC 2544 reserves for benchmarks.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// These two equal a real worker's.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

const MAX_JOIN_ATTEMPTS: u32 = 10;
const JOIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state that outlives a session.
pub(crate) struct Worker {
    pub(crate) managers: Managers,
    /// The first message of the next session.
    pub(crate) hello: v1::Hello,
    pub(crate) tasks: Tasks,
    pub(crate) totals: SharedTotals,
    /// Released when the first assignments arrive.
    pub(crate) join_permit: Option<OwnedSemaphorePermit>,
    backoff: Duration,
    has_reported_start: bool,
}

impl Worker {
    pub(crate) async fn join(
        number: u16,
        token: &str,
        manager: String,
        totals: SharedTotals,
    ) -> Outcome<Self> {
        let description = describe(number);
        let joining = Managers::joining(vec![manager], &token.parse::<JoinToken>()?)?;
        let mut ca = reach_ca(&joining).await?;
        let key = NewKey::generate()?;
        let request = v1::JoinRequest {
            token: token.to_owned(),
            csr: key.csr_pem.clone(),
            hostname: description.hostname.clone(),
            address: description.address.clone(),
            ..v1::JoinRequest::default()
        };
        let joined = ca.join(request).await?.into_inner();
        let credentials =
            LiveCredentials::new(&key.into_credentials(joined.certificate, joined.root_certificate))?;
        let mut addresses: Vec<_> = joined
            .managers
            .into_iter()
            .map(|manager| manager.address)
            .collect();
        let first = usize::from(number) % addresses.len();
        addresses.rotate_left(first);
        Ok(Self {
            managers: Managers::new(addresses, &credentials, &joined.cluster_id.parse()?)?,
            hello: v1::Hello {
                api_version: API_VERSION,
                description: Some(description),
                ..v1::Hello::default()
            },
            tasks: Tasks::new(totals.clone()),
            totals,
            join_permit: None,
            backoff: INITIAL_BACKOFF,
            has_reported_start: false,
        })
    }

    /// Keeps a session open until dropped.
    pub(crate) async fn run(mut self, join_permit: OwnedSemaphorePermit) -> Outcome<()> {
        self.join_permit = Some(join_permit);
        loop {
            let ended = match self.managers.connect().await {
                Ok(connection) => {
                    let ended = Box::pin(self.run_session(&connection)).await;
                    self.managers.avoid(&connection.address);
                    ended
                }
                Err(error) => Err(error.full_message().into()),
            };
            if let Err(error) = ended {
                *self.totals.lock().failures.entry(error.to_string()).or_default() += 1;
            }
            sleep(self.backoff.mul_f64(rand::random_range(0.5..=1.0))).await;
            self.backoff = MAX_BACKOFF.min(self.backoff * 2);
        }
    }

    async fn run_session(&mut self, connection: &Connection) -> Outcome<()> {
        let channel = || connection.channel.clone();
        let session = Session::open(channel(), self.hello.clone()).await?;
        self.backoff = INITIAL_BACKOFF;
        if !std::mem::replace(&mut self.has_reported_start, true) {
            let mut containers = ContainersClient::new(channel());
            tokio::spawn(async move { containers.resume_containers(v1::ResumeContainersRequest {}).await });
        }
        let managers = self.managers.clone();
        let contact = session.contact();
        tokio::select! {
            ended = session.run(self) => ended,
            ended = follow_changes(channel()) => ended,
            () = managers.failover_while_silent(connection, contact) => Err("the manager's machine is unreachable".into()),
        }
    }
}

/// Connects and fetches the root certificate. A busy manager limits the connections of one address, which all these
/// workers share.
async fn reach_ca(joining: &Managers) -> Outcome<CaClient<Channel>> {
    let mut attempts = 0;
    loop {
        let attempt = async {
            let mut ca = CaClient::new(joining.connect().await?.channel);
            ca.get_root_certificate(v1::GetRootCertificateRequest {}).await?;
            Outcome::Ok(ca)
        };
        attempts += 1;
        match attempt.await {
            Err(_) if attempts < MAX_JOIN_ATTEMPTS => sleep(JOIN_RETRY_DELAY).await,
            result => return result,
        }
    }
}

/// Reads the feed of the node's event journal.
async fn follow_changes(channel: Channel) -> Outcome<()> {
    let first = v1::FollowChangesRequest {
        since: wall_now(),
        barrier: 0,
    };
    let requests = tokio_stream::once(first).chain(tokio_stream::pending());
    let mut changes = NodeChangesClient::new(channel)
        .follow(requests)
        .await?
        .into_inner();
    while changes.message().await?.is_some() {}
    Ok(())
}

pub(crate) fn wall_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

fn describe(number: u16) -> v1::NodeDescription {
    v1::NodeDescription {
        hostname: format!("worker{number}"),
        os: "linux".to_owned(),
        arch: "amd64".to_owned(),
        resources: Some(v1::Resources {
            cpu_nanos: 4_000_000_000,
            memory_bytes: 8 << 30,
        }),
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        address: Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::from(number)).to_string(),
        // With a key, the managers would retry WireGuard handshakes with thousands of peers that never answer.
        encryption: None,
        model_version: ENTRY_VERSION,
        ..v1::NodeDescription::default()
    }
}
