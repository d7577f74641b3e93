//! The way to `shoald`: its local socket, as the command line uses it.
//!
//! While the daemon is being restarted calls wait for it a few seconds, so that a client of Docker does not notice.

use crate::{refusal::Refusal, time};
use hyper_util::rt::TokioIo;
use shoal_api::{
    access::FIRST_TRY,
    limits::MAX_MESSAGE_BYTES,
    v1::{
        self, bootstrap_client::BootstrapClient, containers_client::ContainersClient,
        control_client::ControlClient, exec_client::ExecClient, images_client::ImagesClient,
        local_client::LocalClient, logs_client::LogsClient, payloads_client::PayloadsClient,
        watch_client::WatchClient,
    },
};
use shoal_core::model::{IdGen, RequestId, WallTime};
use std::{io, path::PathBuf, time::Duration};
use tokio::{
    net::UnixStream,
    time::{Instant, sleep},
};
use tonic::{
    Status,
    metadata::MetadataValue,
    service::interceptor::InterceptedService,
    transport::{Channel, Endpoint},
};

/// A daemon that is replaced serves again within a second or two.
const PATIENCE: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

type Marking = fn(tonic::Request<()>) -> Result<tonic::Request<()>, Status>;
type Through = InterceptedService<Channel, Marking>;

/// Cheap to clone; clones share one connection, which is made when it is needed, and again when it was lost.
#[derive(Clone, Debug)]
pub(crate) struct Shoald {
    socket: PathBuf,
    channel: Channel,
}

/// Who serves the logs and streams of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The manager on this node, for any task of the cluster.
    Manager,
    /// The node itself, for its own tasks.
    Node,
}

macro_rules! clients {
    ($($name:ident: $client:ident),+ $(,)?) => {
        $(pub(crate) fn $name(&self) -> $client<Through> {
            $client::new(Through::new(self.channel.clone(), first_try)).max_decoding_message_size(MAX_MESSAGE_BYTES)
        })+
    };
}

impl Shoald {
    pub(crate) fn at(socket: PathBuf) -> Self {
        let path = socket.clone();
        let connector = tower::service_fn(move |_| {
            let socket = path.clone();
            async move { Ok::<_, io::Error>(TokioIo::new(connect(&socket).await?)) }
        });
        // The address is only a name: the connector knows the way.
        let endpoint = Endpoint::from_static("http://shoald.local");
        Self {
            socket,
            channel: endpoint.connect_with_connector_lazy(connector),
        }
    }

    /// The same daemon over another connection. The streams of one connection share HTTP/2's flow-control window, so a few
    /// that nobody reads stop all others.
    pub(crate) fn separate(&self) -> Self {
        Self::at(self.socket.clone())
    }

    clients!(
        bootstrap: BootstrapClient,
        containers: ContainersClient,
        control: ControlClient,
        exec: ExecClient,
        images: ImagesClient,
        local: LocalClient,
        logs: LogsClient,
        payloads: PayloadsClient,
        watch: WatchClient,
    );

    /// Whether the node is a member of a cluster and no manager: it knows only its own containers then.
    pub(crate) async fn is_worker(&self) -> Result<bool, Refusal> {
        let status = self.status().await?;
        Ok(!status.cluster_id.is_empty() && status.role() == v1::Role::Worker)
    }

    /// How the node stands in its cluster.
    pub(crate) async fn status(&self) -> Result<v1::StatusResponse, Refusal> {
        Ok(self.bootstrap().status(v1::StatusRequest {}).await?.into_inner())
    }
}

async fn connect(socket: &std::path::Path) -> io::Result<UnixStream> {
    let patience = Instant::now() + PATIENCE;
    loop {
        match UnixStream::connect(socket).await {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
                ) && Instant::now() < patience =>
            {
                sleep(LOOK_AGAIN).await;
            }
            connected => return connected,
        }
    }
}

/// Says that no earlier try of the request is on its way: each is made once.
fn first_try(mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
    let metadata = request.metadata_mut();
    metadata.insert(FIRST_TRY, MetadataValue::from_static("true"));
    Ok(request)
}

/// A name for a write, by which it takes effect once.
pub(crate) fn request_id() -> String {
    let mut seed = [0; 32];
    // The kernel's generator is seeded long before anybody runs containers.
    let _filled = rustix::rand::getrandom(&mut seed, rustix::rand::GetRandomFlags::empty());
    RequestId::mint_at(&mut IdGen::new(seed), WallTime(time::now())).to_string()
}
