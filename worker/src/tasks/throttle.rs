//! Limits how many containers are created or removed at once.
//!
//! These operations are bound by the CPU and by locks in the kernel. Running hundreds at once finishes no
//! sooner, and starves the rest of the daemon.

use std::pin::pin;
use std::thread::available_parallelism;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Concurrent operations per CPU. An operation spends part of its time waiting for the kernel.
const SLOTS_PER_CPU: usize = 2;

/// An operation gives up its slot after this time. It is then probably blocked, for example on a network file
/// system, and must not hold up other tasks.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

/// A first-in, first-out queue of operations.
#[derive(Debug)]
pub(crate) struct Throttle {
    slots: Semaphore,
    slot_timeout: Duration,
}

impl Default for Throttle {
    fn default() -> Self {
        let cpus = available_parallelism().map_or(1, usize::from);
        Self {
            slots: Semaphore::new(cpus * SLOTS_PER_CPU),
            slot_timeout: SLOT_TIMEOUT,
        }
    }
}

impl Throttle {
    /// Waits for a free slot, then runs `operation` to completion.
    pub(crate) async fn run<T>(&self, operation: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let slot = self.slots.acquire().await;
        let mut operation = pin!(operation);
        if let Ok(result) = tokio::time::timeout(self.slot_timeout, &mut operation).await {
            return result;
        }
        drop(slot);
        operation.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    fn throttle(slots: usize, slot_timeout: Duration) -> Throttle {
        Throttle {
            slots: Semaphore::new(slots),
            slot_timeout,
        }
    }

    #[tokio::test]
    async fn limits_concurrent_operations() {
        let throttle = throttle(3, Duration::from_secs(3600));
        let running = Cell::new(0);
        let operation = || async {
            running.set(running.get() + 1);
            tokio::task::yield_now().await;
            running.replace(running.get() - 1)
        };
        let seen = futures::future::join_all((0..20).map(|_| throttle.run(operation()))).await;
        assert_eq!(seen.into_iter().max(), Some(3));
    }

    #[tokio::test]
    async fn blocked_operation_gives_up_its_slot() {
        let throttle = throttle(1, Duration::from_millis(1));
        let (unblock, blocked) = tokio::sync::oneshot::channel();
        let results = tokio::join!(throttle.run(blocked), throttle.run(async { unblock.send(7) }));
        assert_eq!(results, (Ok(7), Ok(())));
    }
}
