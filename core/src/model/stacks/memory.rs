//! The project that a stack comes from, and the settings that outlast a stack under its name.

use crate::model::{Maintenance, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum length of each list in a [`ProjectOrigin`]. A sample is enough to recognise a project.
pub const MAX_ORIGIN_ITEMS: usize = 32;

/// The evidence by which a project is recognised. No single item does that: a shallow clone has no root commit, and a fork has
/// other remotes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectOrigin {
    /// The project's folder on the client.
    pub folder: String,
    /// Whether the client deploys to its own laptop, where the folder alone identifies the project.
    pub is_local: bool,
    /// The abbreviated first commits of the repository.
    pub roots: BTreeSet<String>,
    /// Abbreviated recent commits, newest first.
    pub commits: Vec<String>,
    /// The repository's remotes, as `owner/name`, or as `name` if they are paths.
    pub remotes: BTreeSet<String>,
    /// The services in the project's files, including those of inactive profiles.
    pub services: BTreeSet<String>,
}

/// What the cluster knows of a stack's name after the stack, or one of its jobs, was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackMemory {
    pub changed_at: WallTime,
    pub origin: Option<ProjectOrigin>,
    /// Some of the volumes that the stack's services mounted.
    pub volumes: BTreeSet<String>,
    pub maintenance: Option<Maintenance>,
    /// The full names of the removed jobs whose schedules were suspended.
    pub suspended: BTreeSet<String>,
    /// The full names of the removed jobs that ran only on demand.
    pub on_demand: BTreeSet<String>,
}

impl ProjectOrigin {
    /// Returns whether Git shows that the two are different repositories. Without comparable evidence, they are not.
    pub fn is_other_repository(&self, other: &Self) -> bool {
        let shares_commit = !self.roots.is_disjoint(&other.roots)
            || self.commits.iter().any(|commit| other.commits.contains(commit));
        if shares_commit {
            return false;
        }
        if !self.roots.is_empty() && !other.roots.is_empty() {
            // An orphan branch has another root, but the same server.
            return !self
                .remotes
                .intersection(&other.remotes)
                .any(|remote| remote.contains('/'));
        }
        let is_same = |one: &String, other: &String| {
            one.rsplit('/')
                .zip(other.rsplit('/'))
                .all(|(one, other)| one == other)
        };
        let shares_remote = self
            .remotes
            .iter()
            .any(|one| other.remotes.iter().any(|other| is_same(one, other)));
        !self.remotes.is_empty() && !other.remotes.is_empty() && !shares_remote
    }

    /// Adds the evidence of an earlier checkout of the same project, and applies the limits.
    #[must_use]
    pub fn merged(&self, earlier: &Self) -> Self {
        let join = |own: &BTreeSet<String>, other: &BTreeSet<String>| {
            let added = other.difference(own);
            own.iter().chain(added).take(MAX_ORIGIN_ITEMS).cloned().collect()
        };
        let new = self
            .commits
            .iter()
            .filter(|commit| !earlier.commits.contains(commit));
        Self {
            folder: self.folder.clone(),
            is_local: self.is_local,
            roots: join(&self.roots, &earlier.roots),
            commits: new
                .chain(&earlier.commits)
                .take(MAX_ORIGIN_ITEMS)
                .cloned()
                .collect(),
            remotes: join(&self.remotes, &earlier.remotes),
            services: join(&self.services, &BTreeSet::new()),
        }
    }
}

impl StackMemory {
    /// Returns whether it holds a decision of a user, which must not be forgotten to make room.
    pub fn has_settings(&self) -> bool {
        self.maintenance.is_some() || !self.suspended.is_empty() || !self.on_demand.is_empty()
    }
}
