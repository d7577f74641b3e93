//! Connects the dashboard to this manager's access guard, and to the node's proxy while the dashboard has a host.

use crate::{
    access::AccessGuard, driver::DriverHandle, node_events::NodeEvents,
    services::dispatcher::wait_until_leaderless,
};
use http::Extensions;
use shoal_api::convert::Details;
use shoal_core::routing::routes::{PROXY_USER, dashboard_host};
use shoal_dashboard::{Authenticator, Dashboard, Grant};
use std::{
    convert::Infallible,
    fs, io,
    os::unix::fs::{PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{net::UnixListener, task::JoinSet, time::sleep};

/// Maximum number of the proxy's requests that are served at once. Further ones wait in the listen queue.
const MAX_REQUESTS: usize = 256;

/// The pause before listening again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct TokenAuthenticator {
    pub(crate) guard: Arc<AccessGuard>,
    pub(crate) handle: DriverHandle,
}

#[tonic::async_trait]
impl Authenticator for TokenAuthenticator {
    async fn authenticate(&self, token: &str) -> Result<Grant, Box<Details>> {
        let Self { guard, handle } = self.clone();
        let peer = guard.authenticate(token).await?;
        let mut identity = Extensions::new();
        identity.insert(peer.clone());
        let ended = Box::pin(async move {
            tokio::select! {
                () = guard.revoked(&peer) => {}
                // An isolated manager would show stale data and miss revocations.
                () = wait_until_leaderless(handle.leader()) => {}
            }
        });
        Ok(Grant { identity, ended })
    }
}

/// Serves the proxy on `socket` whenever the cluster has a dashboard host. Removing the host closes its WebSockets.
pub(crate) async fn serve_proxy(dashboard: Dashboard, handle: DriverHandle, socket: PathBuf) {
    let mut events = NodeEvents::new(handle);
    loop {
        while dashboard_host(&events.next().await).is_none() {}
        let serve = async {
            loop {
                let Err(error) = listen(&dashboard, &socket).await;
                tracing::warn!(%error, socket = %socket.display(), "cannot serve the dashboard's host; retrying");
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = serve => {}
            () = async { while dashboard_host(&events.next().await).is_some() {} } => {}
        }
    }
}

async fn listen(dashboard: &Dashboard, socket: &Path) -> io::Result<Infallible> {
    drop(fs::remove_file(socket));
    let listener = UnixListener::bind(socket)?;
    let mut requests = JoinSet::new();
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    chown(socket, Some(PROXY_USER), None)?;
    let (dashboard, _sockets) = dashboard.scoped();
    loop {
        tokio::select! {
            accepted = listener.accept(), if requests.len() < MAX_REQUESTS => {
                requests.spawn(dashboard.clone().serve_proxy(accepted?.0));
            }
            Some(_) = requests.join_next() => {}
        }
    }
}
