//! `shoal dev up`: starts the daemon and waits until it is ready.
//!
//! If a daemon is already running, the command waits for that one. If startup fails, it prints the end of the
//! log.

use super::{
    Client, DevDirs, DirArgs, daemon, down::ProcessGroup, find_shoald, log_tail, require_linux, unit,
};
use crate::{
    commands::cluster::{PoolArgs, address_pools, format_pools},
    connect::{Connection, Host, dev_dirs::ordinary_user, local},
    failure::{Exit, hinted},
    output::note,
    response::rpc_error,
    signals::TerminationSignals,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use std::{
    process::Child,
    time::{Duration, Instant},
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpArgs {
    /// Run the daemon in the background
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    daemon: DaemonArgs,
}

// The settings of the daemon.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct DaemonArgs {
    #[command(flatten)]
    pub(super) folders: DirArgs,
    #[command(flatten)]
    pools: PoolArgs,
    /// Host port that containers may reach; may be repeated (default: all)
    #[arg(long, value_name = "PORT[/tcp|/udp]", value_delimiter = ',')]
    open_host_port: Vec<String>,
    /// Allow plain HTTP and unverified certificates for a registry or address range; may be repeated
    #[arg(long, value_name = "HOST[:PORT]|CIDR", value_delimiter = ',')]
    insecure_registry: Vec<String>,
    /// Mirror to try before a registry (Docker Hub if none is named); may be repeated
    #[arg(long, value_name = "[REGISTRY=]URL", value_delimiter = ',')]
    registry_mirror: Vec<String>,
    /// Directory with registry certificates in HOST[:PORT] subdirectories; may be repeated
    #[arg(long, value_name = "DIR", value_delimiter = ',')]
    registry_certs_dir: Vec<String>,
}

impl DaemonArgs {
    /// Returns the flags to pass to the daemon.
    pub(super) fn flags(&self) -> Vec<String> {
        let settings = self.settings().map(|(flag, value)| format!("{flag}={value}"));
        let has_ports =
            !self.open_host_port.is_empty() || std::env::var_os("SHOAL_OPEN_HOST_PORTS").is_some();
        let all_ports = (!has_ports).then(|| "--open-host-port=all".to_owned());
        self.pools
            .flags()
            .into_iter()
            .chain(settings)
            .chain(all_ports)
            .collect()
    }

    /// Returns the flags that apply only when the daemon starts, each with a value.
    fn settings(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let lists = [
            ("--open-host-port", &self.open_host_port),
            ("--insecure-registry", &self.insecure_registry),
            ("--registry-mirror", &self.registry_mirror),
            ("--registry-certs-dir", &self.registry_certs_dir),
        ];
        lists
            .into_iter()
            .flat_map(|(flag, values)| values.iter().map(move |value| (flag, value)))
    }
}

/// How long to wait for the daemon to become ready. It replays its Raft log first, and the machine may be
/// busy. If the daemon exits, the wait ends immediately.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the user's rootless cluster in the background, unless a local cluster is running or belongs to root.
pub(crate) async fn start_if_stopped(client: &Client) -> Result<()> {
    let Some(DevDirs { state_dir, run_dir }) = local::stopped_cluster().await else {
        return Ok(());
    };
    if find_shoald().is_err() {
        return Ok(());
    }
    note("Starting the local cluster; `shoal dev down` stops it.");
    let daemon = DaemonArgs {
        folders: DirArgs {
            state_dir: Some(state_dir),
            run_dir: Some(run_dir),
        },
        ..DaemonArgs::default()
    };
    Box::pin(run(client, UpArgs { detach: true, daemon })).await
}

pub(crate) async fn run(client: &Client, UpArgs { detach, daemon: args }: UpArgs) -> Result<()> {
    require_linux("shoal dev up")?;
    let dirs = args.folders.resolve()?;
    // A daemon that was just killed may still be exiting; in that case start a new one.
    while let Some(pid) = daemon::running_pid(&dirs) {
        if wait_for_existing(&dirs, pid).await? {
            note(&format!("The cluster runs already (shoald, process {pid})."));
            give_socket_to_caller(&dirs);
            print_host_hint(client, &dirs).await;
            if let Some((flag, _)) = args.settings().next() {
                note(&format!(
                    "{flag} only applies when the daemon starts: run `shoal dev down`, then `dev up` with the flag."
                ));
            }
            warn_if_pools_differ(&dirs, &args.pools).await?;
            return Ok(());
        }
    }
    let up = Launcher {
        client,
        folders: &dirs,
        args: &args,
    };
    if detach {
        up.in_background().await
    } else {
        up.in_foreground().await
    }
}

/// The settings for starting a daemon.
struct Launcher<'a> {
    client: &'a Client,
    folders: &'a DevDirs,
    args: &'a DaemonArgs,
}

impl Launcher<'_> {
    async fn in_background(&self) -> Result<()> {
        // The unit has the settings that the user chose for this cluster.
        if self.args.settings().next().is_none() && unit::start_if_installed(self.folders)? {
            wait_until_ready(self.folders, None).await?;
            self.announce().await;
            return Ok(());
        }
        let log = self.folders.log();
        let log_offset = std::fs::metadata(&log).map_or(0, |metadata| metadata.len());
        let mut child = daemon::start(self.folders, self.args.flags(), true)?;
        if let Err(error) = wait_until_ready(self.folders, Some(&mut child)).await {
            let tail = log_tail(&log, log_offset);
            return Err(hinted(
                error.to_string(),
                format!("{tail}\nThe full log is in {}.", log.display()),
            ));
        }
        self.announce().await;
        Ok(())
    }

    /// Runs the daemon until a signal arrives, then stops the cluster as `dev down` does. The signal handlers
    /// are installed first: if a signal killed this process, nothing would stop the daemon.
    async fn in_foreground(&self) -> Result<()> {
        let mut signals = TerminationSignals::listen()?;
        let mut child = daemon::start(self.folders, self.args.flags(), false)?;
        let serves = async {
            wait_until_ready(self.folders, Some(&mut child)).await?;
            self.announce().await;
            anyhow::Ok(())
        };
        let interrupted = tokio::select! {
            served = serves => {
                served?;
                None
            }
            exit = signals.next() => Some(exit),
        };
        if let Some(exit) = interrupted {
            note("Interrupted before the cluster was up.");
            shut_down(self.folders, child).await?;
            return Err(exit.into());
        }
        supervise(self.folders, child, signals).await
    }

    async fn announce(&self) {
        note("The cluster is up: one node, manager and worker, on this machine only.");
        if ordinary_user().is_some() && DevDirs::of_root().has_cluster() {
            note(
                "It runs without root, and has none of the data of `sudo shoal dev up`. Your commands now use this one.",
            );
        }
        give_socket_to_caller(self.folders);
        print_host_hint(self.client, self.folders).await;
        // Only warn: the daemon is running, and returning an error would leave it unsupervised.
        if let Err(error) = warn_if_pools_differ(self.folders, &self.args.pools).await {
            note(&format!("shoal: {error}"));
        }
    }
}

/// Lets the user who has called sudo work without it.
#[cfg(unix)]
fn give_socket_to_caller(dirs: &DevDirs) {
    let Some(user) = std::env::var("SUDO_UID")
        .ok()
        .and_then(|it| it.parse().ok())
        .filter(|it| *it != 0 && ordinary_user().is_none())
    else {
        return;
    };
    match std::os::unix::fs::lchown(dirs.socket(), Some(user), None) {
        Ok(()) => {
            note("Your account can now use it without sudo. That equals root's access to this machine.");
        }
        Err(error) => note(&format!(
            "shoal: other commands need sudo, because the socket's owner cannot be changed: {error}"
        )),
    }
}

#[cfg(not(unix))]
fn give_socket_to_caller(_dirs: &DevDirs) {}

/// Prints how to reach this daemon, unless other commands would find it by default.
async fn print_host_hint(client: &Client, dirs: &DevDirs) {
    let socket = dirs.socket();
    let is_found = client.host.is_default() && local::cluster_socket().await == socket;
    if !is_found && client.host.resolve().ok() != Some(Host::Socket(socket.clone())) {
        note(&format!(
            "Other commands reach it with: export SHOAL_HOST=unix://{}",
            socket.display()
        ));
    }
}

/// Warns if the requested address pools differ from the existing cluster's. Pools are fixed when a cluster is
/// created.
async fn warn_if_pools_differ(dirs: &DevDirs, requested: &PoolArgs) -> Result<()> {
    if requested.flags().is_empty() {
        return Ok(());
    }
    let connection = Connection::open(&Host::Socket(dirs.socket())).await?;
    let response = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await;
    let cluster = response.map_err(rpc_error)?.into_inner().cluster;
    let pools = address_pools(&cluster.and_then(|cluster| cluster.spec).unwrap_or_default())?;
    if !requested.matches(&pools) {
        note(&format!(
            "Its networks get their addresses from {} as before: pools are fixed when a cluster is \
             created. To change them, remove the cluster and all its data with `shoal dev down \
             --purge`.",
            format_pools(&pools)
        ));
    }
    Ok(())
}

pub(super) async fn wait_until_ready(dirs: &DevDirs, mut child: Option<&mut Child>) -> Result<()> {
    let start = Instant::now();
    let host = Host::Socket(dirs.socket());
    loop {
        if let Some(status) = child
            .as_mut()
            .map(|child| child.try_wait())
            .transpose()?
            .flatten()
        {
            return Err(hinted(
                format!("the daemon exited before it was ready ({status})"),
                "",
            ));
        }
        let problems = match status(&host).await {
            Ok(status) if status.ready => return Ok(()),
            Ok(status) => status.problems.join("; "),
            Err(error) => error.to_string(),
        };
        if start.elapsed() > READY_TIMEOUT {
            return Err(hinted(
                format!("the daemon was not ready within {READY_TIMEOUT:?}: {problems}"),
                format!("Its log is {}; `shoal dev down` stops it.", dirs.log().display()),
            ));
        }
        daemon::poll_delay(start).await;
    }
}

/// Waits for a daemon that another process started. Returns `false` if it exits instead.
async fn wait_for_existing(dirs: &DevDirs, pid: u32) -> Result<bool> {
    let start = Instant::now();
    let gone = async {
        while daemon::running_pid(dirs) == Some(pid) {
            daemon::poll_delay(start).await;
        }
    };
    tokio::select! {
        () = gone => Ok(false),
        ready = wait_until_ready(dirs, None) => ready.map(|()| true),
    }
}

async fn status(host: &Host) -> Result<v1::StatusResponse> {
    let connection = Connection::open(host).await?;
    let response = connection
        .bootstrap()
        .status(v1::StatusRequest {})
        .await
        .map_err(rpc_error)?;
    Ok(response.into_inner())
}

async fn supervise(dirs: &DevDirs, mut child: Child, mut signals: TerminationSignals) -> Result<()> {
    note("Press Ctrl-C to stop the cluster and its containers.");
    let ended = async {
        loop {
            match child.try_wait() {
                Ok(None) => tokio::time::sleep(Duration::from_millis(200)).await,
                done => return done,
            }
        }
    };
    let status = tokio::select! {
        ended = ended => Some(ended),
        _ = signals.next() => None,
    };
    match status {
        Some(ended) => {
            let status = ended.context("cannot wait for the daemon")?;
            note(&format!(
                "shoal: the daemon exited ({}). Its containers are still running; `shoal dev up` \
                 adopts them.",
                status.map(|s| s.to_string()).unwrap_or_default()
            ));
            Err(Exit(1).into())
        }
        None => shut_down(dirs, child).await,
    }
}

/// Stops the daemon, then the cluster's containers. Uses the PID of `child`, because the daemon may not have
/// written its PID file yet.
async fn shut_down(dirs: &DevDirs, mut child: Child) -> Result<()> {
    if child
        .try_wait()
        .context("cannot check the daemon's status")?
        .is_none()
    {
        daemon::terminate(child.id()).await?;
        child.wait().context("cannot wait for the daemon")?;
    }
    super::down::tear_down(dirs, false, ProcessGroup::Separate).await
}
