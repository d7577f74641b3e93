//! Reports every creation and removal of a volume, whichever operation caused it.

use std::sync::OnceLock;

use super::Volumes;

/// What happened to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeChange {
    /// The volume was created.
    Created,
    /// The volume was removed.
    Removed,
    /// The volume was in the trash, and has been deleted before its time.
    Evicted,
}

impl Volumes {
    /// Sets the function that is called with a volume's name and driver as soon as a change is visible. It must not
    /// block. Only the first call has an effect.
    pub fn observe(&self, callback: impl Fn(VolumeChange, &str, &str) + Send + Sync + 'static) {
        self.shared.observer.0.get_or_init(|| Box::new(callback));
    }
}

type Callback = Box<dyn Fn(VolumeChange, &str, &str) + Send + Sync>;

#[derive(Default)]
pub(super) struct Observer(OnceLock<Callback>);

impl Observer {
    /// Reports a change of a local volume.
    pub(super) fn notify(&self, change: VolumeChange, name: &str) {
        self.notify_with_driver(change, name, super::options::LOCAL);
    }

    pub(super) fn notify_with_driver(&self, change: VolumeChange, name: &str, driver: &str) {
        if let Some(callback) = self.0.get() {
            callback(change, name, driver);
        }
    }
}

impl std::fmt::Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}
