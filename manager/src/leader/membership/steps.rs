//! Computes the steps from the current to the desired membership, in the order in which to try them.
//!
//! The code is pure. The state machine rejects a step that is not possible now; the next one may still
//! succeed.

use shoal_core::{
    model::{NodeId, Role},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use shoal_machine::MemberProgress;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    /// Adds a learner.
    Add(u64),
    Promote(u64),
    Remove(u64),
    /// Transfers leadership, because the leader's own node was demoted and another leader must remove it.
    HandOver,
    /// Clears the manager status of a demoted node in the store, once it has left Raft.
    Retire {
        node: NodeId,
        raft_id: u64,
    },
}

/// Returns the next steps. Unresponsive members are removed first, so that the following steps keep a quorum.
pub(super) fn plan_steps(view: &StoreView, members: &[MemberProgress]) -> Vec<MembershipStep> {
    let mut desired = BTreeSet::new();
    let mut retired = Vec::new();
    for node in view.managers() {
        let Some(manager) = &node.manager else { continue };
        match node.spec.role {
            Role::Manager => drop(desired.insert(manager.raft_id)),
            Role::Worker => retired.push((node.id.clone(), manager.raft_id)),
        }
    }
    let mut surplus: Vec<&MemberProgress> = members
        .iter()
        .filter(|member| !desired.contains(&member.raft_id))
        .collect();
    surplus.sort_by_key(|member| (member.is_responsive, member.raft_id));
    let mut steps: Vec<MembershipStep> = surplus
        .iter()
        .filter(|member| !member.is_leader)
        .map(|member| MembershipStep::Remove(member.raft_id))
        .collect();
    let is_member = |raft_id: u64| members.iter().any(|member| member.raft_id == raft_id);
    for (node, raft_id) in retired {
        if !is_member(raft_id) {
            steps.push(MembershipStep::Retire { node, raft_id });
        }
    }
    let learners = members
        .iter()
        .filter(|member| !member.is_voter && desired.contains(&member.raft_id));
    steps.extend(learners.map(|member| MembershipStep::Promote(member.raft_id)));
    steps.extend(
        desired
            .iter()
            .copied()
            .filter(|id| !is_member(*id))
            .map(MembershipStep::Add),
    );
    if surplus.iter().any(|member| member.is_leader) {
        steps.push(MembershipStep::HandOver);
    }
    steps
}

/// Checks that the remaining responsive voters would form a quorum without `raft_id`.
pub(crate) fn check_quorum_after_removal(members: &[MemberProgress], raft_id: u64) -> Result<(), Rejection> {
    if !members
        .iter()
        .any(|member| member.raft_id == raft_id && member.is_voter)
    {
        return Ok(());
    }
    let remaining = members
        .iter()
        .filter(|member| member.is_voter && member.raft_id != raft_id);
    let remaining: Vec<_> = remaining.collect();
    let reachable = remaining.iter().filter(|member| member.is_responsive).count();
    let needed = remaining.len() / 2 + 1;
    // Removing the last manager is rejected elsewhere, with its own error.
    if reachable >= needed || remaining.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} managers would be left, and {reachable} of them are reachable, fewer than the {needed} \
         that a majority needs: the cluster could no longer be changed",
        remaining.len()
    );
    Err(Rejection::new(RejectionCode::InUse, message)
        .with_hint("bring the other managers back or demote them first, or use --force"))
}
