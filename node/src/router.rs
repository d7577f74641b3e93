//! Routes calls on the local socket to the node's own services or to the local manager.
//!
//! The socket is also served on workers and before the node joins a cluster. A worker forwards calls about its
//! own containers to a manager. Other calls that need a manager are rejected with a hint.

use crate::audit::AuditSender;
use crate::manager_link::ManagerLink;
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

/// Services that the node serves itself.
const NODE_SERVICES: [&str; 2] = ["/shoal.v1.Bootstrap/", "/shoal.v1.Local/"];
/// Calls that a locked node serves. The rest are blocked because, with the worker not running, they would
/// treat the containers and volumes of its tasks as unused.
const SERVED_WHILE_LOCKED: [&str; 2] = ["/shoal.v1.Bootstrap/", "/shoal.v1.Local/Info"];
/// Header that addresses a call to another node. Such calls go to the manager, which forwards them.
const NODE_HEADER: &str = "shoal-node";

pub(crate) const LOCKED: &str =
    "this manager is locked: the cluster has autolock on, and shoald was restarted";
pub(crate) const HINT_UNLOCK: &str = "run `shoal cluster unlock` on this node and enter the unlock key; \
    `shoal cluster unlock-key` on a running manager prints it";

/// The target of calls that need a manager: the local manager, or the reason why there is none.
#[derive(Clone, Debug, Default)]
pub(crate) enum ManagerRoute {
    #[default]
    NoCluster,
    Worker,
    Manager(Routes),
    /// The manager failed for this reason and is being restarted.
    Failed(String),
    /// This node was removed from the cluster.
    Removed,
    /// This node waits for the unlock key.
    Locked,
}

impl ManagerRoute {
    /// Returns the routes of the local manager, if it is running.
    pub(crate) fn manager(&self) -> Option<Routes> {
        match self {
            Self::Manager(routes) => Some(routes.clone()),
            Self::NoCluster | Self::Worker | Self::Failed(_) | Self::Removed | Self::Locked => None,
        }
    }
}

/// A service that dispatches each call according to the node's current state.
#[derive(Clone, Debug)]
pub(crate) struct SocketRouter {
    node_routes: Routes,
    route: watch::Receiver<ManagerRoute>,
    link: watch::Receiver<Option<ManagerLink>>,
    audit: AuditSender,
}

impl SocketRouter {
    pub(crate) fn new(
        node_routes: Routes,
        route: watch::Receiver<ManagerRoute>,
        link: watch::Receiver<Option<ManagerLink>>,
    ) -> Self {
        Self {
            node_routes,
            route,
            audit: AuditSender::start(link.clone()),
            link,
        }
    }

    /// Converts the router into `Routes` for a server.
    pub(crate) fn into_routes(self) -> Routes {
        Routes::default().into_axum_router().fallback_service(self).into()
    }
}

impl<B> Service<Request<B>> for SocketRouter
where
    B: hyper::body::Body<Data = hyper::body::Bytes> + Send + 'static,
    B::Error: Into<tower::BoxError>,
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
        let route = self.route.borrow().clone();
        let node_services = if matches!(route, ManagerRoute::Locked) {
            SERVED_WHILE_LOCKED
        } else {
            NODE_SERVICES
        };
        if node_services.iter().any(|service| path.starts_with(service))
            && !request.headers().contains_key(NODE_HEADER)
        {
            let audit = self.audit.clone();
            let leaves = path.ends_with("/Leave");
            let recorded = async move {
                // A node that has left can report nothing.
                if leaves {
                    audit.flush().await;
                }
            };
            let routes = self.node_routes.clone();
            let queue = self.audit.records.clone();
            let response = shoal_manager::audit_socket_call(routes, request.map(Body::new), queue, recorded);
            return Box::pin(async move { Ok(response.await) });
        }
        if matches!(route, ManagerRoute::Worker)
            && ManagerLink::serves(path)
            && let Some(link) = self.link.borrow().clone()
        {
            let response = link.forward(request.map(Body::new));
            return Box::pin(async move { Ok(response.await) });
        }
        match route {
            ManagerRoute::Manager(routes) => Box::pin(routes.oneshot(request)),
            unavailable => Box::pin(std::future::ready(Ok(
                unavailable_status(&unavailable).into_http()
            ))),
        }
    }
}

fn unavailable_status(route: &ManagerRoute) -> tonic::Status {
    let (message, hint) = match route {
        ManagerRoute::NoCluster | ManagerRoute::Manager(_) => (
            "this node is no manager of a cluster, so it cannot answer that".to_owned(),
            "run `shoal cluster init` to create a cluster here, `shoal cluster join` to join one, or \
             run the command on a manager",
        ),
        ManagerRoute::Worker => (
            "this node is a worker: only managers see or change the cluster".to_owned(),
            "run the command on a manager, or name one with --host or --context; `shoal node promote` there makes \
             this node a manager too",
        ),
        ManagerRoute::Failed(reason) => (
            format!("this node's manager has failed and will be started again: {reason}"),
            "use another manager in the meantime; `shoal cluster info` shows this node's status",
        ),
        ManagerRoute::Removed => (
            "this node was removed from its cluster".to_owned(),
            "run `shoal cluster leave` here; then it can join again with a token",
        ),
        ManagerRoute::Locked => (LOCKED.to_owned(), HINT_UNLOCK),
    };
    status(Details::new(ErrorCode::Unavailable, message).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::convert::error_details;

    /// Makes a call, optionally addressed to `node`, and returns the status message.
    async fn call(route: ManagerRoute, path: &str, node: Option<&str>) -> String {
        let router = SocketRouter::new(
            Routes::default(),
            watch::Sender::new(route).subscribe(),
            watch::channel(None).1,
        );
        let mut request = Request::post(path).header("content-type", "application/grpc");
        if let Some(node) = node {
            request = request.header(NODE_HEADER, node);
        }
        let response = router
            .into_routes()
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        let status = tonic::Status::from_header_map(response.headers()).unwrap();
        error_details(&status).message
    }

    #[tokio::test]
    async fn rejects_manager_calls_according_to_node_state() {
        let list = "/shoal.v1.Control/ListNodes";
        let images = "/shoal.v1.Local/ImageList";
        for (route, path, node, expect) in [
            (ManagerRoute::NoCluster, list, None, "no manager of a cluster"),
            (ManagerRoute::Worker, list, None, "is a worker"),
            (
                ManagerRoute::Failed("disk".to_owned()),
                list,
                None,
                "started again: disk",
            ),
            // Calls addressed to another node go through a manager.
            (ManagerRoute::Worker, images, Some("other"), "is a worker"),
            (ManagerRoute::Locked, list, None, "is locked"),
            (ManagerRoute::Locked, images, None, "is locked"),
        ] {
            let message = call(route, path, node).await;
            assert!(message.contains(expect), "{path}: {message}");
        }
        // These calls reach the node's own services. The test registers none, so the status message is empty.
        assert_eq!(call(ManagerRoute::Worker, images, None).await, "");
        assert_eq!(
            call(ManagerRoute::Locked, "/shoal.v1.Bootstrap/Unlock", None).await,
            ""
        );
    }
}
