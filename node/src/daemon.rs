//! The daemon from start to stop: place, runtime, socket, roles, and an orderly end.
//!
//! The socket serves before there is a cluster, so that `cluster init` can be asked for. Stopping ends the
//! roles and leaves shims and containers alone; the next daemon takes them up.

use crate::bootstrap::BootstrapService;
use crate::config::NodeConfig;
use crate::docker_api::{self, Listen};
use crate::files::{FileError, write_file};
use crate::metrics;
use crate::notify;
use crate::place::{Place, PlaceError};
use crate::roles::{Roles, RolesError};
use crate::socket::{self, SocketError};
use shoal_agent_runtime::OpenError;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Open calls have so long to end once the daemon stops; a followed log or watch never ends by itself.
const DRAIN: Duration = Duration::from_secs(3);

/// The daemon could not be started, or had to end.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Runtime(#[from] OpenError),
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Roles(#[from] RolesError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("listening for signals")]
    Signal(#[source] std::io::Error),
    #[error("listening for readers of metrics on {address}")]
    Metrics {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("serving on {path}")]
    Serve {
        path: PathBuf,
        #[source]
        source: tonic::transport::Error,
    },
}

/// Runs until SIGTERM, SIGINT or a fault that no retry mends.
pub async fn run(config: NodeConfig) -> Result<(), DaemonError> {
    let mut signals = Signals::new().map_err(DaemonError::Signal)?;
    let place = Place::take(&config)?;
    let metrics = listen_for_metrics(config.metrics_address).await?;
    crate::crash::install(&config.run_dir);
    let runtime = place.open_runtime(&config).await?;
    let net = place.net(&config);
    let config = Arc::new(config);
    let roles = Arc::new(Roles::new(Arc::clone(&config), runtime, net));
    // Before a task that mounts one is started, and before anybody is answered.
    let for_docker = listen_for_docker_clients(&config, &place);
    roles.take_up().await?;
    let listener = socket::bind(&config.socket_path())?;
    write_file(&config.pid_path(), format!("{}\n", std::process::id()).as_bytes())?;
    let stop = CancellationToken::new();
    for (place, listener) in for_docker {
        tokio::spawn(docker_api::keep(place, listener, stop.clone()));
    }
    let serving = roles.serve_socket(listener, BootstrapService::new(Arc::clone(&roles)), stop.clone());
    let mut serving = tokio::spawn(serving);
    if let Some(address) = config.metrics_address {
        tokio::spawn(metrics::serve(address, metrics, Arc::clone(&roles), stop.clone()));
    }
    tracing::info!(socket = %config.socket_path().display(), "serving");
    notify::ready();
    let ended = tokio::select! {
        ended = &mut serving => Some(ended),
        name = signals.next() => {
            tracing::info!(signal = name, "stopping; containers go on");
            None
        }
    };
    stop.cancel();
    roles.stop().await;
    let ended = match ended {
        Some(ended) => Some(ended),
        None => tokio::time::timeout(DRAIN, serving).await.ok(),
    };
    remove_run_files(&config);
    match ended {
        Some(Ok(Err(source))) => Err(DaemonError::Serve {
            path: config.socket_path(),
            source,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Makes the sockets that are wanted. The process that serves one outlives the daemon, so one of an earlier start is ended
/// when it is not wanted any more.
fn listen_for_docker_clients(
    config: &NodeConfig,
    place: &Place,
) -> Vec<(docker_api::Place, Option<OwnedFd>)> {
    let tag = place.tag.to_string();
    let [socket, reading] = [config.docker_socket_path(), config.docker_reading_path()];
    let mut served = Vec::new();
    for (path, is_wanted, listen) in [
        (&socket, config.docker_api.is_on, Listen::Socket(socket.clone())),
        (
            &reading,
            config.docker_api.is_read,
            Listen::Reading(reading.clone()),
        ),
    ] {
        match is_wanted {
            true => served.push(listen),
            // Most of the time there is none.
            false => drop(std::fs::remove_file(path)),
        }
    }
    let remote = config.docker_api.listen;
    let certificates = &config.docker_api.certs_dir;
    served.extend(remote.map(|address| Listen::Tcp(address, certificates.clone())));
    if let Err(error) = docker_api::end_others(&tag, &served) {
        tracing::error!(%error, "a shoal-docker of an earlier start could not be ended");
    }
    let Some(program) = config.programs.docker.clone().filter(|_| !served.is_empty()) else {
        if !served.is_empty() {
            tracing::warn!("shoal-docker is not installed: Docker's clients are not answered");
        }
        return Vec::new();
    };
    let listening = |listen| {
        let place = docker_api::Place {
            tag: tag.clone(),
            program: program.clone(),
            listen,
            daemon: config.socket_path(),
            log: config.run_dir.join("docker.log"),
        };
        let listener = docker_api::listen(&place);
        (place, listener)
    };
    served.into_iter().map(listening).collect()
}

async fn listen_for_metrics(address: Option<SocketAddr>) -> Result<Option<TcpListener>, DaemonError> {
    let Some(address) = address else {
        return Ok(None);
    };
    match TcpListener::bind(address).await {
        Ok(listener) => Ok(Some(listener)),
        // Any user can occupy a port, which must not keep the daemon from starting.
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            tracing::error!(%address, "the metrics port is in use; retrying in the background");
            Ok(None)
        }
        Err(source) => Err(DaemonError::Metrics { address, source }),
    }
}

fn remove_run_files(config: &NodeConfig) {
    for path in [config.socket_path(), config.pid_path()] {
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::debug!(path = %path.display(), %error, "a run-time file was gone already");
        }
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
