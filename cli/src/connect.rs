//! Which manager is asked, and how it is reached.
//!
//! `--host` or `--context`, else `SHOAL_HOST`, else `SHOAL_CONTEXT`, else what `context use` chose, else the socket of this
//! machine's daemon (the installed one, else the one of `dev up`). A socket is local and needs no certificate; TCP is mutual TLS. What
//! fails here says why and what to do.

mod patience;
mod remote;
mod tls;

use crate::{
    complete::{Names, names},
    context::{Context as Named, Pem, chosen},
    failure::{hinted, usage},
};
use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use patience::Patient;
use remote::Remote;
use shoal_api::{
    access::FIRST_TRY,
    limits::MAX_MESSAGE_BYTES,
    v1::{
        bootstrap_client::BootstrapClient, ca_client::CaClient, containers_client::ContainersClient,
        control_client::ControlClient, exec_client::ExecClient, images_client::ImagesClient,
        local_client::LocalClient, logs_client::LogsClient, payloads_client::PayloadsClient,
        users_client::UsersClient, watch_client::WatchClient,
    },
};
use std::{
    env, io,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context as TaskContext, Poll},
    time::Duration,
};
use tonic::{
    body::Body,
    codegen::http::{HeaderValue, Request, Response},
    transport::{Channel, Endpoint},
};
use tower::{BoxError, Service};

/// The socket of an installed daemon, and the one of `dev up`.
pub(crate) const SOCKET: &str = "/run/shoal/shoal.sock";
pub(crate) const DEV_SOCKET: &str = "/run/shoal-dev/shoal.sock";

/// Longest wait for a connection: a manager across the world answers in less.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a daemon listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Socket(PathBuf),
    Tcp {
        /// `host:port` of managers, the one that was named first.
        addresses: Vec<String>,
        files: TlsFiles,
        /// The context that they are from.
        context: Option<String>,
    },
}

/// The client's certificate, its key and the cluster's root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    pub(crate) ca: Option<Pem>,
    pub(crate) cert: Option<Pem>,
    pub(crate) key: Option<Pem>,
}

// The flags that choose; as Docker's they stand before the command (`service create` has a --host of its own).
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct HostArgs {
    /// Daemon to ask: unix:///path or tcp://host:2377 [env: SHOAL_HOST]
    #[arg(short = 'H', long, value_name = "HOST", conflicts_with = "context")]
    pub(crate) host: Option<String>,
    /// Context to use (`shoal context ls` shows them) [env: SHOAL_CONTEXT]
    #[arg(long, value_name = "NAME", add = names(Names::Contexts))]
    pub(crate) context: Option<String>,
    /// The cluster's root certificate, for tcp://
    #[arg(long, value_name = "FILE")]
    tlscacert: Option<PathBuf>,
    /// The client's certificate, for tcp://
    #[arg(long, value_name = "FILE")]
    tlscert: Option<PathBuf>,
    /// The client's key, for tcp://
    #[arg(long, value_name = "FILE")]
    tlskey: Option<PathBuf>,
}

impl HostArgs {
    /// The daemon that is meant.
    pub(crate) fn resolve(&self) -> Result<Host> {
        let mut files = TlsFiles {
            ca: self.tlscacert.clone().map(Pem::File),
            cert: self.tlscert.clone().map(Pem::File),
            key: self.tlskey.clone().map(Pem::File),
        };
        if let Some(host) = self.chosen_host() {
            return parse(&host, files);
        }
        if let Some(name) = self.chosen_context() {
            let context = Named::read(&name)?;
            files.ca = files.ca.or(context.ca);
            files.cert = files.cert.or(context.cert);
            files.key = files.key.or(context.key);
            let mut host = parse(&context.host, files)?;
            if let Host::Tcp {
                addresses,
                context: from,
                ..
            } = &mut host
            {
                let others = context
                    .managers
                    .into_iter()
                    .filter(|other| !addresses.contains(other));
                let others: Vec<_> = others.collect();
                addresses.extend(others);
                *from = Some(name);
            }
            return Ok(host);
        }
        if let Some(run) = env::var_os("SHOAL_RUN_DIR") {
            return Ok(Host::Socket(PathBuf::from(run).join("shoal.sock")));
        }
        let installed = Path::new(SOCKET);
        let dev = Path::new(DEV_SOCKET);
        let chosen = if !installed.exists() && dev.exists() {
            dev
        } else {
            installed
        };
        Ok(Host::Socket(chosen.to_owned()))
    }
}

impl HostArgs {
    /// What was typed wins over the environment, a context over `SHOAL_HOST` too: else a command would
    /// reach another cluster than the one that its line names.
    fn chosen_host(&self) -> Option<String> {
        let from_env = || variable("SHOAL_HOST").filter(|_| self.context.is_none());
        self.host.clone().or_else(from_env)
    }

    /// The context in use, if it is one that decides.
    pub(crate) fn chosen_context(&self) -> Option<String> {
        let kept = || chosen().filter(|_| env::var_os("SHOAL_RUN_DIR").is_none());
        let chosen = self.context.clone().or_else(|| variable("SHOAL_CONTEXT"));
        let chosen = chosen.or_else(kept);
        chosen.filter(|_| self.chosen_host().is_none())
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// `unix:///path`, `/path`, `tcp://host:port`, `host:port`.
fn parse(text: &str, files: TlsFiles) -> Result<Host> {
    if let Some(path) = text
        .strip_prefix("unix://")
        .or(text.starts_with('/').then_some(text))
    {
        if path.starts_with('/') {
            return Ok(Host::Socket(path.into()));
        }
    } else {
        let address = text.strip_prefix("tcp://").unwrap_or(text);
        let port = address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok());
        let bare = !address.contains(':') || address.ends_with(']');
        if !address.is_empty() && !address.contains('/') && (port.is_some() || bare) {
            let address = if port.is_some() {
                address.to_owned()
            } else {
                format!("{address}:2377")
            };
            return Ok(Host::Tcp {
                addresses: vec![address],
                files,
                context: None,
            });
        }
    }
    Err(usage(format!(
        "--host: expected unix:///path or tcp://host:port, found {text:?}"
    )))
}

/// How requests travel.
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
                // A request is made once on a socket.
                let answer = channel.call(first_try(request));
                Box::pin(async move { Ok(answer.await?) })
            }
            Self::Remote(remote) => remote.call(request),
        }
    }
}

/// Says that no earlier try of the request is on its way.
fn first_try(mut request: Request<Body>) -> Request<Body> {
    request
        .headers_mut()
        .insert(FIRST_TRY, HeaderValue::from_static("true"));
    request
}

/// What the clients of all services are made of.
type Patience = Patient<Transport>;

/// The connection of a command.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Patience,
    /// The node whose own things are meant, if not that of the daemon.
    node: Option<HeaderValue>,
    is_remote: bool,
}

impl Connection {
    pub(crate) async fn open(host: &Host) -> Result<Self> {
        let (transport, daemon) = match host {
            Host::Socket(path) => (Transport::Socket(socket(path).await?), path.display().to_string()),
            Host::Tcp {
                addresses,
                files,
                context,
            } => {
                let remote = tls::connect(addresses, files, context.as_ref()).await?;
                (Transport::Remote(remote), addresses.join(", "))
            }
        };
        Ok(Self {
            channel: Patient::new(transport, daemon),
            node: None,
            is_remote: matches!(host, Host::Tcp { .. }),
        })
    }

    /// Returns whether the daemon may be on another machine than this client.
    pub(crate) fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// The name of the node whose containers are meant.
    pub(crate) fn node_name(&self) -> String {
        let named = self.node.as_ref().and_then(|name| name.to_str().ok());
        named.unwrap_or("self").to_owned()
    }

    /// For the images, volumes and containers of this node.
    pub(crate) fn for_node(mut self, node: &str) -> Result<Self> {
        let name = HeaderValue::from_str(node);
        self.node =
            Some(name.map_err(|_unreadable| {
                usage(format!("--node: expected a host name or id, found {node:?}"))
            })?);
        Ok(self)
    }

    pub(crate) fn control(&self) -> ControlClient<Patience> {
        ControlClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn containers(&self) -> ContainersClient<Patience> {
        ContainersClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn payloads(&self) -> PayloadsClient<Patience> {
        PayloadsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn users(&self) -> UsersClient<Patience> {
        UsersClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn watch(&self) -> WatchClient<Patience> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn logs(&self) -> LogsClient<Patience> {
        LogsClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn exec(&self) -> ExecClient<Patience> {
        ExecClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn images(&self) -> ImagesClient<Patience> {
        ImagesClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn local(&self) -> LocalClient<Patience> {
        LocalClient::new(self.channel.clone().for_node(self.node.clone()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn ca(&self) -> CaClient<Patience> {
        CaClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(crate) fn bootstrap(&self) -> BootstrapClient<Patience> {
        BootstrapClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }
}

#[cfg(unix)]
async fn socket(path: &Path) -> Result<Channel> {
    let first = tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| explain(path, &error))?;
    // The first connection is the one that was tried; a lost one is made anew.
    let first = std::sync::Arc::new(std::sync::Mutex::new(Some(first)));
    let path = path.to_owned();
    let connector = tower::service_fn(move |_| {
        let kept = first.lock().ok().and_then(|mut first| first.take());
        let path = path.clone();
        async move {
            let stream = match kept {
                Some(stream) => stream,
                None => tokio::net::UnixStream::connect(path).await?,
            };
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    // The address is only a name: the connector knows the way.
    Endpoint::from_static("http://shoald.local")
        .connect_timeout(CONNECT_TIMEOUT)
        .connect_with_connector(connector)
        .await
        .context("the daemon's socket answers, but does not speak Shoal's protocol")
}

#[cfg(not(unix))]
#[expect(clippy::unused_async, reason = "the other systems' form awaits")]
async fn socket(path: &Path) -> Result<Channel> {
    Err(hinted(
        format!("there are no sockets such as {} on this system", path.display()),
        "name a manager: --host tcp://host:2377",
    ))
}

/// Why a socket cannot be used, and what to do about it.
#[cfg_attr(not(unix), expect(dead_code, reason = "sockets are Unix'"))]
fn explain(path: &Path, error: &io::Error) -> anyhow::Error {
    let shown = path.display();
    match error.kind() {
        io::ErrorKind::NotFound => hinted(
            format!("no daemon serves {shown}: there is no such socket"),
            "Start a one-node cluster on this machine with `shoal dev up`, or the daemon of a server, `shoald`;\n\
             or name another daemon with --host or SHOAL_HOST.",
        ),
        io::ErrorKind::ConnectionRefused => hinted(
            format!("nobody answers on {shown}: the daemon that made the socket is gone"),
            "Start it again as it was started: `shoal dev up` or `shoald`. Its containers went on without it.",
        ),
        io::ErrorKind::PermissionDenied => hinted(
            format!("you may not use {shown}"),
            "Run the command as root (sudo), or let the group shoal use it: as root `groupadd -f shoal` and \
             `usermod -aG shoal USER`;\nthen start the daemon again, which gives its socket to that group, and log in again.",
        ),
        _ => hinted(format!("cannot connect to {shown}: {error}"), ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_as_written() {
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
            ("x:port", "usage"),
        ] {
            let got = match parse(text, TlsFiles::default()) {
                Ok(Host::Socket(path)) => format!("unix {}", path.display()),
                Ok(Host::Tcp { addresses, .. }) => format!("tcp {}", addresses.concat()),
                Err(_) => "usage".to_owned(),
            };
            assert_eq!(got, expect, "{text}");
        }
    }

    #[test]
    fn each_failure_says_what_to_do() {
        for (kind, expect) in [
            (io::ErrorKind::NotFound, "shoal dev up"),
            (io::ErrorKind::ConnectionRefused, "went on without it"),
            // The group is not made by anybody else.
            (io::ErrorKind::PermissionDenied, "groupadd -f shoal"),
        ] {
            let said = explain(Path::new("/run/shoal/shoal.sock"), &kind.into()).to_string();
            assert!(
                said.contains("/run/shoal/shoal.sock") && said.contains(expect),
                "{said}"
            );
        }
    }
}
