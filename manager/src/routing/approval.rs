//! Approves the images that a user names on a worker through this manager, before the call returns.

use super::Router;
use crate::access::{CallScope, Caller, Peer, peek_message};
use bytes::Buf as _;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use shoal_api::{
    audit::{decode, object_names},
    convert::{Details, error_details, status},
    limits::MAX_MESSAGE_BYTES,
    v1::{self, ca_client::CaClient, image_progress::Progress},
};
use shoal_core::{model::NodeId, request::MAX_APPROVED_IMAGES};
use std::convert::Infallible;
use tonic::{Code, Status, body::Body};

const PREFIX: &str = "/shoal.v1.Local/";

pub(super) fn names_images(path: &str) -> bool {
    matches!(
        path.strip_prefix(PREFIX),
        Some("ImageLoad" | "ImageImport" | "ImageBuild" | "ImagePull" | "ImageTag" | "ContainerCommit")
    )
}

/// The names that a call gives to images.
pub(crate) struct ImageNames {
    pub(crate) names: Vec<String>,
    /// The unread part of a load's response. Only the node reads the names in an archive, and the user sees them too.
    unread: Option<bytes::BytesMut>,
}

impl ImageNames {
    fn of_request(path: &str, message: &[u8]) -> Self {
        let mut names = match path.strip_prefix(PREFIX) {
            Some("ImageTag") => Vec::from_iter(decode(message).map(|it: v1::ImageTagRequest| it.target)),
            Some("ContainerCommit") => {
                Vec::from_iter(decode(message).map(|it: v1::ContainerCommitRequest| it.reference))
            }
            _ => object_names(path, message)
                .into_iter()
                .map(str::to_owned)
                .collect(),
        };
        names.retain(|it| !it.is_empty());
        Self {
            names,
            ..Self::of_response(path)
        }
    }

    /// Collects only the names that the response has.
    pub(crate) fn of_response(path: &str) -> Self {
        Self {
            names: Vec::new(),
            unread: path.ends_with("/ImageLoad").then(Default::default),
        }
    }

    pub(crate) fn read_response(&mut self, data: &[u8]) {
        let Some(unread) = self.unread.as_mut().filter(|it| it.len() <= MAX_MESSAGE_BYTES) else {
            return;
        };
        unread.extend_from_slice(data);
        while let Some(([_, length @ ..], rest)) = unread.split_first_chunk::<5>()
            && let Some((message, after)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            if let Some(v1::ImageProgress {
                progress: Some(Progress::Done(done)),
            }) = decode(message)
                && !done.reference.is_empty()
                && self.names.len() < MAX_APPROVED_IMAGES
            {
                self.names.push(done.reference);
            }
            let count = unread.len() - after.len();
            unread.advance(count);
        }
    }
}

impl Router {
    pub(super) async fn route_and_approve(self, mut request: Request<Body>) -> Response<Body> {
        let headers = request.headers().clone();
        let Some(worker) = self.0.nodes.named_worker(&headers).await else {
            return self.0.nodes.route(request).await;
        };
        let message = peek_message(request.body_mut()).await;
        let names = ImageNames::of_request(request.uri().path(), &message);
        let (head, body) = self.0.nodes.route(request).await.into_parts();
        if Status::from_header_map(&head.headers).is_some() {
            return Response::from_parts(head, body);
        }
        let frames = futures::stream::unfold((body, names), move |(mut body, mut names)| {
            let router = self.clone();
            let worker = worker.clone();
            async move {
                let mut result = body.frame().await?;
                if let Some(data) = result.as_ref().ok().and_then(Frame::data_ref) {
                    names.read_response(data);
                }
                if let Some(trailers) = result.as_mut().ok().and_then(Frame::trailers_mut)
                    && Status::from_header_map(trailers).is_some_and(|it| it.code() == Code::Ok)
                    && let Err(error) = router.approve(&worker, &names.names).await
                {
                    *trailers = failure_trailers(&error);
                }
                Some((result, (body, names)))
            }
        });
        Response::from_parts(head, Body::new(StreamBody::new(frames)))
    }

    async fn approve(self, worker: &NodeId, names: &[String]) -> Result<(), Status> {
        let mut images = Vec::new();
        // A reference with a digest needs no approval.
        for name in names {
            if !name.contains('@') && !shoal_core::model::is_project_image(name) {
                let request = v1::ImageResolveRequest {
                    reference: name.clone(),
                };
                let digest = self
                    .0
                    .nodes
                    .client(worker)
                    .image_resolve(request)
                    .await?
                    .into_inner()
                    .digest;
                images.push(v1::ApprovedImage {
                    name: name.clone(),
                    digest,
                });
            }
        }
        if images.is_empty() {
            return Ok(());
        }
        let leader = tower::service_fn(move |mut request: Request<Body>| {
            // The guard has checked the user's right to these names.
            request.extensions_mut().insert(Caller {
                peer: Peer::Socket { uid: None },
                request_id: String::new(),
                via: None,
                scope: CallScope::All,
            });
            // The layer wraps each service separately, so the inner one of the call has no `Ca`.
            let router = self.clone();
            let inner = self.0.relay_server.services.clone();
            async move { Ok::<_, Infallible>(router.0.leader.route(inner, request).await) }
        });
        CaClient::new(tower::util::BoxService::new(leader))
            .approve_images(v1::ApproveImagesRequest { images })
            .await
            .map(drop)
    }
}

fn failure_trailers(error: &Status) -> http::HeaderMap {
    let cause = error_details(error).message;
    let message = format!("the node has the image, but services cannot use its name yet: {cause}");
    status(Details::new(v1::ErrorCode::Unavailable, message).with_hint("repeat the command"))
        .into_http::<()>()
        .into_parts()
        .0
        .headers
}
