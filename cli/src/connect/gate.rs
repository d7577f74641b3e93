//! A channel wrapper that takes every write through the leader's review.
//!
//! A write is sent with a gate that refuses losses. If the leader refuses it, the findings are shown, and the same request is sent
//! again once the user has accepted them. A write without a loss needs no second round trip.

use crate::journal;
use http_body_util::{BodyExt as _, Full};
use shoal_api::{
    convert::error_details,
    review::{is_reviewed, of_body, set_gate},
    v1::{self, FindingLevel, bootstrap_client::BootstrapClient},
};
use shoal_core::review::FindingCode;
use std::{
    pin::Pin,
    task::{Context, Poll},
};
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response},
    metadata::MetadataMap,
};
use tower::{BoxError, Service, ServiceExt as _};

/// Maximum number of refusals of one write. Each has as many findings as fit a header, and so does the gate.
const MAX_REFUSALS: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct Gated {
    pub(super) inner: super::NodeChannel,
    /// Whether the daemon may be that of `dev up`.
    pub(super) is_local: bool,
}

impl Service<Request<Body>> for Gated {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !is_reviewed(request.uri().path()) {
            return self.inner.call(request);
        }
        // Only the original has been polled for readiness.
        let clone = self.clone();
        Box::pin(std::mem::replace(self, clone).write(request))
    }
}

impl Gated {
    async fn write(mut self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let refuses = if journal::accepts_losses() {
            FindingLevel::Unspecified
        } else {
            FindingLevel::Loss
        };
        let mut gate = v1::ReviewGate {
            refuses: refuses.into(),
            accepted: journal::confirmed(),
        };
        let mut refusals = 0;
        loop {
            let mut head = head.clone();
            let mut metadata = MetadataMap::from_headers(head.headers);
            set_gate(&mut metadata, &gate);
            head.headers = metadata.into_headers();
            let request = Request::from_parts(head, Body::new(Full::new(body.clone())));
            let response = self.inner.ready().await?.call(request).await?;
            let Some(status) = Status::from_header_map(response.headers()) else {
                return read_review(response).await;
            };
            let mut losses = error_details(&status).findings;
            losses.iter().cloned().for_each(journal::show);
            losses.retain(|finding| finding.level() == FindingLevel::Loss);
            let accepted = |loss: &v1::Finding| {
                gate.accepted
                    .iter()
                    .any(|old| old.code == loss.code && old.subject == loss.subject)
            };
            losses.retain(|loss| !accepted(loss));
            refusals += 1;
            if losses.is_empty() || refusals > MAX_REFUSALS {
                return Ok(response);
            }
            if self.tolerates(&losses).await {
                gate.refuses = FindingLevel::Unspecified.into();
            } else if !journal::accepts_losses() && journal::confirm_losses(&losses).is_err() {
                return Ok(response);
            }
            gate.accepted.extend(losses.into_iter().map(|loss| v1::Finding {
                message: String::new(),
                ..loss
            }));
        }
    }

    /// Returns whether these losses need no confirmation. On a laptop, only the data of another project does.
    async fn tolerates(&self, losses: &[v1::Finding]) -> bool {
        self.is_local
            && losses
                .iter()
                .all(|loss| loss.code != FindingCode::OtherProject.name())
            && {
                let status = BootstrapClient::new(self.inner.clone())
                    .status(v1::StatusRequest {})
                    .await;
                status.is_ok_and(|status| status.get_ref().runs_development_cluster())
            }
    }
}

async fn read_review(response: Response<Body>) -> Result<Response<Body>, BoxError> {
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let trailers = body.trailers().cloned();
    let message = body.to_bytes();
    of_body(&message).into_iter().for_each(journal::add_review);
    let body = Full::new(message).with_trailers(std::future::ready(trailers.map(Ok)));
    Ok(Response::from_parts(head, Body::new(body)))
}
