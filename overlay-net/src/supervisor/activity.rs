//! Records what the supervisor is waiting for, so that a caller that times out can report the reason.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// State shared between the supervisor and the `Net` handle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Activity(Arc<Mutex<Option<(Component, Instant)>>>);

/// The component that the supervisor is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Component {
    /// The engine's thread.
    Kernel,
    /// `shoal-net`.
    Process,
}

impl Activity {
    /// Records that the supervisor waits for `component` until the guard is dropped.
    pub(super) fn begin(&self, component: Component) -> ActivityGuard {
        self.set(Some((component, Instant::now())));
        ActivityGuard(self.clone())
    }

    /// Describes why a request is still pending.
    pub(crate) fn reason(&self) -> String {
        let current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reason(current.map(|(component, since)| (component, since.elapsed())))
    }

    fn set(&self, current: Option<(Component, Instant)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = current;
    }
}

/// Clears the activity when dropped.
#[derive(Debug)]
pub(super) struct ActivityGuard(Activity);

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        self.0.set(None);
    }
}

fn reason(current: Option<(Component, Duration)>) -> String {
    match current {
        Some((Component::Kernel, since)) => {
            format!("changing the kernel's links and tables has taken {since:.1?} so far")
        }
        Some((Component::Process, since)) => format!("shoal-net has not answered for {since:.1?}"),
        None => "this machine is too busy to process the request".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Activity, Component, reason};
    use std::time::Duration;

    #[test]
    fn names_the_slow_component() {
        let late = Duration::from_millis(2340);
        assert_eq!(
            reason(Some((Component::Process, late))),
            "shoal-net has not answered for 2.3s"
        );
        let activity = Activity::default();
        let busy = activity.begin(Component::Kernel);
        assert!(activity.reason().contains("links and tables"));
        drop(busy);
        assert!(activity.reason().contains("too busy"));
    }
}
