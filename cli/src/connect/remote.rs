//! Requests to a remote cluster: to one of its managers, and to another if that one goes.
//!
//! A request is made again where it cannot take effect twice: a write has an id for that. Managers say where they all are,
//! and the context keeps it for the next command.

use super::first_try;
use crate::{context::follow_managers, output::note};
use http_body_util::{BodyExt, Full};
use shoal_api::{
    access::may_repeat,
    call::{Connection, Managers},
    convert::details_of,
    v1::ErrorCode,
};
use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{HeaderMap, Request, Response},
};
use tower::{BoxError, Service, ServiceExt};

/// An election takes a second, and a manager that does not lead waits for it by itself.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between tries.
const AGAIN: Duration = Duration::from_millis(100);
/// A request that waits this long for its answer starts checking whether the manager's machine is still there.
const PROBE_PERIOD: Duration = Duration::from_millis(300);
/// What gRPC puts before a message: whether it is compressed, and its length.
const FRAME_BYTES: usize = 5;
/// Requests that are streams: what was sent of one is gone.
const STREAMS: [&str; 6] = [
    "/shoal.v1.Exec/Attach",
    "/shoal.v1.Exec/Run",
    "/shoal.v1.Local/ContainerPathWrite",
    "/shoal.v1.Local/ImageBuild",
    "/shoal.v1.Local/ImageImport",
    "/shoal.v1.Local/ImageLoad",
];
/// Where the managers are, `host:port` with commas between them.
const MANAGERS: &str = "shoal-managers";

#[derive(Clone, Debug)]
pub(crate) struct Remote(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    managers: Managers,
    /// The manager that answered last.
    connection: Mutex<Option<Connection>>,
    /// The context that is kept up to date.
    context: Option<String>,
}

impl Remote {
    pub(super) fn new(managers: Managers, connection: Connection, context: Option<String>) -> Self {
        Self(Arc::new(Inner {
            managers,
            connection: Mutex::new(Some(connection)),
            context,
        }))
    }

    async fn answer(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        if STREAMS.contains(&request.uri().path()) {
            // A stream cannot move to another manager, so it gets a connection that waits longer for this one.
            let address = self.connected().await?.address;
            let connection = self.0.managers.connect_for_stream(&address).await?;
            return Ok(connection.channel.oneshot(request).await?);
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let message = body.get(FRAME_BYTES..).unwrap_or_default();
        let may_repeat = may_repeat(head.uri.path(), message);
        let give_up = Instant::now() + PATIENCE;
        let mut is_first = true;
        loop {
            let mut request = Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            if is_first {
                request = first_try(request);
                is_first = false;
            }
            let answer = self.ask(request, may_repeat).await;
            let again = match &answer {
                Ok(answer) => is_for_another(answer.headers()),
                Err(_) => true,
            };
            if !again || !may_repeat || Instant::now() >= give_up {
                return answer;
            }
            self.turn_away();
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn ask(&self, request: Request<Body>, may_repeat: bool) -> Result<Response<Body>, BoxError> {
        let connection = self.connected().await?;
        let answer = tokio::select! {
            answer = connection.channel.clone().oneshot(request) => answer?,
            _ = self.0.managers.failover(&connection, PROBE_PERIOD), if may_repeat => {
                return Err(format!("the manager at {} is unreachable", connection.address).into());
            }
        };
        self.follow(answer.headers());
        Ok(answer)
    }

    /// The connection to the manager that answered last, or a new one to any manager.
    async fn connected(&self) -> Result<Connection, BoxError> {
        let kept = self.connection().clone();
        let connection = match kept {
            Some(connection) => connection,
            None => self.0.managers.connect().await?,
        };
        *self.connection() = Some(connection.clone());
        Ok(connection)
    }

    /// The next request goes to another manager, if there is one.
    fn turn_away(&self) {
        if let Some(connection) = self.connection().take() {
            self.0.managers.avoid(&connection.address);
        }
    }

    /// Managers come and go; whoever knows all of them always finds one.
    fn follow(&self, headers: &HeaderMap) {
        let said = headers.get(MANAGERS).and_then(|said| said.to_str().ok());
        let (Some(said), Some(context)) = (said, &self.0.context) else {
            return;
        };
        let addresses: Vec<String> = said.split(',').map(str::to_owned).collect();
        if *self.0.managers.subscribe().borrow() == addresses {
            return;
        }
        if let Err(error) = follow_managers(context, &addresses) {
            note(&format!(
                "The context {context} does not follow its managers: {error:#}"
            ));
        }
        self.0.managers.set(addresses);
    }

    /// What is inside is whole whatever its last holder did: a change is one assignment.
    fn connection(&self) -> std::sync::MutexGuard<'_, Option<Connection>> {
        self.0.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Did the manager answer that it cannot, or not now?
fn is_for_another(headers: &HeaderMap) -> bool {
    let status = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    status.is_some_and(|status| {
        let code = details_of(&status).code();
        matches!(
            code,
            ErrorCode::NotLeader | ErrorCode::OutcomeUnknown | ErrorCode::Unavailable
        )
    })
}

impl Service<Request<Body>> for Remote {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().answer(request))
    }
}
