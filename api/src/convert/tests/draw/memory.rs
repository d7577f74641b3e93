//! Generates what a cluster remembers of stacks, and the changes that wait for their turn.

use super::ValueGen;
use shoal_core::model::{
    Maintenance, PendingAction, PendingChange, PreviousRelease, ProjectOrigin, ReleaseStatus, StackMemory,
    StopOptions,
};
use std::collections::BTreeSet;

impl ValueGen {
    pub(super) fn stack_memory(&mut self) -> StackMemory {
        StackMemory {
            changed_at: self.wall(),
            origin: self.maybe(Self::origin),
            volumes: self.names(),
            maintenance: self.maybe(Self::maintenance),
            suspended: self.names(),
            on_demand: self.names(),
        }
    }

    pub(super) fn origin(&mut self) -> ProjectOrigin {
        ProjectOrigin {
            folder: self.text(),
            is_local: self.flag(),
            roots: self.names(),
            commits: self.list(Self::text),
            remotes: self.names(),
            services: self.names(),
        }
    }

    pub(super) fn maintenance(&mut self) -> Maintenance {
        Maintenance {
            since: self.wall(),
            retry_after: self.duration(),
            allow: Vec::from_iter("192.0.2.0/24".parse()),
            page: self.text(),
        }
    }

    pub(super) fn pending_change(&mut self) -> PendingChange {
        PendingChange {
            action: self.pick(&[
                PendingAction::Stop,
                PendingAction::Restart,
                PendingAction::Roll,
                PendingAction::RollBack,
            ]),
            stop: StopOptions {
                grace: self.maybe(Self::duration),
                signal: self.maybe(Self::text),
            },
            after: self.list(Self::service_id).into_iter().collect(),
            since: self.timestamp(),
        }
    }

    pub(super) fn release(&mut self) -> ReleaseStatus {
        ReleaseStatus {
            previous: self.maybe(|d| PreviousRelease {
                revision: d.number(),
                moved_routes: d.list(Self::route),
            }),
            deploy: self.number(),
            code: self.names(),
            is_withdrawn: self.flag(),
        }
    }

    fn names(&mut self) -> BTreeSet<String> {
        self.list(Self::text).into_iter().collect()
    }
}
