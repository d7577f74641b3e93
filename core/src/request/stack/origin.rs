//! Decides whether a command comes from the project that has a stack's name.

use crate::{
    data::volumes::remote,
    model::{MAX_ORIGIN_ITEMS, ProjectOrigin},
    request::{
        memory,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
    review::{Finding, FindingCode},
    store::StoreView,
};

/// Maximum length of a folder, and of any other text in an origin.
const MAX_FOLDER_BYTES: usize = 4096;
const MAX_ITEM_BYTES: usize = 255;

/// The project from which a request comes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectClaim {
    pub origin: ProjectOrigin,
    /// Whether the user has named the stack, which then may belong to any project.
    pub is_named: bool,
}

/// Returns the origin that the stack has after a deploy, and reports if the deploy takes the stack from another project.
pub(super) fn after_deploy(
    tx: &mut Transaction<'_>,
    stack: &str,
    claim: Option<&ProjectClaim>,
) -> PlanResult<Option<ProjectOrigin>> {
    let view = tx.base();
    let known = match view.stack_by_name(stack) {
        Some(stack) => stack.origin.as_ref(),
        None => memory::of(view, stack).and_then(|memory| memory.origin.as_ref()),
    };
    let Some(claim) = claim else {
        return Ok(known.cloned());
    };
    let earlier = if check(tx, stack, claim)? { known } else { None };
    Ok(Some(
        claim.origin.merged(earlier.unwrap_or(&ProjectOrigin::default())),
    ))
}

/// Returns whether the stack's name is free or belongs to the claiming project. Otherwise the request causes a loss.
pub(super) fn check(tx: &mut Transaction<'_>, stack: &str, claim: &ProjectClaim) -> PlanResult<bool> {
    let Some(finding) = review_claim(tx.base(), stack, &claim.origin)? else {
        return Ok(true);
    };
    if !claim.is_named {
        tx.findings.push(finding);
    }
    Ok(false)
}

/// Returns a loss if the stack's name belongs to another project.
pub fn review_claim(
    view: &StoreView,
    stack: &str,
    origin: &ProjectOrigin,
) -> Result<Option<Finding>, Rejection> {
    check_limits(origin)?;
    Ok(describe_other_owner(view, stack, origin).map(|owner| {
        let message = format!(
            "the stack {stack} and its volumes belong to {owner}; to keep the two apart, give this project another `name`"
        );
        FindingCode::OtherProject.about(stack, message)
    }))
}

fn describe_other_owner(view: &StoreView, name: &str, own: &ProjectOrigin) -> Option<String> {
    let (known, is_in_use) = match view.stack_by_name(name) {
        Some(stack) => (memory::origin_of(stack), true),
        None => {
            let memory = memory::of(view, name)?;
            let has_volumes = memory.volumes.iter().any(|volume| remote::exists(view, volume));
            (memory.origin.clone()?, has_volumes)
        }
    };
    let folder = &known.folder;
    if own.is_local {
        return (known.is_local && is_in_use && *folder != own.folder)
            .then(|| format!("the project in {folder}"));
    }
    let last = if folder.is_empty() {
        String::new()
    } else {
        format!(", last deployed from {folder}")
    };
    if own.is_other_repository(&known) {
        return Some(format!("a project from another Git repository{last}"));
    }
    // The folder of the last deploy may rename all its services.
    let is_stranger =
        *folder != own.folder && !known.services.is_empty() && own.services.is_disjoint(&known.services);
    is_stranger.then(|| format!("a project that has no service in common with this one{last}"))
}

fn check_limits(origin: &ProjectOrigin) -> PlanResult<()> {
    let ProjectOrigin {
        folder,
        is_local: _,
        roots,
        commits,
        remotes,
        services,
    } = origin;
    let mut items = roots.iter().chain(commits).chain(remotes).chain(services);
    let has_long_text = folder.len() > MAX_FOLDER_BYTES || items.any(|item| item.len() > MAX_ITEM_BYTES);
    if has_long_text || roots.len().max(commits.len()).max(remotes.len()) > MAX_ORIGIN_ITEMS {
        let message = format!(
            "expected a folder of at most {MAX_FOLDER_BYTES} bytes, names of at most {MAX_ITEM_BYTES} bytes, and at most \
             {MAX_ORIGIN_ITEMS} commits and remotes"
        );
        return Err(Rejection::new(RejectionCode::TooLarge, message).with_field("origin"));
    }
    Ok(())
}
