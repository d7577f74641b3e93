//! Follows snapshots to the packs that they need, and finds those that cannot be restored.

use crate::{
    backend::file_name,
    error::Result,
    repository::{Indexed, Repository},
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use rustic_core::{FileType, Id, PackedId, TreeId, repofile::SnapshotFile};
use std::collections::{HashMap, HashSet};

/// A survey ends after this many damaged snapshots, because each of them is walked in full.
const MAX_DAMAGED: usize = 10;

#[derive(Default)]
pub(crate) struct Survey {
    /// The packs that the intact snapshots need.
    pub(crate) packs: HashSet<Id>,
    /// The packs that were read and do not match their ids.
    pub(crate) corrupt: HashSet<Id>,
    /// The damaged snapshots, each with its first problem.
    damaged: Vec<(Id, String)>,
}

impl Survey {
    /// Reads the directories of the snapshots, each once. Also reads the needed packs that `must_read` selects.
    pub(crate) fn of(
        repository: &Repository,
        snapshots: &[SnapshotFile],
        must_read: impl Fn(&Id) -> bool,
    ) -> Result<Self> {
        let mut walker = Walker {
            repository,
            indexed: repository.indexed()?,
            sizes: repository.backend.files(FileType::Pack)?.into_iter().collect(),
            intact_trees: HashSet::new(),
            read_packs: HashSet::new(),
            survey: Self::default(),
        };
        for snapshot in snapshots {
            if walker.survey.damaged.len() < MAX_DAMAGED {
                walker.add(snapshot, &must_read)?;
            }
        }
        Ok(walker.survey)
    }

    /// Returns the first problem.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.damaged.first().map(|(_, problem)| problem.as_str())
    }

    /// Fails, naming the damaged backups, unless all can be restored.
    pub(crate) fn require_intact(self, repository: &Repository) -> Result<Self> {
        let Some(problem) = self.problem() else {
            return Ok(self);
        };
        let ids: Vec<_> = self.damaged.iter().map(|(id, _)| id.to_string()).collect();
        let more = if ids.len() == MAX_DAMAGED {
            " and possibly others"
        } else {
            ""
        };
        let detail = format!("{problem}; the affected backups are {}{more}", ids.join(", "));
        Err(repository
            .backend
            .unless_vanished(repository.backend.damaged(&detail)))
    }
}

struct Walker<'a> {
    repository: &'a Repository,
    indexed: Indexed,
    sizes: HashMap<Id, u32>,
    intact_trees: HashSet<TreeId>,
    read_packs: HashSet<Id>,
    survey: Survey,
}

/// The parts of a snapshot that no earlier intact snapshot has.
#[derive(Default)]
struct Walk {
    trees: HashSet<TreeId>,
    packs: HashSet<Id>,
    problem: Option<String>,
}

impl Walker<'_> {
    fn add(&mut self, snapshot: &SnapshotFile, must_read: impl Fn(&Id) -> bool) -> Result<()> {
        let mut walk = Walk::default();
        let mut pending = vec![snapshot.tree];
        while let Some(tree) = pending.pop() {
            if !self.intact_trees.contains(&tree) && walk.trees.insert(tree) {
                self.visit(tree, &mut walk, &mut pending)?;
            }
        }
        self.read(walk.packs.iter().copied().filter(must_read))?;
        let pack = walk.packs.intersection(&self.survey.corrupt).next();
        walk.problem = walk.problem.or(pack.map(|pack| describe(pack, "corrupt")));
        match walk.problem {
            Some(problem) => self.survey.damaged.push((*snapshot.id, problem)),
            None => {
                self.intact_trees.extend(walk.trees);
                self.survey.packs.extend(walk.packs);
            }
        }
        Ok(())
    }

    fn visit(&mut self, tree: TreeId, walk: &mut Walk, pending: &mut Vec<TreeId>) -> Result<()> {
        let Some(pack) = self.locate(&tree, walk) else {
            return Ok(());
        };
        let Ok(directory) = self.indexed.get_tree(&tree) else {
            self.repository.backend.check()?;
            walk.problem.get_or_insert_with(|| describe(&pack, "corrupt"));
            return self.read([pack].into_iter());
        };
        for node in directory.nodes {
            pending.extend(node.subtree);
            for blob in node.content.iter().flatten() {
                self.locate(blob, walk);
            }
        }
        Ok(())
    }

    /// Records and returns the pack of a blob. The type of the id tells a directory from a file with the same bytes.
    fn locate(&self, blob: &impl PackedId, walk: &mut Walk) -> Option<Id> {
        let Ok(entry) = self.indexed.get_index_entry(blob) else {
            walk.problem
                .get_or_insert_with(|| "data is missing from its index".to_owned());
            return None;
        };
        let pack = *entry.pack;
        let end = entry.location.offset.saturating_add(entry.location.length);
        if self.sizes.get(&pack).is_none_or(|size| *size < end) {
            walk.problem
                .get_or_insert_with(|| describe(&pack, "missing or truncated"));
            return None;
        }
        walk.packs.insert(pack);
        Some(pack)
    }

    /// Downloads the packs that have not been read yet, and records the corrupt ones.
    fn read(&mut self, packs: impl Iterator<Item = Id>) -> Result<()> {
        let unread: Vec<Id> = packs.filter(|pack| self.read_packs.insert(*pack)).collect();
        let repository = self.repository;
        let corrupt = unread
            .into_par_iter()
            .map(|pack| Ok(repository.read_pack(pack)?.is_none().then_some(pack)));
        let corrupt = corrupt.collect::<Result<Vec<_>>>()?;
        self.survey.corrupt.extend(corrupt.into_iter().flatten());
        Ok(())
    }
}

fn describe(pack: &Id, state: &str) -> String {
    format!("the file {} is {state}", file_name(FileType::Pack, pack))
}
