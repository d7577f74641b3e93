//! Thaws a container that the daemon has frozen for a backup, if the daemon dies or takes too long.

use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use shoal_run_dir::message::Reply;

use super::Shim;

/// A promise to thaw the container.
#[derive(Debug)]
pub(super) struct ThawGuard {
    connection: u64,
    /// `None` once it has passed.
    pub(super) deadline: Option<Instant>,
    /// The freezer's control file.
    control: OwnedFd,
    cgroup_v2: bool,
}

impl ThawGuard {
    fn thaw(&self) {
        let state: &[u8] = if self.cgroup_v2 { b"0" } else { b"THAWED" };
        // This fails only if the cgroup is gone.
        let _written = rustix::io::write(&self.control, state);
    }
}

impl Shim {
    /// Sets the guard, or removes it without thawing if there is no descriptor.
    pub(super) fn guard_freeze(
        &mut self,
        connection: u64,
        (after_ms, cgroup_v2): (u32, bool),
        descriptors: Vec<OwnedFd>,
    ) {
        self.thaw_guard = descriptors.into_iter().next().map(|control| ThawGuard {
            connection,
            deadline: Some(Instant::now() + Duration::from_millis(after_ms.into())),
            control,
            cgroup_v2,
        });
        self.reply(connection, &Reply::Done);
    }

    /// Keeps the guard afterwards: a daemon that is still trying to freeze the container may succeed later.
    pub(super) fn thaw_if_overdue(&mut self) {
        if let Some(guard) = &mut self.thaw_guard
            && guard
                .deadline
                .take_if(|deadline| Instant::now() >= *deadline)
                .is_some()
        {
            guard.thaw();
        }
    }

    pub(super) fn thaw_if_guarded_by(&mut self, connection: u64) {
        if let Some(guard) = self.thaw_guard.take_if(|guard| guard.connection == connection) {
            guard.thaw();
        }
    }
}
