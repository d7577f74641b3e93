//! Users outside of the cluster: each asks one manager, and others only to learn the outcome of a write.
//!
//! They speak the managers' API, as `shoal` does with a context: a command for each request would take longer than the
//! request.

use crate::history::{Action, History, Operation};
use anyhow::{Context, Result, bail};
use shoal_api::{
    call::Managers,
    convert::details_of,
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

/// Fewer than users, so that they meet.
pub(crate) const REGISTERS: usize = 6;

/// The label of a service that is a register.
pub(crate) const LABEL: &str = "value";

/// In the order of the hosts.
const MANAGERS: [&str; 3] = ["198.51.100.11:2377", "198.51.100.12:2377", "198.51.100.13:2377"];

const USERS_OF_EACH_MANAGER: usize = 4;

/// Users are less patient than managers, which wait up to 10 s for a leader: many outcomes are unknown.
const PATIENCE: Duration = Duration::from_secs(2);

/// Between two requests of a user: the machine runs the managers, too.
const PAUSE: Duration = Duration::from_millis(15);

/// How often a user asks for one write at most, with the same request id.
const MOST_TRIES: usize = 4;

pub(crate) fn service_of(register: usize) -> String {
    format!("register{register}")
}

/// What no user wrote becomes a value that none writes.
pub(crate) fn value_of(label: Option<&str>) -> u64 {
    label.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(crate) struct Users {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Result<()>>,
}

impl Users {
    /// Starts users on the switch, with a certificate that this host's manager issues. They are connected when this returns.
    pub(crate) fn start(lan: &Lan, host: &Host, history: &Arc<History>, seed: u64) -> Result<Self> {
        let credentials = credentials(&host.shoal(&["cluster", "client-cert"])?)?;
        let (net, history) = (lan.net.again()?, history.clone());
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        let (connected, is_connected) = mpsc::channel();
        let thread = thread::spawn(move || {
            // Sockets belong to the namespace of the thread that makes them, so one thread runs all users.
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

    /// Lets every user finish its request.
    pub(crate) fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.join() {
            Ok(outcome) => outcome,
            Err(_) => bail!("the users' thread panicked"),
        }
    }
}

/// The certificate and key of a context, as `shoal cluster client-cert` prints it.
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

/// One connection to each manager, which all users share. They connect again by themselves.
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
    for number in 0..managers.len() * USERS_OF_EACH_MANAGER {
        let seed = seed.wrapping_mul(1_000).wrapping_add(number as u64);
        let user = User {
            managers: managers.to_vec(),
            own: number % managers.len(),
            history: history.clone(),
            dice: Dice::new(seed),
            ids: IdGen::from_number(seed),
        };
        users.spawn(user.live(stop.clone()));
    }
    while let Some(ended) = users.join_next().await {
        ended?;
    }
    Ok(())
}

#[derive(Debug)]
struct User {
    managers: Vec<ControlClient<Channel>>,
    /// The manager that it asks first.
    own: usize,
    history: Arc<History>,
    dice: Dice,
    ids: IdGen,
}

impl User {
    async fn live(mut self, stop: Arc<AtomicBool>) {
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

    /// Without an answer nothing is known, and nothing has changed.
    async fn read(&mut self, register: usize) -> Option<v1::Service> {
        let asked = self.history.now();
        let request = v1::GetServiceRequest {
            reference: service_of(register),
        };
        let answer = timeout(PATIENCE, self.managers[self.own].get_service(request)).await;
        let service = match answer.ok()? {
            Ok(answer) => answer.into_inner().service?.service,
            Err(status) if code(&status) == ErrorCode::NotFound => None,
            Err(_) => return None,
        };
        self.history.add(Operation {
            register,
            action: Action::Read,
            value: value_in(service.as_ref()),
            manager: self.own,
            asked,
            answered: Some(self.history.now()),
        });
        service
    }

    /// Replaces the value that was read, and no other.
    async fn write(&mut self, register: usize, service: v1::Service) {
        let (replaces, value) = (value_in(Some(&service)), self.history.new_value());
        let mut spec = service.spec.unwrap_or_default();
        spec.labels.insert(LABEL.to_owned(), value.to_string());
        let request = v1::UpdateServiceRequest {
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
            manager: self.own,
            asked: self.history.now(),
            answered: None,
        };
        for number in 0..=self.dice.roll(MOST_TRIES) {
            operation.manager = (self.own + number) % self.managers.len();
            let manager = &mut self.managers[operation.manager];
            match timeout(PATIENCE, manager.update_service(request.clone())).await {
                Ok(Ok(_)) => operation.answered = Some(self.history.now()),
                Ok(Err(status)) if code(&status) == ErrorCode::Stale => {
                    operation.action = Action::RefusedWrite { replaces };
                    operation.answered = Some(self.history.now());
                }
                // It may have taken effect, whatever the reason.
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
    value_of(spec.and_then(|spec| spec.labels.get(LABEL)).map(String::as_str))
}

fn code(status: &Status) -> ErrorCode {
    details_of(status).code()
}

fn wall_time() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}
