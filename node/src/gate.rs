//! The local socket's calls: the node's own services, and everything else for the manager beside them.
//!
//! The socket is served before the node belongs to a cluster, and on workers too. What only a manager can answer is
//! refused there with what to do.

use futures::future::BoxFuture;
use http::{Request, Response};
use shoal_api::convert::{Details, status};
use shoal_api::v1::ErrorCode;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Service, ServiceExt};

/// Services of the node itself.
const OWN: [&str; 2] = ["/shoal.v1.Bootstrap/", "/shoal.v1.Local/"];
/// What a locked node answers. Its other services would take the containers and volumes of its tasks for unused.
const WHILE_LOCKED: [&str; 2] = ["/shoal.v1.Bootstrap/", "/shoal.v1.Local/Info"];
/// Names another node than the one that is asked: managers know the way to it.
const NODE: &str = "shoal-node";

pub(crate) const LOCKED: &str =
    "this manager is locked: the cluster has autolock on, and shoald was restarted";
pub(crate) const HINT_UNLOCK: &str = "run `shoal cluster unlock` on this node and enter the unlock key; \
    `shoal cluster unlock-key` on a running manager prints it";

/// Who answers calls for a manager.
#[derive(Clone, Debug, Default)]
pub(crate) enum Door {
    /// This node is in no cluster.
    #[default]
    Alone,
    Worker,
    Manager(Routes),
    /// The manager failed, for this reason, and is started again.
    Failed(String),
    /// The cluster has removed this node.
    Removed,
    /// This node waits for the unlock key.
    Locked,
}

impl Door {
    /// The way to the manager beside this node, if one runs.
    pub(crate) fn manager(&self) -> Option<Routes> {
        match self {
            Self::Manager(routes) => Some(routes.clone()),
            Self::Alone | Self::Worker | Self::Failed(_) | Self::Removed | Self::Locked => None,
        }
    }
}

/// Passes each call to the one who answers it now.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    own: Routes,
    door: watch::Receiver<Door>,
}

impl Gate {
    pub(crate) fn new(own: Routes, door: watch::Receiver<Door>) -> Self {
        Self { own, door }
    }

    /// As a server takes it.
    pub(crate) fn routes(self) -> Routes {
        Routes::default().into_axum_router().fallback_service(self).into()
    }
}

impl<B> Service<Request<B>> for Gate
where
    B: Send + 'static,
    Routes: Service<Request<B>, Response = Response<Body>, Error = Infallible>,
    <Routes as Service<Request<B>>>::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let path = request.uri().path();
        let door = self.door.borrow().clone();
        let own = if matches!(door, Door::Locked) {
            WHILE_LOCKED
        } else {
            OWN
        };
        if own.iter().any(|service| path.starts_with(service)) && !request.headers().contains_key(NODE) {
            return Box::pin(self.own.clone().oneshot(request));
        }
        match door {
            Door::Manager(routes) => Box::pin(routes.oneshot(request)),
            closed => Box::pin(std::future::ready(Ok(refusal(&closed).into_http()))),
        }
    }
}

fn refusal(door: &Door) -> tonic::Status {
    let (message, hint) = match door {
        Door::Alone | Door::Manager(_) => (
            "this node is no manager of a cluster, so it cannot answer that".to_owned(),
            "run `shoal cluster init` to begin a cluster here, `shoal cluster join` to join one, or ask a manager",
        ),
        Door::Worker => (
            "this node is a worker: only managers see or change the cluster".to_owned(),
            "run the command on a manager, or name one with --host or --context; `shoal node promote` there makes \
             this node a manager too",
        ),
        Door::Failed(reason) => (
            format!("this node's manager has failed and is started again: {reason}"),
            "ask another manager meanwhile; `shoal cluster info` here says how it stands",
        ),
        Door::Removed => (
            "this node was removed from its cluster".to_owned(),
            "run `shoal cluster leave` here; then it can join again with a token",
        ),
        Door::Locked => (LOCKED.to_owned(), HINT_UNLOCK),
    };
    status(Details::of(ErrorCode::Unavailable, message).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::convert::details_of;

    /// What a call comes to that names a node or does not.
    async fn call(door: Door, path: &str, node: Option<&str>) -> String {
        let gate = Gate::new(Routes::default(), watch::Sender::new(door).subscribe());
        let mut request = Request::post(path).header("content-type", "application/grpc");
        if let Some(node) = node {
            request = request.header(NODE, node);
        }
        let answer = gate
            .routes()
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        let status = tonic::Status::from_header_map(answer.headers()).unwrap();
        details_of(&status).message
    }

    #[tokio::test]
    async fn what_no_manager_answers_is_refused_by_where_the_node_stands() {
        let list = "/shoal.v1.Control/ListNodes";
        let images = "/shoal.v1.Local/ImageList";
        for (door, path, node, expect) in [
            (Door::Alone, list, None, "no manager of a cluster"),
            (Door::Worker, list, None, "is a worker"),
            (Door::Failed("disk".to_owned()), list, None, "started again: disk"),
            // Another node's images are the managers' business.
            (Door::Worker, images, Some("other"), "is a worker"),
            (Door::Locked, list, None, "is locked"),
            (Door::Locked, images, None, "is locked"),
        ] {
            let said = call(door, path, node).await;
            assert!(said.contains(expect), "{path}: {said}");
        }
        // Here nobody serves the node's own services.
        assert_eq!(call(Door::Worker, images, None).await, "");
        assert_eq!(call(Door::Locked, "/shoal.v1.Bootstrap/Unlock", None).await, "");
    }
}
