//! From what the store asks for and what the members are to the next steps, in the order to try them.
//!
//! Pure. A step that cannot be taken now is refused by the machine; the next one may still be possible.

use shoal_core::{
    model::{NodeId, Role},
    refusal::{Refusal, RefusalCode},
    store::StoreView,
};
use shoal_machine::MemberProgress;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A new member, without a vote.
    Add(u64),
    Promote(u64),
    Remove(u64),
    /// The leader itself is no manager any more: another one removes it.
    HandOver,
    /// The node's manager is no member any more.
    Retire {
        node: NodeId,
        raft_id: u64,
    },
}

/// Who does not answer is removed first, so that a majority is left for the next step.
pub(super) fn steps(view: &StoreView, members: &[MemberProgress]) -> Vec<Step> {
    let (mut desired, mut retired) = (BTreeSet::new(), Vec::new());
    for node in view.nodes() {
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
    surplus.sort_by_key(|member| (member.answers, member.raft_id));
    let mut steps: Vec<Step> = surplus
        .iter()
        .filter(|member| !member.leads)
        .map(|member| Step::Remove(member.raft_id))
        .collect();
    let is_member = |raft_id: u64| members.iter().any(|member| member.raft_id == raft_id);
    for (node, raft_id) in retired {
        if !is_member(raft_id) {
            steps.push(Step::Retire { node, raft_id });
        }
    }
    let learners = members
        .iter()
        .filter(|member| !member.votes && desired.contains(&member.raft_id));
    steps.extend(learners.map(|member| Step::Promote(member.raft_id)));
    steps.extend(
        desired
            .iter()
            .copied()
            .filter(|id| !is_member(*id))
            .map(Step::Add),
    );
    if surplus.iter().any(|member| member.leads) {
        steps.push(Step::HandOver);
    }
    steps
}

/// Refuses to take a manager's vote if the other voters that answer now are no majority of those that are left.
pub(crate) fn refuse_lost_majority(members: &[MemberProgress], raft_id: u64) -> Result<(), Refusal> {
    if !members
        .iter()
        .any(|member| member.raft_id == raft_id && member.votes)
    {
        return Ok(());
    }
    let left = members
        .iter()
        .filter(|member| member.votes && member.raft_id != raft_id);
    let left: Vec<_> = left.collect();
    let answering = left.iter().filter(|member| member.answers).count();
    let needed = left.len() / 2 + 1;
    // The last one is refused for that.
    if answering >= needed || left.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} managers would be left, and {answering} of them answer now, fewer than the {needed} that a majority takes: \
         the cluster could not be changed any more",
        left.len()
    );
    Err(Refusal::new(RefusalCode::InUse, message)
        .with_hint("bring the other managers back or demote them first, or use --force"))
}
