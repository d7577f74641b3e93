//! gRPC clients for `shoald`'s local socket.
//!
//! While the daemon restarts, calls wait a few seconds for it, so that Docker clients do not notice.

use crate::{error::ApiError, time};
use hyper_util::rt::TokioIo;
use shoal_api::{
    access::{DOCKER_CLIENT, FIRST_TRY},
    limits::MAX_MESSAGE_BYTES,
    v1::{
        self, bootstrap_client::BootstrapClient, ca_client::CaClient, containers_client::ContainersClient,
        control_client::ControlClient, exec_client::ExecClient, images_client::ImagesClient,
        local_client::LocalClient, logs_client::LogsClient, payloads_client::PayloadsClient,
        watch_client::WatchClient,
    },
};
use shoal_core::model::{IdGen, RequestId, WallTime};
use std::{io, net::IpAddr, path::PathBuf, time::Duration};
use tokio::{
    net::UnixStream,
    time::{Instant, sleep},
};
use tonic::{
    Status,
    metadata::AsciiMetadataValue,
    service::interceptor::{InterceptedService, Interceptor},
    transport::{Channel, Endpoint},
};

/// How long to retry connecting. A restarted daemon serves again within a second or two.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

type InterceptedChannel = InterceptedService<Channel, CallMetadata>;

/// Handle to `shoald`. Clones are cheap and share one connection, which is opened lazily and reopened when
/// lost.
#[derive(Clone, Debug)]
pub(crate) struct Shoald {
    socket: PathBuf,
    channel: Channel,
    metadata: CallMetadata,
}

/// Where a task's logs and streams are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The manager on this node, for any task in the cluster.
    Manager,
    /// The node itself, for its own tasks.
    Node,
}

macro_rules! clients {
    ($($name:ident: $client:ident),+ $(,)?) => {
        $(pub(crate) fn $name(&self) -> $client<InterceptedChannel> {
            $client::new(InterceptedChannel::new(self.channel.clone(), self.metadata.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES)
        })+
    };
}

impl Shoald {
    pub(crate) fn new(socket: PathBuf) -> Self {
        let path = socket.clone();
        let connector = tower::service_fn(move |_| {
            let socket = path.clone();
            async move { Ok::<_, io::Error>(TokioIo::new(connect(&socket).await?)) }
        });
        // The URL is a dummy: the connector opens the socket.
        let endpoint = Endpoint::from_static("http://shoald.local");
        Self {
            socket,
            channel: endpoint.connect_with_connector_lazy(connector),
            metadata: CallMetadata::default(),
        }
    }

    /// Returns a handle with its own connection. Streams on one connection share HTTP/2's flow-control
    /// window, so a few unread streams would stall all others.
    pub(crate) fn with_new_connection(&self) -> Self {
        Self {
            metadata: self.metadata.clone(),
            ..Self::new(self.socket.clone())
        }
    }

    /// Makes the audit log attribute later calls to a TLS client.
    pub(crate) fn set_client(&mut self, address: IpAddr, user: &str) {
        self.metadata.client = format!("{address} {}", user.escape_default()).parse().ok();
    }

    clients!(
        bootstrap: BootstrapClient,
        ca: CaClient,
        containers: ContainersClient,
        control: ControlClient,
        exec: ExecClient,
        images: ImagesClient,
        local: LocalClient,
        logs: LogsClient,
        payloads: PayloadsClient,
        watch: WatchClient,
    );

    /// Returns whether the node is a worker in a cluster, and therefore sees only its own containers.
    pub(crate) async fn is_worker(&self) -> Result<bool, ApiError> {
        let status = self.status().await?;
        Ok(!status.cluster_id.is_empty() && status.role() == v1::Role::Worker)
    }

    /// Returns the node's membership status.
    pub(crate) async fn status(&self) -> Result<v1::StatusResponse, ApiError> {
        Ok(self.bootstrap().status(v1::StatusRequest {}).await?.into_inner())
    }
}

async fn connect(socket: &std::path::Path) -> io::Result<UnixStream> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match UnixStream::connect(socket).await {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
                ) && Instant::now() < deadline =>
            {
                sleep(RETRY_INTERVAL).await;
            }
            connected => return connected,
        }
    }
}

/// Adds the metadata of every call.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallMetadata {
    client: Option<AsciiMetadataValue>,
}

impl Interceptor for CallMetadata {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let metadata = request.metadata_mut();
        // This client never retries.
        metadata.insert(FIRST_TRY, AsciiMetadataValue::from_static("true"));
        if let Some(client) = &self.client {
            metadata.insert(DOCKER_CLIENT, client.clone());
        }
        Ok(request)
    }
}

/// Returns a new idempotency key for a write.
pub(crate) fn request_id() -> String {
    let mut seed = [0; 32];
    // The kernel's generator is seeded long before containers run, so this does not fail.
    let _filled = rustix::rand::getrandom(&mut seed, rustix::rand::GetRandomFlags::empty());
    RequestId::mint_at(&mut IdGen::new(seed), WallTime(time::now())).to_string()
}
