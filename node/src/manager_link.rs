//! Forwards calls about a worker's own containers from its local socket to a manager.
//!
//! The calls are made with the node's certificate, and the manager limits them to this node's objects. They go
//! to the manager with which the worker has its session, so they fail over when the session does.

use http::{HeaderName, Request, Response};
use shoal_api::access::{Access, FIRST_TRY, allowed};
use shoal_api::call::{Managers, SendError, SharedChannel};
use shoal_api::convert::{Details, error_details, status};
use shoal_api::v1::ErrorCode;
use shoal_core::error_chain;
use shoal_worker::Contact;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Status, body::Body};

/// How long a call waits for a session. Long enough to change managers, and short enough that commands with a
/// local fallback, such as `docker ps`, stay usable without one.
const SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// Services whose streams get a connection of their own, so that a slow reader cannot stall other calls.
const BULK_SERVICES: [&str; 2] = ["/shoal.v1.Logs/", "/shoal.v1.Exec/"];

/// A worker's route to the managers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ManagerLink {
    managers: Managers,
    contact: watch::Receiver<Contact>,
    /// The last connection, with its manager's address.
    shared: Arc<Mutex<Option<(String, SharedChannel)>>>,
}

impl ManagerLink {
    pub(crate) fn new(managers: Managers, contact: watch::Receiver<Contact>) -> Self {
        Self {
            managers,
            contact,
            shared: Arc::default(),
        }
    }

    /// Returns whether managers serve this RPC to a worker for its own objects.
    pub(crate) fn serves(path: &str) -> bool {
        allowed(path).is_some_and(|allow| allow.contains(&Access::Owner))
    }

    pub(crate) async fn forward(self, mut request: Request<Body>) -> Response<Body> {
        let headers = std::mem::take(request.headers_mut());
        for (name, value) in headers.iter().filter(|(name, _)| is_forwarded(name)) {
            request.headers_mut().append(name, value.clone());
        }
        self.send(request).await.unwrap_or_else(|reason| {
            let message = format!("this worker needs a manager for that, and none is available: {reason}");
            let hint = "running containers are not affected; `shoal cluster info` shows this node's status";
            status(Details::new(ErrorCode::Unavailable, message).with_hint(hint)).into_http()
        })
    }

    /// Returns a channel to the session's manager, for the daemon's own calls.
    pub(crate) async fn channel(mut self) -> Result<Channel, String> {
        let address = self.session_address().await?;
        if let Some(cached) = self.cached(&address).await
            && let Some(channel) = cached.if_alive().await
        {
            return Ok(channel);
        }
        self.connect(&address, true).await
    }

    async fn send(mut self, request: Request<Body>) -> Result<Response<Body>, String> {
        let address = self.session_address().await?;
        let path = request.uri().path();
        let is_shared = !BULK_SERVICES.iter().any(|service| path.starts_with(service));
        let cached = if is_shared {
            self.cached(&address).await
        } else {
            None
        };
        let open = async { self.connect(&address, is_shared).await.map(SharedChannel::new) };
        let response = SharedChannel::send(cached, open, request).await;
        let response = response.map_err(|(SendError::Connect(reason) | SendError::Broken(reason))| reason)?;
        // Only the access guard answers with this code: this node was removed.
        match Status::from_header_map(response.headers()).map(|status| error_details(&status)) {
            Some(details) if details.code() == ErrorCode::Forbidden => Err(details.message),
            Some(_) | None => Ok(response),
        }
    }

    async fn session_address(&mut self) -> Result<String, String> {
        let in_session = self
            .contact
            .wait_for(|contact| matches!(contact, Contact::Manager(_)));
        // The current state below covers both a timeout and a stopped worker.
        drop(timeout(SESSION_TIMEOUT, in_session).await);
        match self.contact.borrow().clone() {
            Contact::Manager(address) => Ok(address),
            Contact::Lost(reason) => Err(reason),
        }
    }

    async fn cached(&self, address: &str) -> Option<SharedChannel> {
        let cached = self.shared.lock().await.clone();
        cached
            .filter(|(known, _)| known == address)
            .map(|(_, channel)| channel)
    }

    async fn connect(&self, address: &str, is_shared: bool) -> Result<Channel, String> {
        let connection = self.managers.connect_for_stream(address).await;
        let channel = connection.map_err(|error| error_chain(&error))?.channel;
        if is_shared {
            *self.shared.lock().await = Some((address.to_owned(), SharedChannel::new(channel.clone())));
        }
        Ok(channel)
    }
}

/// Returns whether a client's header is passed on. Headers that name another caller or node are not.
fn is_forwarded(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with("grpc-")
        || ["content-type", "te", FIRST_TRY, shoal_manager::access::REQUEST_ID].contains(&name)
}
