//! Upgrades a cluster from the last release one machine at a time, and plays the daemons that announce their managers.
//!
//! A member of the last release runs today's code but may not write or apply a newer entry format.

use super::{ADMINISTRATOR, World};
use crate::{
    administrator,
    bugs::PlantedBug,
    client::{add_node_request, node},
    counters::Fault,
    network::MS,
};
use shoal_core::{
    model::{IdGen, ManagerStatus, NodeId, Role},
    plan::upgrade,
    request::Request,
    store::{ENTRY_VERSION, StoreView, format::PREVIOUS_RELEASE},
};

/// Members may go back to the last release until the first time. Finalisation is requested from the second.
const DOWNGRADES_END: u64 = 10_000 * MS;
const FINALISATION_BEGINS: u64 = 18_000 * MS;

impl World {
    /// Possibly changes a machine's release, and queues the administrator's next request.
    pub(super) fn administer(&mut self) {
        let view = self.history.view.clone();
        if view.cluster().is_none() || !self.users[ADMINISTRATOR].is_idle() {
            return;
        }
        if !self.faults_stopped && self.trial.is_none() && self.rng.chance(400) {
            self.change_release();
        }
        let request = self.membership_request(&view).or_else(|| {
            let may_finalise = upgrade::is_pending(&view) && self.now >= FINALISATION_BEGINS;
            let finalises = may_finalise && self.rng.chance(300);
            if self.faults_stopped {
                None
            } else if finalises {
                Some(Request::FinalizeUpgrade)
            } else if self.rng.chance(700) {
                Some(crate::trust::request(&view, &mut self.rng))
            } else {
                administrator::request(&view, &mut self.rng)
            }
        });
        self.users[ADMINISTRATOR].queue(request);
    }

    /// Returns the newest format of a machine that is set up now.
    pub(super) fn installed_format(&self) -> u32 {
        if self.options.upgrade && self.now < DOWNGRADES_END {
            PREVIOUS_RELEASE
        } else {
            ENTRY_VERSION
        }
    }

    fn change_release(&mut self) {
        let worker = self.rng.index(self.workers.len());
        if self.workers[worker].is_outdated() && self.rng.chance(300) {
            self.break_session(worker);
            self.workers[worker].install(ENTRY_VERSION);
        }
        let member = self.any_member();
        let format = if self.rng.chance(500) {
            self.installed_format()
        } else {
            ENTRY_VERSION
        };
        if self.is_up(member) && !self.is_paused(member) && self.members[member].newest_format != format {
            self.counters.fault(Fault::ReleaseChanged);
            self.members[member].newest_format = format;
            self.stop_member(member);
            self.members[member].disk.crash(&mut self.rng, &mut self.counters);
            self.start_member(member);
        }
    }

    /// Returns a request that brings the managers' nodes in line with the members.
    fn membership_request(&self, view: &StoreView) -> Option<Request> {
        self.members.iter().find_map(|member| {
            let id = NodeId::mint(&mut IdGen::from_number(3_000_000 + member.id));
            let status = ManagerStatus {
                raft_id: member.id,
                address: format!("manager-{}:2377", member.id),
                entry_version: if self.options.bug == Some(PlantedBug::FinalizedEarly) {
                    ENTRY_VERSION
                } else {
                    member.newest_format
                },
            };
            match view.node(&id).map(|node| node.manager.as_ref()) {
                None if member.active => Some(add_node_request(Box::new(node(id, Role::Manager)))),
                Some(known) if member.active && known != Some(&status) => Some(Request::Announce {
                    node: id,
                    manager: status,
                    key_digest: [0; 32],
                }),
                Some(Some(_)) if !member.active => Some(Request::Retire {
                    node: id,
                    raft_id: member.id,
                }),
                Some(None) if !member.active => Some(Request::RemoveNode {
                    reference: id.to_string(),
                    force: true,
                }),
                None | Some(_) => None,
            }
        })
    }
}
