//! `shoal dashboard`: tunnels a local port to a manager's dashboard, and opens a login link in the browser.
//!
//! The port grants nothing by itself: the manager checks each request's host and origin, and the page logs in.

use super::Client;
use crate::{
    connect::{Connection, Host},
    output::{note_line, print},
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::{forward::relay, limits::STREAM_CHUNKS, v1};
use std::{env, net::Ipv4Addr, process::Stdio, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Command,
    sync::{Notify, Semaphore, mpsc, watch},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// A browser needs six connections and one for each tab. Further ones wait.
const MAX_CONNECTIONS: usize = 64;

/// The interval at which the manager is checked. A host that loses power closes no connection.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a browser's connection waits for a working manager.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DashboardArgs {
    /// Port to listen on at 127.0.0.1 (default: a free port)
    #[arg(long)]
    port: Option<u16>,
    /// Print the login link without opening a browser
    #[arg(long)]
    no_open: bool,
}

/// Opens tunnels to whichever manager passed the latest probe.
struct Tunnels {
    connection: watch::Sender<Connection>,
    /// The manager's node ID, sent after every successful probe.
    manager: watch::Sender<String>,
    probe_now: Notify,
}

pub(crate) async fn run(client: &Client, args: DashboardArgs) -> Result<()> {
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on 127.0.0.1:{port}"))?;
    let connection = connect(client).await?;
    let code = connection
        .users()
        .create_login_code(v1::CreateLoginCodeRequest {})
        .await
        .map_err(rpc_error)?;
    let url = format!("http://{}/#code={}", listener.local_addr()?, code.get_ref().token);
    print(&format!("{url}\n"))?;
    note_line("The link works once, within a minute. Press Ctrl-C to stop serving the dashboard.");
    if !args.no_open {
        tokio::spawn(open_browser(url));
    }
    let tunnels = Arc::new(Tunnels {
        connection: watch::Sender::new(connection),
        manager: watch::Sender::default(),
        probe_now: Notify::new(),
    });
    tokio::select! {
        result = tunnels.serve(listener) => result,
        result = tunnels.monitor(client) => result,
        result = tokio::signal::ctrl_c() => Ok(result?),
    }
}

/// Returns a connection that can fail over. A context lists all managers, but `--host` names only one.
async fn connect(client: &Client) -> Result<Connection> {
    let mut host = client.host.resolve()?;
    if let Host::Tcp {
        addresses,
        context: None,
        ..
    } = &mut host
    {
        let response = client
            .connect()
            .await?
            .control()
            .version(v1::VersionRequest::default())
            .await
            .map_err(rpc_error)?;
        if let Some(managers) = response.metadata().get("shoal-managers") {
            let others = managers
                .to_str()?
                .split(',')
                .map(str::to_owned)
                .filter(|it| !addresses.contains(it));
            addresses.extend(Vec::from_iter(others));
        }
    }
    Connection::open(&host).await
}

impl Tunnels {
    async fn serve(self: &Arc<Self>, listener: TcpListener) -> Result<()> {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let permit = Arc::clone(&permits).acquire_owned().await?;
            let tunnels = Arc::clone(self);
            let Ok((socket, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            tokio::spawn(async move {
                tunnels.forward(socket).await;
                drop(permit);
            });
        }
    }

    /// Probes the manager until the user's credential is rejected.
    async fn monitor(&self, client: &Client) -> Result<()> {
        // A later `context use` must not lead to another cluster.
        let mut own = client.host.clone();
        own.context = own.selected_context();
        let mut was_reachable = true;
        loop {
            let result = self.probe().await;
            let has_changed = std::mem::replace(&mut was_reachable, result.is_ok()) != was_reachable;
            match result {
                Ok(node) => drop(self.manager.send_replace(node)),
                Err(status) if status.code() == Code::Unauthenticated => return Err(rpc_error(status)),
                Err(status) if has_changed => {
                    note_line(&format!("Waiting for a manager: {:#}", rpc_error(status)));
                }
                Err(_) => {}
            }
            // The context may have been renewed after a rotation of the root CA.
            if !was_reachable
                && own.context.is_some()
                && let Ok(host) = own.resolve()
                && let Ok(connection) = Connection::open(&host).await
            {
                self.connection.send_replace(connection);
            }
            let _elapsed = timeout(PROBE_INTERVAL, self.probe_now.notified()).await;
        }
    }

    fn connection(&self) -> Connection {
        self.connection.borrow().clone()
    }

    /// Returns the manager's node ID. `WhoAmI` moves the connection away from a manager that is down or has no leader.
    async fn probe(&self) -> Result<String, Status> {
        self.connection().users().who_am_i(v1::WhoAmIRequest {}).await?;
        Ok(self
            .connection()
            .control()
            .version(v1::VersionRequest::default())
            .await?
            .into_inner()
            .node_id)
    }

    /// Carries a connection from the next successful probe until the manager changes.
    async fn forward(&self, socket: TcpStream) {
        let mut manager = self.manager.subscribe();
        self.probe_now.notify_one();
        if timeout(FAILOVER_TIMEOUT, manager.changed()).await.is_err() {
            return;
        }
        let node = manager.borrow().clone();
        let (outgoing, requests) = mpsc::channel(STREAM_CHUNKS);
        let tunnel = async {
            match self
                .connection()
                .dashboard()
                .tunnel(ReceiverStream::new(requests))
                .await
            {
                // Browsers reset connections routinely, and the page reports a lost manager itself.
                Ok(mut incoming) => drop(relay(socket, incoming.get_mut(), &outgoing).await),
                Err(status) => note_line(&format!("Cannot reach the dashboard: {:#}", rpc_error(status))),
            }
        };
        tokio::select! {
            () = tunnel => {}
            _ = async { manager.wait_for(|current| *current != node).await.is_ok() } => {}
        }
    }
}

async fn open_browser(url: String) {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"]
        .iter()
        .any(|name| env::var_os(name).is_some());
    let (program, argument) = match env::consts::OS {
        "macos" => ("open", None),
        "windows" => ("rundll32", Some("url.dll,FileProtocolHandler")),
        _ if has_desktop => ("xdg-open", None),
        _ => {
            return note_line("There is no desktop here. Forward the port with `ssh -L`, and open the link.");
        }
    };
    let mut command = Command::new(program);
    command
        .args(argument)
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // Ctrl-C must not end a browser that this command has started.
    #[cfg(unix)]
    command.process_group(0);
    if !command.status().await.is_ok_and(|status| status.success()) {
        note_line(&format!(
            "Cannot start a browser with {program}. Open the link yourself."
        ));
    }
}
