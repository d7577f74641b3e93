//! Async runtimes beside the daemon's, so that different kinds of work do not share a queue.
//!
//! A runtime runs its tasks in turn. Behind thousands of sessions or TLS handshakes, each step of a user's request would wait
//! for all of them, and a Raft message for longer than an election timeout.

use rustix::process::{getpriority_process, setpriority_process};
use std::io;
use tokio::runtime::{Builder, Handle, Runtime};

/// Nine times the weight of the daemon's other event loops, so that a machine with hundreds of runnable threads does not
/// delay Raft beyond an election timeout.
const RAFT_NICE_OFFSET: i32 = -10;

/// A thread's nice value. New threads do not inherit the one that the daemon gives its event loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Priority(i32);

impl Priority {
    pub(crate) fn current() -> Self {
        Self(getpriority_process(None).unwrap_or(0))
    }

    /// Returns the priority of Raft's threads. It is only higher if the daemon's own is above the default.
    pub(crate) fn for_raft(self) -> Self {
        if self.0 < 0 {
            Self(self.0 + RAFT_NICE_OFFSET)
        } else {
            self
        }
    }

    /// Sets the calling thread's priority, if permitted.
    pub(crate) fn apply(self) {
        if let Err(error) = setpriority_process(None, self.0) {
            tracing::debug!(%error, "cannot set a thread's priority");
        }
    }
}

/// The threads and all their tasks end on drop.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime {
    handle: Handle,
    /// `None` only while dropping.
    runtime: Option<Runtime>,
}

impl DedicatedRuntime {
    /// Starts one thread with Raft's priority.
    pub(crate) fn for_raft(name: &str) -> io::Result<Self> {
        let priority = Priority::current();
        let runtime = Self::start(name, 1)?;
        runtime.handle.spawn(async move { priority.for_raft().apply() });
        Ok(runtime)
    }

    /// Starts as many threads as the current runtime has, with the calling thread's priority.
    pub(crate) fn like_current(name: &str) -> io::Result<Self> {
        Self::start(name, Handle::current().metrics().num_workers())
    }

    fn start(name: &str, threads: usize) -> io::Result<Self> {
        let priority = Priority::current();
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name(name)
            // The runtime's blocking threads, which encode snapshots, must not inherit Raft's priority.
            .on_thread_start(move || priority.apply())
            .enable_all()
            .build()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Starts `work` on the runtime and returns a future for its result or panic. Dropping that future cancels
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

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        // A plain drop would block, which is not allowed in an async context.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_event_loop_of_a_raised_daemon_gets_a_higher_priority() {
        for (daemon, raft) in [(-5, -15), (0, 0), (10, 10)] {
            let start = std::thread::spawn(move || {
                Priority(daemon).apply();
                // Without `CAP_SYS_NICE`, a thread cannot raise its priority.
                let is_permitted = Priority::current() == Priority(daemon);
                is_permitted.then(|| DedicatedRuntime::for_raft("test").unwrap())
            });
            let Some(thread) = start.join().unwrap() else {
                continue;
            };
            let priorities = Builder::new_current_thread()
                .build()
                .unwrap()
                .block_on(thread.run(async {
                    let blocking = tokio::task::spawn_blocking(Priority::current).await.unwrap();
                    (Priority::current(), blocking)
                }));
            assert_eq!(priorities, (Priority(raft), Priority(daemon)));
        }
    }
}
