//! Decides which backups of a repository belong together, for volumes and for the cluster's own state.
//!
//! A history is the backups of one data identity by one cluster and by the clusters that it was restored from. It is
//! ordered by incarnation and generation, so wrong clocks cannot reorder it. A restored cluster reads the backups
//! that it inherited but never expires them, because it cannot know whether the original still runs.

mod retention;
mod selection;
#[cfg(test)]
mod tests;

pub use selection::{BackupQuery, Candidates, Selection, find, select};

use super::{has, holds, identity};
use crate::{
    model::{Backup, BackupStatus, Cluster, DataId, Incarnation, Lineage, NodeId, RestorePoint, WallTime},
    store::StoreView,
};
use std::collections::BTreeMap;

/// Identifies the backups of one volume replica, or of the cluster's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The clusters that wrote it, oldest first. The last one continues it.
    writers: Vec<Incarnation>,
    data: Option<DataId>,
    /// Whether it includes the backups that were made before the data had an identity.
    adopted: bool,
    status: BackupStatus,
    /// When the cluster was created. An earlier backup without a lineage is another cluster's.
    created_at: WallTime,
    /// The instants of the newest backups of the node's other volumes, by name. A joint restore needs them.
    shared: BTreeMap<String, BackupInstant>,
}

/// How a backup relates to a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Own,
    /// It can be restored by default, but it does not expire.
    Inherited,
    /// It holds other data, or another cluster made it.
    Foreign,
    Damaged,
}

/// Equal for exactly those backups that one job has made.
type BackupInstant = (u64, WallTime);

impl History {
    /// Returns the history of the cluster's own state.
    pub fn of_cluster(view: &StoreView) -> Self {
        view.cluster().map_or_else(Self::default, |cluster| Self {
            writers: incarnations(cluster),
            status: cluster.status.backup.clone(),
            created_at: cluster.meta.created_at,
            ..Self::default()
        })
    }

    /// Returns the history of a replica whose repository has `backups`. `node` is needed only if the cluster has no
    /// record of the replica.
    pub fn of_volume(
        view: &StoreView,
        (name, replica): (&str, u32),
        node: Option<&NodeId>,
        backups: &[Backup],
    ) -> Self {
        let volume = view.cluster_volume(name);
        let record = volume.and_then(|volume| volume.replicas.get(&replica));
        let is_unrecorded = |id: &NodeId| volume.is_none_or(|volume| volume.replica_on(id).is_none());
        let holder = || {
            Some(
                &view
                    .nodes()
                    .find(|it| has(view, it, name) && is_unrecorded(&it.id))?
                    .id,
            )
        };
        let node = record.map(|record| &record.node).or(node).or_else(holder);
        let reported = || identity::of(view.node(node?)?, name).cloned();
        let status = record.map(|record| record.backup.clone()).unwrap_or_default();
        let recorded = record.and_then(|record| record.data.clone());
        let others = view.cluster_volumes().filter(|other| other.name != name);
        let shared = others.filter_map(|other| {
            let last = other.replica_on(node?)?.1.backup.last.as_ref()?;
            Some((other.name.clone(), instant(last)))
        });
        let mut history = Self {
            adopted: status.adopted || (recorded.is_none() && status.last.is_some()),
            data: recorded.or_else(reported),
            status,
            shared: shared.collect(),
            ..Self::of_cluster(view)
        };
        if history.data.is_none() && node.is_some_and(|node| holds::is_lost(view, node)) {
            history.learn_identity(backups);
        }
        let members = history.members(backups);
        history.adopted |= members
            .iter()
            .any(|it| it.lineage.as_ref().is_some_and(|it| it.adopted));
        history
    }

    /// Returns the history of the backups that have no lineage.
    fn without_lineage() -> Self {
        Self {
            adopted: true,
            ..Self::default()
        }
    }

    pub fn relation(&self, backup: &Backup) -> Relation {
        if !backup.damage.is_empty() {
            return Relation::Damaged;
        }
        let (is_member, is_own) = match &backup.lineage {
            Some(it) => (
                self.writers.contains(&it.writer)
                    && (it.data == self.data || (it.data.is_none() && self.adopted)),
                self.writers.last() == Some(&it.writer),
            ),
            None => (
                self.adopted,
                self.epoch() == 0 && !predates(backup, self.created_at),
            ),
        };
        match (is_member, is_own) {
            (true, true) => Relation::Own,
            (true, false) => Relation::Inherited,
            (false, _) => Relation::Foreign,
        }
    }

    pub fn newest<'a>(&self, backups: &'a [Backup]) -> Option<&'a Backup> {
        self.members(backups).pop()
    }

    /// Returns the restore that the data stems from, unless a backup has followed it.
    pub fn restore_point(&self, backups: &[Backup]) -> Option<&RestorePoint> {
        let point = self.status.restored.as_ref()?;
        let newest = self.newest(backups);
        let is_latest = newest.is_none_or(|it| (epoch(it), it.generation) <= (point.epoch, point.supersedes));
        is_latest.then_some(point)
    }

    /// Returns the generation of the next backup. It is `now` if possible, as in older releases.
    pub fn next_generation(&self, backups: &[Backup], now: WallTime) -> u64 {
        let recorded = self.status.last.as_ref().map_or(0, |last| last.generation);
        let restored = self.status.restored.as_ref().map_or(0, |point| point.supersedes);
        let highest = highest_generation(backups).max(recorded).max(restored);
        highest.saturating_add(1).max(u64::try_from(now.0).unwrap_or(0))
    }

    /// Returns the lineage of the next backup.
    pub fn next_lineage(
        &self,
        name: &str,
        backups: &[Backup],
        requested_at: Option<WallTime>,
    ) -> Option<Lineage> {
        let (writer, ancestors) = self.writers.split_last()?;
        let newest = self.newest(backups);
        let point = self.restore_point(backups);
        let own = newest
            .and_then(|it| it.lineage.as_ref())
            .filter(|it| it.writer == *writer);
        let taken_over = point
            .filter(|point| point.epoch == writer.epoch)
            .map(|point| point.supersedes);
        let restored = point.map(|point| &point.backup).filter(|id| !id.is_empty());
        Some(Lineage {
            writer: writer.clone(),
            ancestors: ancestors.to_vec(),
            name: name.to_owned(),
            data: self.data.clone(),
            predecessor: restored.or(newest.map(|it| &it.id)).cloned().unwrap_or_default(),
            inherited: own
                .map(|it| it.inherited)
                .or(taken_over)
                .unwrap_or_else(|| highest_generation(backups)),
            adopted: self.adopted,
            requested_at,
        })
    }

    /// Returns whether the next backup would begin this history beside backups that the cluster has no record of.
    /// A schedule must not do that, because the user may have yet to restore them.
    pub fn would_supersede(&self, backups: &[Backup]) -> bool {
        // A backup of an older release has no lineage, and a change of leader may have left it unrecorded.
        let is_earlier = |it: &Backup| it.lineage.is_some() || predates(it, self.status.checked_at);
        self.status.store.is_empty() && self.newest(backups).is_none() && backups.iter().any(is_earlier)
    }

    /// Returns a warning if another history has a backup that was made after the newest of this one.
    pub fn rival_warning(&self, subject: &str, backups: &[Backup]) -> Option<String> {
        let newest = self.newest(backups)?;
        let rival = backups.iter().max_by_key(|it| instant(it))?;
        (instant(rival) > instant(newest)).then(|| {
            format!(
                "the store has a later backup of {subject} from another cluster or from other data: {:.8}, made on {}",
                rival.id, rival.host
            )
        })
    }

    /// Returns whether another cluster made the backup while this one existed.
    fn is_concurrent(&self, backup: &Backup) -> bool {
        let is_other =
            |lineage: &Lineage| !self.writers.is_empty() && !self.writers.contains(&lineage.writer);
        backup.lineage.as_deref().is_some_and(is_other) && !predates(backup, self.created_at)
    }

    /// Returns the history that ends with a backup.
    fn of_backup(backup: &Backup) -> Self {
        backup
            .lineage
            .as_ref()
            .map_or_else(Self::without_lineage, |it| Self {
                writers: it.ancestors.iter().chain([&it.writer]).cloned().collect(),
                data: it.data.clone(),
                adopted: it.adopted,
                ..Self::default()
            })
    }

    /// Takes the identity from the backups. A cluster may have been restored to a time before the data had one.
    fn learn_identity(&mut self, backups: &[Backup]) {
        let lineages = backups
            .iter()
            .filter_map(|it| Some((position(it), it.lineage.as_ref()?)));
        let ours = lineages.filter(|(_, it)| self.writers.contains(&it.writer));
        let newest = ours.max_by_key(|(position, _)| *position);
        (self.data, self.adopted) = newest.map_or((None, true), |(_, it)| (it.data.clone(), it.adopted));
    }

    /// Returns the history's backups, oldest first.
    fn members<'a>(&self, backups: &'a [Backup]) -> Vec<&'a Backup> {
        let is_member = |it: &&Backup| matches!(self.relation(it), Relation::Own | Relation::Inherited);
        let mut members: Vec<_> = backups.iter().filter(is_member).collect();
        members.sort_by_key(|it| position(it));
        members
    }

    /// Returns the epoch of the incarnation that continues the history.
    pub(crate) fn epoch(&self) -> u64 {
        self.writers.last().map_or(0, |writer| writer.epoch)
    }
}

/// Returns the clusters that this one was restored from, oldest first, and then itself.
pub fn incarnations(cluster: &Cluster) -> Vec<Incarnation> {
    match cluster.status.incarnations.as_slice() {
        [] => vec![Incarnation {
            cluster: cluster.id.clone(),
            epoch: 0,
        }],
        recorded => recorded.to_vec(),
    }
}

pub fn highest_generation(backups: &[Backup]) -> u64 {
    backups.iter().map(|backup| backup.generation).max().unwrap_or(0)
}

fn epoch(backup: &Backup) -> u64 {
    backup.lineage.as_ref().map_or(0, |it| it.writer.epoch)
}

fn instant(backup: &Backup) -> BackupInstant {
    (backup.generation, backup.time)
}

/// Returns a backup's place in its history. Times decide only among the cluster backups of older releases.
fn position(backup: &Backup) -> (u64, BackupInstant) {
    (epoch(backup), instant(backup))
}

/// Returns whether a backup without a lineage was started before `time`. Its generation is the leader's wall time.
fn predates(backup: &Backup, time: WallTime) -> bool {
    i128::from(backup.generation) < i128::from(time.0)
}
