//! Selects a daemon and connects to it.
//!
//! The order of precedence is `--host` or `--context`, `SHOAL_HOST`, `SHOAL_CONTEXT`, the context set by
//! `context use`, and the local socket (of the installed daemon, or else of `dev up`). Unix sockets need no
//! certificate; TCP uses mutual TLS, or the token in `SHOAL_TOKEN`.

pub(crate) mod dev_dirs;
mod gate;
pub(crate) mod hold_notice;
pub(crate) mod local;
pub(crate) mod project;
mod remote;
mod slow_notice;
pub(crate) mod ssh;
mod tls;

use crate::{
    complete::{Names, names},
    context::{Context as NamedContext, Learned, Pem, add_missing, current_context},
    failure::{hinted, usage},
};
use anyhow::Result;
use gate::Gated;
use remote::Remote;
use shoal_api::{
    access::FIRST_TRY,
    limits::MAX_MESSAGE_BYTES,
    v1::{
        alerts_client::AlertsClient, audit_client::AuditClient, automation_client::AutomationClient,
        backups_client::BackupsClient, bootstrap_client::BootstrapClient, ca_client::CaClient,
        cluster_backups_client::ClusterBackupsClient, containers_client::ContainersClient,
        control_client::ControlClient, dashboard_client::DashboardClient, exec_client::ExecClient,
        floating_addresses_client::FloatingAddressesClient, history_client::HistoryClient,
        images_client::ImagesClient, local_client::LocalClient, logs_client::LogsClient,
        mirrors_client::MirrorsClient, payloads_client::PayloadsClient, problems_client::ProblemsClient,
        routing_client::RoutingClient, usage_client::UsageClient, users_client::UsersClient,
        volumes_client::VolumesClient, watch_client::WatchClient,
    },
};
use shoal_core::model::UserRights;
use slow_notice::SlowNotice;
use std::{
    env, io,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context as TaskContext, Poll},
};
use tonic::{
    body::Body,
    codegen::http::{HeaderValue, Request, Response},
    transport::Channel,
};
use tower::{BoxError, Service};

/// The socket of an installed daemon.
pub(crate) const SOCKET: &str = "/run/shoal/shoal.sock";

/// The address of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Socket(PathBuf),
    Ssh {
        /// The first that responds is used.
        destinations: Vec<ssh::Destination>,
        context: Option<String>,
    },
    Tcp {
        /// The managers' `host:port` addresses, starting with the one that the user specified.
        addresses: Vec<String>,
        files: TlsFiles,
        /// The context that these settings came from.
        context: Option<String>,
    },
}

/// The client certificate, its key and the cluster's root CA.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    pub(crate) ca: Option<Pem>,
    pub(crate) cert: Option<Pem>,
    pub(crate) key: Option<Pem>,
}

// The connection flags. As in Docker, they precede the command (`service create` has its own `--host`).
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct HostArgs {
    /// Daemon to connect to: unix:///path, tcp://host:2377 or ssh://user@host [env: SHOAL_HOST]
    #[arg(short = 'H', long, value_name = "HOST", conflicts_with = "context")]
    pub(crate) host: Option<String>,
    /// Context to use (see `shoal context ls`) [env: SHOAL_CONTEXT]
    #[arg(long, value_name = "NAME", add = names(Names::Contexts))]
    pub(crate) context: Option<String>,
    /// Target of the project in the current folder, a context, or local; may also follow the command
    #[arg(long, value_name = "TARGET", conflicts_with_all = ["host", "context"])]
    pub(crate) to: Option<String>,
    /// Path to the cluster's root CA certificate, for tcp://
    #[arg(long, value_name = "FILE")]
    tlscacert: Option<PathBuf>,
    /// Path to the TLS client certificate, for tcp://
    #[arg(long, value_name = "FILE")]
    tlscert: Option<PathBuf>,
    /// Path to the TLS client key, for tcp://
    #[arg(long, value_name = "FILE")]
    tlskey: Option<PathBuf>,
}

impl HostArgs {
    /// Returns the daemon to connect to.
    pub(crate) fn resolve(&self) -> Result<Host> {
        let mut files = TlsFiles {
            ca: self.tlscacert.clone().map(Pem::File),
            cert: self.tlscert.clone().map(Pem::File),
            key: self.tlskey.clone().map(Pem::File),
        };
        if let Some(host) = self.selected_host() {
            return parse_host(&host, files);
        }
        if let Some(name) = self.selected_context().filter(|name| !project::is_local(name)) {
            let context = NamedContext::read(&name)?;
            files.ca = files.ca.or(context.ca);
            files.cert = files.cert.or(context.cert);
            files.key = files.key.or(context.key);
            let mut host = parse_host(&context.host, files)?;
            let learned = Learned::Managers.read(&name);
            match &mut host {
                Host::Tcp {
                    addresses,
                    context: from,
                    ..
                } => {
                    add_missing(addresses, context.managers.into_iter().chain(learned));
                    *from = Some(name);
                }
                Host::Ssh {
                    destinations,
                    context: from,
                } => {
                    let given = std::mem::replace(
                        destinations,
                        learned.iter().filter_map(|it| it.parse().ok()).collect(),
                    );
                    add_missing(destinations, given);
                    *from = Some(name);
                }
                Host::Socket(_) => {}
            }
            return Ok(host);
        }
        Ok(Host::Socket(local::socket()))
    }

    /// Returns whether nothing selects a daemon, so that the local one is meant.
    pub(crate) fn is_default(&self) -> bool {
        self.selected_host().or_else(|| self.selected_context()).is_none()
    }
}

impl HostArgs {
    /// Returns the host from `--host` or `SHOAL_HOST`. `--context` overrides `SHOAL_HOST`, so that a command
    /// never reaches a different cluster than its command line names.
    fn selected_host(&self) -> Option<String> {
        if self.context.is_some() {
            return self.host.clone();
        }
        self.host.clone().or_else(|| env_var("SHOAL_HOST"))
    }

    /// Returns the context in use, or `None` if there is none or a host overrides it.
    pub(crate) fn selected_context(&self) -> Option<String> {
        if self.selected_host().is_some() {
            return None;
        }
        let chosen = self.context.clone().or_else(|| env_var("SHOAL_CONTEXT"));
        if env::var_os("SHOAL_RUN_DIR").is_some() {
            return chosen;
        }
        chosen.or_else(current_context)
    }
}

fn env_var(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses `unix:///path`, `/path`, or a comma-separated list of `[tcp://]host:port` or of `ssh://user@host:port`.
fn parse_host(text: &str, files: TlsFiles) -> Result<Host> {
    if let Some(path) = text
        .strip_prefix("unix://")
        .or(text.starts_with('/').then_some(text))
    {
        if path.starts_with('/') {
            return Ok(Host::Socket(path.into()));
        }
    } else if text.starts_with("ssh://") {
        let destinations = text
            .split(',')
            .map(str::parse)
            .collect::<Result<_, String>>()
            .map_err(usage)?;
        return Ok(Host::Ssh {
            destinations,
            context: None,
        });
    } else if let Some(addresses) = text.split(',').map(parse_address).collect() {
        return Ok(Host::Tcp {
            addresses,
            files,
            context: None,
        });
    }
    Err(usage(format!(
        "--host: expected unix:///path or tcp://host:port, found {text:?}"
    )))
}

fn parse_address(text: &str) -> Option<String> {
    let address = text.strip_prefix("tcp://").unwrap_or(text);
    if address.is_empty() || address.contains('/') {
        return None;
    }
    if address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    {
        return Some(address.to_owned());
    }
    (!address.contains(':') || address.ends_with(']')).then(|| format!("{address}:2377"))
}

/// The transport for requests.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    Socket(Channel),
    Remote(Remote),
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut TaskContext<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Socket(channel) => channel.poll_ready(cx).map_err(Into::into),
            Self::Remote(remote) => remote.poll_ready(cx),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Socket(channel) => {
                // Requests on a socket are never retried.
                let response = channel.call(mark_first_try(request));
                Box::pin(async move { Ok(hold_notice::check(response.await?)) })
            }
            Self::Remote(remote) => {
                let response = remote.call(request);
                Box::pin(async move { response.await.map(hold_notice::check) })
            }
        }
    }
}

/// Adds a header that tells the daemon that this request is not a retry, so no earlier copy of it can be in
/// flight.
fn mark_first_try(mut request: Request<Body>) -> Request<Body> {
    request
        .headers_mut()
        .insert(FIRST_TRY, HeaderValue::from_static("true"));
    request
}

/// The channel of the calls to one node.
type NodeChannel = SlowNotice<Transport>;

/// The channel of all other calls.
type ClientChannel = Gated;

/// A command's connection to a daemon.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: ClientChannel,
    /// The target of node-local calls, if it is not the daemon's own node.
    node: Option<HeaderValue>,
    is_remote: bool,
}

impl Connection {
    /// Returns whether this is the local socket of a worker, which manages only its own containers.
    pub(crate) async fn is_worker(&self) -> bool {
        let status = self.bootstrap().status(shoal_api::v1::StatusRequest {}).await;
        status.is_ok_and(|status| status.get_ref().role() == shoal_api::v1::Role::Worker)
    }

    /// Returns whether the user is limited to some stacks.
    pub(crate) async fn is_confined(&self) -> bool {
        self.confinement().await.is_some()
    }

    /// Fails if the stack is hidden from the user, to whom it would look empty.
    pub(crate) async fn check_stack_access(&self, stack: &str) -> Result<()> {
        match self.confinement().await.filter(|rights| !rights.has_stack(stack)) {
            Some(rights) => Err(hinted(
                format!("stack {stack} is not among your stacks, so you may not see or change it"),
                format!(
                    "Your rights cover {}. An administrator can grant more.",
                    rights.stacks.join(", ")
                ),
            )),
            None => Ok(()),
        }
    }

    /// Returns the rights of a user who is limited to some stacks.
    async fn confinement(&self) -> Option<UserRights> {
        if !self.is_remote {
            return None;
        }
        let user = self
            .users()
            .who_am_i(shoal_api::v1::WhoAmIRequest {})
            .await
            .ok()?;
        let rights = UserRights::try_from(user.into_inner().rights?).ok()?;
        (!rights.stacks.is_empty()).then_some(rights)
    }

    pub(crate) async fn open(host: &Host) -> Result<Self> {
        let token = env_var("SHOAL_TOKEN");
        let (transport, daemon) = match host {
            // The socket would ignore the token and grant an administrator's rights.
            Host::Socket(_) | Host::Ssh { .. } if token.is_some() => {
                return Err(usage(
                    "SHOAL_TOKEN needs a manager's address: set SHOAL_HOST=tcp://HOST:2377",
                ));
            }
            Host::Ssh {
                destinations,
                context,
            } => (
                Transport::Socket(Box::pin(ssh::connect(destinations, context.as_deref())).await?),
                "the server".to_owned(),
            ),
            Host::Socket(path) => (Transport::Socket(socket(path).await?), path.display().to_string()),
            Host::Tcp {
                addresses,
                files,
                context,
            } => {
                let remote = match &token {
                    Some(token) => tls::connect_with_token(addresses, token).await?,
                    None => tls::connect(addresses, files, context.as_ref()).await?,
                };
                (Transport::Remote(remote), addresses.join(", "))
            }
        };
        Ok(Self {
            channel: Gated {
                inner: SlowNotice::new(transport, daemon),
                is_local: matches!(host, Host::Socket(_)),
            },
            node: None,
            is_remote: !matches!(host, Host::Socket(_)),
        })
    }

    /// Returns whether the daemon may be on a different machine than this client.
    pub(crate) fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Returns whether this is the cluster of `dev up`.
    pub(crate) async fn is_dev(&self) -> Result<bool> {
        if self.is_remote {
            return Ok(false);
        }
        let status = self.bootstrap().status(shoal_api::v1::StatusRequest {}).await;
        Ok(status
            .map_err(crate::response::rpc_error)?
            .get_ref()
            .runs_development_cluster())
    }

    /// Returns the name of the target node, or `self`.
    pub(crate) fn node_name(&self) -> String {
        let named = self.node.as_ref().and_then(|name| name.to_str().ok());
        named.unwrap_or("self").to_owned()
    }

    /// Returns false on a worker and on a node that is in no cluster, which reach no other node.
    pub(crate) async fn is_manager(&self) -> bool {
        self.is_remote || {
            let status = self.bootstrap().status(shoal_api::v1::StatusRequest {}).await;
            status.is_ok_and(|status| status.get_ref().role() == shoal_api::v1::Role::Manager)
        }
    }

    /// Directs node-local calls (images, volumes, containers) to `node`.
    pub(crate) fn for_node(mut self, node: &str) -> Result<Self> {
        let name = HeaderValue::from_str(node);
        self.node =
            Some(name.map_err(|_unreadable| {
                usage(format!("--node: expected a host name or id, found {node:?}"))
            })?);
        Ok(self)
    }

    pub(crate) fn control(&self) -> ControlClient<ClientChannel> {
        ControlClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn cluster_backups(&self) -> ClusterBackupsClient<ClientChannel> {
        ClusterBackupsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn containers(&self) -> ContainersClient<ClientChannel> {
        ContainersClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn payloads(&self) -> PayloadsClient<ClientChannel> {
        PayloadsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn automation(&self) -> AutomationClient<ClientChannel> {
        AutomationClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn problems(&self) -> ProblemsClient<ClientChannel> {
        ProblemsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn floating_addresses(&self) -> FloatingAddressesClient<ClientChannel> {
        FloatingAddressesClient::new(self.channel.clone())
    }

    pub(crate) fn alerts(&self) -> AlertsClient<ClientChannel> {
        AlertsClient::new(self.channel.clone())
    }

    pub(crate) fn routing(&self) -> RoutingClient<ClientChannel> {
        RoutingClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn dashboard(&self) -> DashboardClient<ClientChannel> {
        DashboardClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn history(&self) -> HistoryClient<ClientChannel> {
        HistoryClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn usage(&self) -> UsageClient<ClientChannel> {
        UsageClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn audit(&self) -> AuditClient<ClientChannel> {
        AuditClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn users(&self) -> UsersClient<ClientChannel> {
        UsersClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn mirrors(&self) -> MirrorsClient<ClientChannel> {
        MirrorsClient::new(self.channel.clone())
    }

    pub(crate) fn volumes(&self) -> VolumesClient<ClientChannel> {
        VolumesClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn backups(&self) -> BackupsClient<ClientChannel> {
        BackupsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn watch(&self) -> WatchClient<ClientChannel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn logs(&self) -> LogsClient<ClientChannel> {
        LogsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn exec(&self) -> ExecClient<ClientChannel> {
        ExecClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn images(&self) -> ImagesClient<ClientChannel> {
        ImagesClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn local(&self) -> LocalClient<NodeChannel> {
        LocalClient::new(self.channel.inner.clone().for_node(self.node.clone()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn ca(&self) -> CaClient<ClientChannel> {
        CaClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn bootstrap(&self) -> BootstrapClient<ClientChannel> {
        BootstrapClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }
}

#[cfg(unix)]
async fn socket(path: &Path) -> Result<Channel> {
    use anyhow::Context;
    const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
    let first = tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| socket_error(path, &error))?;
    // Use the stream opened above first; reconnect if it is lost.
    let first = std::sync::Arc::new(std::sync::Mutex::new(Some(first)));
    let path = path.to_owned();
    let connector = tower::service_fn(move |_| {
        let initial = first.lock().ok().and_then(|mut first| first.take());
        let path = path.clone();
        async move {
            let stream = match initial {
                Some(stream) => stream,
                None => tokio::net::UnixStream::connect(path).await?,
            };
            Ok::<_, io::Error>(hyper_util::rt::TokioIo::new(stream))
        }
    });
    // The URI is a placeholder; the connector opens the socket.
    tonic::transport::Endpoint::from_static("http://shoald.local")
        .connect_timeout(CONNECT_TIMEOUT)
        .connect_with_connector(connector)
        .await
        .context("connected to the daemon's socket, but it does not use Shoal's protocol")
}

#[cfg(not(unix))]
#[expect(clippy::unused_async, reason = "must match the Unix version")]
async fn socket(path: &Path) -> Result<Channel> {
    Err(hinted(
        format!(
            "Unix sockets such as {} are not supported on this system",
            path.display()
        ),
        "Connect to a cluster with `shoal context import` and `shoal context use`.",
    ))
}

/// Returns an error for a failed socket connection, with a hint on how to fix it.
#[cfg_attr(not(unix), expect(dead_code, reason = "only used on Unix"))]
fn socket_error(path: &Path, error: &io::Error) -> anyhow::Error {
    let display = path.display();
    match error.kind() {
        io::ErrorKind::NotFound
            if path == Path::new(SOCKET) && dev_dirs::DevDirs::of_root().has_cluster() =>
        {
            hinted(
                format!("no daemon serves {display}: there is no such socket"),
                "This machine has the data of root's cluster; `sudo shoal dev up --detach` starts it.",
            )
        }
        io::ErrorKind::NotFound => hinted(
            format!("no daemon serves {display}: there is no such socket"),
            "Start a one-node cluster on this machine with `shoal dev up`, or the daemon of a server, `shoald`;\n\
             or name another daemon with --host or SHOAL_HOST.",
        ),
        io::ErrorKind::ConnectionRefused => hinted(
            format!("connection refused on {display}: the daemon is not running"),
            "Restart it with `shoal dev up` or `shoald`, as before. Its containers are still running.",
        ),
        io::ErrorKind::PermissionDenied => hinted(
            format!("permission denied on {display}"),
            "Start a cluster of your own with `shoal dev up`, run the command as root (sudo), or let the group shoal use it: as root `groupadd -f shoal` and \
             `usermod -aG shoal USER`;\nthen start the daemon again, which gives its socket to that group, and log in again.",
        ),
        _ => hinted(format!("cannot connect to {display}: {error}"), ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_host_formats() {
        for (text, expect) in [
            ("unix:///run/x.sock", "unix /run/x.sock"),
            ("/run/x.sock", "unix /run/x.sock"),
            ("tcp://10.0.0.1:99", "tcp 10.0.0.1:99"),
            ("tcp://[::1]:99", "tcp [::1]:99"),
            ("tcp://[::1]", "tcp [::1]:2377"),
            ("example.org", "tcp example.org:2377"),
            ("unix://relative", "usage"),
            ("tcp://", "usage"),
            ("http://x", "usage"),
            ("ssh://me@x:2", "ssh me@x:2"),
            ("ssh://-x", "usage"),
            ("x:port", "usage"),
        ] {
            let got = match parse_host(text, TlsFiles::default()) {
                Ok(Host::Ssh { destinations, .. }) => format!("ssh {}", destinations[0]),
                Ok(Host::Socket(path)) => format!("unix {}", path.display()),
                Ok(Host::Tcp { addresses, .. }) => format!("tcp {}", addresses.concat()),
                Err(_) => "usage".to_owned(),
            };
            assert_eq!(got, expect, "{text}");
        }
    }

    #[test]
    fn socket_errors_include_hints() {
        for (kind, expect) in [
            (io::ErrorKind::NotFound, "shoal dev up"),
            (io::ErrorKind::ConnectionRefused, "still running"),
            // The hint must create the `shoal` group, because nothing else does.
            (io::ErrorKind::PermissionDenied, "groupadd -f shoal"),
        ] {
            let message = socket_error(Path::new("/run/shoal/shoal.sock"), &kind.into()).to_string();
            assert!(
                message.contains("/run/shoal/shoal.sock") && message.contains(expect),
                "{message}"
            );
        }
    }
}
