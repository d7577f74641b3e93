//! A thread with its own async runtime, for work that must not queue behind other tasks.
//!
//! The daemon's runtime is shared by thousands of sessions and TLS handshakes. Under load, a task can wait there
//! for longer than an election timeout.

use rustix::process::{getpriority_process, setpriority_process};
use std::io;
use tokio::runtime::{Builder, Runtime};

/// The thread and all its tasks end on drop.
#[derive(Debug)]
pub(crate) struct DedicatedThread {
    handle: tokio::runtime::Handle,
    /// `None` only while dropping.
    runtime: Option<Runtime>,
}

impl DedicatedThread {
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(name)
            .enable_all()
            .build()?;
        // The daemon raises the priority of its event loops, but new threads do not inherit it.
        let nice = getpriority_process(None).unwrap_or(0);
        runtime.spawn(async move {
            if let Err(error) = setpriority_process(None, nice) {
                tracing::debug!(%error, "cannot set a thread's priority");
            }
        });
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Starts `work` on the thread and returns a future for its result or panic. Dropping that future cancels
    /// the work.
    pub(crate) fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = T> {
        let task = self.handle.spawn(work);
        async move {
            let result = task.await;
            drop(self);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
        }
    }
}

impl Drop for DedicatedThread {
    fn drop(&mut self) {
        // A plain drop would block, which is not allowed in an async context.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
