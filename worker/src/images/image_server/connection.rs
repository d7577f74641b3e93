//! Serves one connection from another node: `Images.Read`, limited to that node's grants.

use super::grants::Grants;
use crate::local::read_blob;
use futures::stream::{self, BoxStream, StreamExt};
use shoal_api::call::Peers;
use shoal_api::convert::{Details, status};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, ErrorCode, images_server};
use shoal_core::model::NodeId;
use shoal_images::image::Images;
use std::io;
use std::time::Duration;
use tokio::io::{copy_bidirectional_with_sizes, duplex};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// Maximum number of concurrent reads on a connection. A receiver fetches three layers at a time.
const MAX_READS: u32 = 8;

/// Maximum size of a request, which holds two digests and a node ID.
const MAX_REQUEST_BYTES: usize = 1 << 10;

/// Interval and timeout of the pings that detect a receiver that has lost power.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Serves the connection until it ends. Dropping the future closes it.
pub(super) async fn serve(socket: TcpStream, peers: Peers, images: Images, grants: Grants) {
    let (node, mut tls) = match peers.accept(socket).await {
        Ok((node, tls)) if grants.includes(&node, Instant::now()) => (node, tls),
        Ok((node, _)) => return tracing::debug!(%node, "rejected a node that has no grant for an image"),
        Err(error) => return tracing::debug!(%error, "TLS handshake failed"),
    };
    let service = images_server::ImagesServer::new(GrantedImages { node, images, grants })
        .max_decoding_message_size(MAX_REQUEST_BYTES);
    // The server runs each connection in a detached task. Giving it a pipe keeps the socket in this future.
    let (mut ours, theirs) = duplex(CHUNK_BYTES);
    let connections = stream::iter([Ok::<_, io::Error>(theirs)]).chain(stream::pending());
    let serving = Server::builder()
        .max_concurrent_streams(MAX_READS)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .add_service(service)
        .serve_with_incoming(connections);
    // The receiver reports a broken transfer.
    tokio::select! {
        _ = serving => {}
        _ = copy_bidirectional_with_sizes(&mut tls, &mut ours, MAX_REQUEST_BYTES, CHUNK_BYTES) => {}
    }
}

/// The `Images` service as one other node sees it.
struct GrantedImages {
    node: NodeId,
    images: Images,
    grants: Grants,
}

#[tonic::async_trait]
impl images_server::Images for GrantedImages {
    type ReadStream = BoxStream<'static, Result<v1::ImageBytes, Status>>;

    async fn read(
        &self,
        request: Request<v1::ImageReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let blob = request.into_inner().blob.unwrap_or_default();
        let image = blob.image.parse();
        if !image.is_ok_and(|image| self.grants.allows(&self.node, &image, Instant::now())) {
            let message = format!("node {} has no grant for image {}", self.node, blob.image);
            return Err(status(Details::new(ErrorCode::Forbidden, message)));
        }
        read_blob(&self.images, &blob).await.map(Response::new)
    }

    async fn find(
        &self,
        _: Request<v1::ImageFindRequest>,
    ) -> Result<Response<v1::ImageFindResponse>, Status> {
        Err(not_a_manager())
    }

    async fn finish(
        &self,
        _: Request<v1::ImageFinishRequest>,
    ) -> Result<Response<v1::ImageFinishResponse>, Status> {
        Err(not_a_manager())
    }

    async fn keep_login(
        &self,
        _: Request<v1::KeepLoginRequest>,
    ) -> Result<Response<v1::KeepLoginResponse>, Status> {
        Err(not_a_manager())
    }
}

fn not_a_manager() -> Status {
    Status::unimplemented("this node is a worker; send the request to a manager")
}
