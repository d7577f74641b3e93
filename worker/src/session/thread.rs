//! The thread that runs the session and its connection.
//!
//! It has its own event loop, so neither a backlog of tasks nor a blocking call elsewhere in the daemon delays
//! a heartbeat or the response to a keep-alive ping. Nothing that takes long may run on it.

use shoal_agent_runtime::priority;
use std::io;
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Shared by the successive workers of a daemon.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("session")
        .on_thread_park(priority::raise_thread)
        .enable_all()
        .build()
});

/// Runs `session`, and the tasks that it spawns, on the session thread.
pub(crate) fn spawn(session: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    match &*RUNTIME {
        Ok(runtime) => runtime.spawn(session),
        Err(error) => {
            tracing::warn!(%error, "cannot start the session thread; heartbeats may be late under load");
            tokio::spawn(session)
        }
    }
}
