//! The daemon's lifecycle: directories, runtime, socket, roles and graceful shutdown.
//!
//! The socket is served even without a cluster, so that `cluster init` can be requested. Shutdown stops the
//! roles but leaves shims and containers running for the next daemon to adopt.

use crate::bootstrap::BootstrapService;
use crate::config::NodeConfig;
use crate::dirs::{NodeDirs, NodeDirsError};
use crate::docker_api::{self, Listen};
use crate::files::{FileError, write_file};
use crate::metrics;
use crate::notify;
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

/// How long open calls may take to finish at shutdown. Followed logs and watches never finish on their own.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which free memory is returned to the kernel. That takes about a millisecond.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);

/// A failure to start the daemon, or a fatal error while it runs.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Dirs(#[from] NodeDirsError),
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
    #[error("listening for metrics requests on {address}")]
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

/// Runs the daemon until SIGTERM, SIGINT or an unrecoverable error.
pub async fn run(config: NodeConfig) -> Result<(), DaemonError> {
    let version = env!("CARGO_PKG_VERSION");
    let arch = std::env::consts::ARCH;
    tracing::info!(version, arch, "starting shoald");
    let mut signals = Signals::new().map_err(DaemonError::Signal)?;
    let instance = NodeDirs::acquire(&config)?;
    let metrics = listen_for_metrics(config.metrics_address).await?;
    crate::crash::install(&config.run_dir);
    let runtime = instance.open_runtime(&config).await?;
    let net = instance.net_config(&config);
    let config = Arc::new(config);
    let roles = Arc::new(Roles::new(Arc::clone(&config), runtime, net));
    // Bind the Docker API sockets first: they must exist before a task that mounts one is started, and before
    // any request is served.
    let docker_listeners = bind_docker_sockets(&config, &instance);
    roles.start_from_disk().await?;
    crate::reserve::refill(&config.state_dir);
    let listener = socket::bind(&config.socket_path())?;
    write_file(&config.pid_path(), format!("{}\n", std::process::id()).as_bytes())?;
    let stop = CancellationToken::new();
    for (instance, listener) in docker_listeners {
        tokio::spawn(docker_api::supervise(instance, listener, stop.clone()));
    }
    let serving = roles.serve_socket(listener, BootstrapService::new(Arc::clone(&roles)), stop.clone());
    let mut serving = tokio::spawn(serving);
    if let Some(address) = config.metrics_address {
        tokio::spawn(metrics::serve(address, metrics, Arc::clone(&roles), stop.clone()));
    }
    tokio::spawn(trim_heap());
    tracing::info!(socket = %config.socket_path().display(), "serving");
    notify::ready();
    let result = tokio::select! {
        result = &mut serving => Some(result),
        name = signals.next() => {
            tracing::info!(signal = name, "shutting down; containers keep running");
            None
        }
    };
    stop.cancel();
    roles.stop().await;
    let result = match result {
        Some(result) => Some(result),
        None => tokio::time::timeout(DRAIN_TIMEOUT, serving).await.ok(),
    };
    remove_run_files(&config);
    match result {
        Some(Ok(Err(source))) => Err(DaemonError::Serve {
            path: config.socket_path(),
            source,
        }),
        Some(_) | None => Ok(()),
    }
}

async fn trim_heap() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        drop(tokio::task::spawn_blocking(shoal_overlay_net::memory::release_free_pages).await);
    }
}

/// Binds the enabled Docker API sockets. `shoal-docker` outlives the daemon, so a process from an earlier run
/// is killed if its socket is now disabled.
fn bind_docker_sockets(
    config: &NodeConfig,
    instance: &NodeDirs,
) -> Vec<(docker_api::DockerApiProcess, Option<OwnedFd>)> {
    let tag = instance.tag.to_string();
    let [socket, read_only] = [config.docker_socket_path(), config.docker_read_socket_path()];
    let mut served = Vec::new();
    for (path, is_enabled, listen) in [
        (
            &socket,
            config.docker_api.is_enabled,
            Listen::Socket(socket.clone()),
        ),
        (
            &read_only,
            config.docker_api.is_read_only_enabled,
            Listen::ReadOnly(read_only.clone()),
        ),
    ] {
        if is_enabled {
            served.push(listen);
        } else {
            // Ignore the error: the socket usually does not exist.
            drop(std::fs::remove_file(path));
        }
    }
    let remote = config.docker_api.listen;
    let certificates = &config.docker_api.certs_dir;
    served.extend(remote.map(|address| Listen::Tcp(address, certificates.clone())));
    if let Err(error) = docker_api::kill_unused(&tag, &served) {
        tracing::error!(%error, "cannot stop a shoal-docker from an earlier run");
    }
    if served.is_empty() {
        return Vec::new();
    }
    let Some(program) = config.programs.docker.clone() else {
        tracing::warn!("shoal-docker is not installed: the Docker API is unavailable");
        return Vec::new();
    };
    let listening = |listen| {
        let instance = docker_api::DockerApiProcess {
            tag: tag.clone(),
            program: program.clone(),
            listen,
            daemon_socket: config.socket_path(),
            log: config.run_dir.join("docker.log"),
        };
        let listener = docker_api::listen(&instance);
        (instance, listener)
    };
    served.into_iter().map(listening).collect()
}

async fn listen_for_metrics(address: Option<SocketAddr>) -> Result<Option<TcpListener>, DaemonError> {
    let Some(address) = address else {
        return Ok(None);
    };
    match TcpListener::bind(address).await {
        Ok(listener) => Ok(Some(listener)),
        // `metrics::serve` retries the bind.
        Err(error) if crate::address::may_become_bindable(&error) => {
            tracing::error!(%address, %error, "cannot listen for metrics requests; retrying in the background");
            Ok(None)
        }
        Err(source) => Err(DaemonError::Metrics { address, source }),
    }
}

fn remove_run_files(config: &NodeConfig) {
    for path in [config.socket_path(), config.pid_path()] {
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::debug!(path = %path.display(), %error, "cannot remove a runtime file");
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
