//! Lists the data that the stacks' backup policies cover, judging by the specs alone.
//!
//! Unlike `backups::policies`, this needs no task, so it shows the effect of a request before any task has changed.

use super::{
    owners::{overlap, pattern},
    policy::{self, Ownership},
    raw_names,
};
use crate::{model::BackupPolicy, store::StoreView};

/// A stack's policy for a volume or folder that one of its services mounts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CoveredData<'a> {
    /// The name or path, with `*` for the part that a template generates.
    pub(crate) name: String,
    pub(crate) stack: &'a str,
    pub(crate) ownership: Ownership,
    pub(crate) policy: &'a BackupPolicy,
}

/// The policies of all stacks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Coverage<'a>(Vec<CoveredData<'a>>);

impl<'a> Coverage<'a> {
    pub(crate) fn of(view: &'a StoreView) -> Self {
        let mut covered = Vec::new();
        for stack in view.stacks() {
            let backups = &stack.spec.backups;
            if backups.default.is_none() && backups.volumes.is_empty() {
                continue;
            }
            for service in view
                .services_of_stack(&stack.id)
                .filter(|it| it.removal.is_none())
            {
                covered.extend(raw_names(&service.spec.task.container).filter_map(|raw| {
                    let policy = backups.volumes.get(raw).or(backups.default.as_ref())?;
                    let name = raw.contains("{{").then(|| pattern(raw, &service.spec.name));
                    Some(CoveredData {
                        name: name.unwrap_or_else(|| raw.clone()),
                        stack: &stack.spec.name,
                        ownership: Ownership::of(&stack.spec.name, &service.spec.task.container, raw),
                        policy,
                    })
                }));
            }
        }
        Self(covered)
    }

    pub(crate) fn all(&self) -> &[CoveredData<'a>] {
        &self.0
    }

    /// Returns the combination of the policies that may apply to a name or pattern.
    pub(crate) fn policy(&self, view: &StoreView, name: &str) -> Option<BackupPolicy> {
        let claims = self
            .matching(name)
            .into_iter()
            .map(|data| (data.ownership, data.policy));
        policy::combine(view, name, &Vec::from_iter(claims))
    }

    /// Returns the entries that may apply to a name or pattern.
    pub(crate) fn matching(&self, name: &str) -> Vec<&CoveredData<'a>> {
        self.0.iter().filter(|it| overlap(&it.name, name)).collect()
    }
}
