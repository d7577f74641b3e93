//! External clients. Each uses one manager, and contacts others only to learn the outcome of a write.
//!
//! They call the managers' API directly, as `shoal` does with a context, because spawning a command would
//! take longer than the request.

use crate::soak::history::{Action, History, Operation};
use anyhow::{Context, Result, bail};
use shoal_api::{
    call::Managers,
    convert::error_details,
    identity::{Credentials, LiveCredentials},
    v1::{self, ErrorCode, control_client::ControlClient},
};
use shoal_core::model::{IdGen, RequestId, WallTime};
use shoal_tests::{Dice, Host, Lan};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Status, transport::Channel};

/// Number of registers. There are fewer than clients, so that writes conflict.
pub(crate) const REGISTERS: usize = 6;

/// The service label that holds a register's value.
pub(crate) const LABEL: &str = "value";

/// Manager addresses, in host order.
const MANAGERS: [&str; 3] = ["198.51.100.11:2377", "198.51.100.12:2377", "198.51.100.13:2377"];

const USERS_PER_MANAGER: usize = 4;

/// Timeout for a request. It is shorter than the 10 s that managers wait for a leader, so many writes end
/// with an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between a client's requests, which leaves CPU time to the managers.
const PAUSE: Duration = Duration::from_millis(15);

/// Maximum attempts per write, all with the same request id.
const MAX_ATTEMPTS: usize = 4;

pub(crate) fn service_name(register: usize) -> String {
    format!("register{register}")
}

/// Parses a register's label. A missing or invalid one yields a value that no client writes.
pub(crate) fn parse_value(label: Option<&str>) -> u64 {
    label.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(crate) struct Users {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Result<()>>,
}

impl Users {
    /// Starts clients on the switch, with a certificate issued by this host's manager. Returns once they are
    /// connected.
    pub(crate) fn start(lan: &Lan, host: &Host, history: &Arc<History>, seed: u64) -> Result<Self> {
        let credentials = credentials(&host.shoal(&["cluster", "client-cert"])?)?;
        let net = lan.net.try_clone()?;
        let history = history.clone();
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        let (connected, is_connected) = mpsc::channel();
        let thread = thread::spawn(move || {
            // Sockets belong to the namespace of the thread that creates them, so one thread runs all
            // clients.
            net.inside(|| {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = runtime.enable_all().build()?;
                runtime.block_on(async {
                    let managers = connect(&credentials).await?;
                    connected.send(())?;
                    run(&managers, &history, seed, &stopped).await
                })
            })?
        });
        let users = Self { stop, thread };
        match is_connected.recv() {
            Ok(()) => Ok(users),
            Err(_) => users.finish().and_then(|()| bail!("the users' thread has ended")),
        }
    }

    /// Stops the clients after their current requests.
    pub(crate) fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(outcome) => outcome,
            Err(_) => bail!("the users' thread panicked"),
        }
    }
}

/// Parses the certificate and key from the output of `shoal cluster client-cert`.
fn credentials(context: &str) -> Result<Credentials> {
    let context: toml::Table = context.parse()?;
    let part = |name: &str| {
        let text = context.get(name).and_then(toml::Value::as_str);
        text.map(str::to_owned).with_context(|| format!("no {name}"))
    };
    Ok(Credentials {
        root_pem: part("ca")?,
        certificate_pem: part("cert")?,
        key_pem: part("key")?.into(),
    })
}

/// Opens one connection per manager, shared by all clients. They reconnect automatically.
async fn connect(credentials: &Credentials) -> Result<Vec<ControlClient<Channel>>> {
    let cluster = credentials.identity()?.cluster;
    let managers = Managers::new(Vec::new(), &LiveCredentials::new(credentials)?, &cluster)?;
    let mut connections = Vec::new();
    for address in MANAGERS {
        connections.push(ControlClient::new(managers.connect_to(address).await?.channel));
    }
    Ok(connections)
}

async fn run(
    managers: &[ControlClient<Channel>],
    history: &Arc<History>,
    seed: u64,
    stop: &Arc<AtomicBool>,
) -> Result<()> {
    let mut users = JoinSet::new();
    for number in 0..managers.len() * USERS_PER_MANAGER {
        let seed = seed.wrapping_mul(1_000).wrapping_add(number as u64);
        let user = User {
            managers: managers.to_vec(),
            home: number % managers.len(),
            history: history.clone(),
            dice: Dice::new(seed),
            ids: IdGen::from_number(seed),
        };
        users.spawn(user.run(stop.clone()));
    }
    while let Some(ended) = users.join_next().await {
        ended?;
    }
    Ok(())
}

#[derive(Debug)]
struct User {
    managers: Vec<ControlClient<Channel>>,
    /// Index of the manager that this client tries first.
    home: usize,
    history: Arc<History>,
    dice: Dice,
    ids: IdGen,
}

impl User {
    async fn run(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let register = self.dice.roll(REGISTERS);
            let read = self.read(register).await;
            if let Some(service) = read
                && self.dice.roll(2) == 0
            {
                Box::pin(self.write(register, service)).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Reads a register. A read without a response is not recorded.
    async fn read(&mut self, register: usize) -> Option<v1::Service> {
        let started = self.history.now();
        let request = v1::GetServiceRequest {
            reference: service_name(register),
        };
        let response = timeout(REQUEST_TIMEOUT, self.managers[self.home].get_service(request)).await;
        let service = match response.ok()? {
            Ok(response) => response.into_inner().service?.service,
            Err(status) if code(&status) == ErrorCode::NotFound => None,
            Err(_) => return None,
        };
        self.history.add(Operation {
            register,
            action: Action::Read,
            value: value_in(service.as_ref()),
            manager: self.home,
            started,
            completed: Some(self.history.now()),
        });
        service
    }

    /// Writes a new value, conditional on the version that was read.
    async fn write(&mut self, register: usize, service: v1::Service) {
        let replaces = value_in(Some(&service));
        let value = self.history.new_value();
        let mut spec = service.spec.unwrap_or_default();
        spec.labels.insert(LABEL.to_owned(), value.to_string());
        let request = v1::UpdateServiceRequest {
            plan: false,
            known_format: 0,
            reference: service.id,
            version: service.meta.unwrap_or_default().version,
            spec: Some(spec),
            force: false,
            request_id: RequestId::mint_at(&mut self.ids, wall_time()).to_string(),
            no_resolve_image: true,
        };
        let mut operation = Operation {
            register,
            action: Action::Write { replaces },
            value,
            manager: self.home,
            started: self.history.now(),
            completed: None,
        };
        for number in 0..=self.dice.roll(MAX_ATTEMPTS) {
            operation.manager = (self.home + number) % self.managers.len();
            let manager = &mut self.managers[operation.manager];
            match timeout(REQUEST_TIMEOUT, manager.update_service(request.clone())).await {
                Ok(Ok(_)) => operation.completed = Some(self.history.now()),
                Ok(Err(status)) if code(&status) == ErrorCode::Stale => {
                    operation.action = Action::RejectedWrite { replaces };
                    operation.completed = Some(self.history.now());
                }
                // The write may have taken effect despite the error.
                Ok(Err(_)) | Err(_) => {
                    sleep(PAUSE).await;
                    continue;
                }
            }
            break;
        }
        self.history.add(operation);
    }
}

fn value_in(service: Option<&v1::Service>) -> u64 {
    let spec = service.and_then(|service| service.spec.as_ref());
    parse_value(spec.and_then(|spec| spec.labels.get(LABEL)).map(String::as_str))
}

fn code(status: &Status) -> ErrorCode {
    error_details(status).code()
}

fn wall_time() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}
