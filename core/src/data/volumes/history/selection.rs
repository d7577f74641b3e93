//! Selects the backups that a restore or a recovery installs.

use super::{BackupInstant, History, Relation, epoch, instant};
use crate::{
    model::{Backup, WallTime},
    request::rejection::{Rejection, RejectionCode},
};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of histories that an error lists.
const MAX_LISTED: usize = 8;

/// The backups of one repository.
#[derive(Clone, Debug)]
pub struct Candidates {
    /// Names the repository in messages.
    pub subject: String,
    /// Empty on a machine that is in no cluster.
    pub history: History,
    pub backups: Vec<Backup>,
    /// Whether the user added the store only to restore from it, and so has asked for another cluster's backups.
    pub is_read_only: bool,
}

/// The user's conditions for a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupQuery<'a> {
    /// A prefix of a backup's id, in any history. It selects that backup's instant.
    pub id: &'a str,
    /// Ignores the backups after this time.
    pub at: Option<WallTime>,
    /// Whether the backups of several volumes may have different instants.
    pub mix_instants: bool,
    /// A recovery repeats a restore that no backup has followed, and never leaves the history.
    pub is_recovery: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// One for each repository, in their order.
    pub backups: Vec<Backup>,
    pub warnings: Vec<String>,
}

/// Selects the newest backups that the repositories have from one instant.
pub fn select(repositories: &[Candidates], query: BackupQuery<'_>) -> Result<Selection, Rejection> {
    if !query.id.is_empty() {
        return select_by_id(repositories, query.id);
    }
    let mut warnings = Vec::new();
    let lines = repositories.iter().map(|it| it.line(query, &mut warnings));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    let newest: Vec<&Backup> = lines.iter().filter_map(|line| line.first().copied()).collect();
    let subjects = Vec::from_iter(repositories.iter().map(|it| it.subject.as_str())).join(" and ");
    let chosen = match common_instant(&lines) {
        _ if query.mix_instants => newest.clone(),
        Some(common) => common,
        // Older releases gave volumes with different schedules no common instant.
        None if newest.iter().all(|it| it.lineage.is_none()) => {
            warnings.push(format!("the backups of {subjects} are from different instants"));
            newest.clone()
        }
        None => {
            let message = format!("{subjects} have no backups from the same instant");
            return Err(Rejection::new(RejectionCode::Conflict, message)
                .with_hint("--mix-instants gives each volume its own newest backup"));
        }
    };
    let skipped = repositories
        .iter()
        .zip(newest)
        .filter(|(_, it)| !chosen.contains(it));
    warnings.extend(skipped.map(|(repository, newest)| {
        format!(
            "{} has the newer backup {}, whose instant the other volumes lack; --mix-instants restores it",
            repository.subject,
            describe(newest)
        )
    }));
    let backups = chosen.into_iter().cloned().collect();
    Ok(Selection { backups, warnings })
}

/// Returns the only backup whose id starts with `id`. It may be damaged.
pub fn find<'a>(
    subject: &str,
    backups: impl IntoIterator<Item = &'a Backup>,
    id: &str,
) -> Result<&'a Backup, Rejection> {
    let mut matches = backups.into_iter().filter(|backup| backup.id.starts_with(id));
    match (matches.next(), matches.next()) {
        (Some(backup), None) => Ok(backup),
        (Some(_), Some(_)) => Err(not_found(format!(
            "{subject} has several backups whose id starts with {id:?}"
        ))),
        (None, _) => Err(not_found(format!("{subject} has no backup {id:?}"))),
    }
}

impl Candidates {
    /// Returns whether a recovery has a backup to restore.
    pub fn is_recoverable(&self, at: Option<WallTime>) -> bool {
        let members = self.history.members(&self.backups);
        members
            .into_iter()
            .chain(self.restored())
            .any(|it| at.is_none_or(|at| it.time <= at))
    }

    fn restored(&self) -> Option<&Backup> {
        let point = self.history.restore_point(&self.backups)?;
        self.backups
            .iter()
            .find(|it| it.id == point.backup && it.damage.is_empty())
    }

    /// Returns the backup that the query selects from this repository alone, followed by its predecessors.
    fn line(&self, query: BackupQuery<'_>, warnings: &mut Vec<String>) -> Result<Vec<&Backup>, Rejection> {
        let subject = &self.subject;
        let backups = self.backups.as_slice();
        let mut members = self.history.members(backups);
        let point = self.history.restore_point(backups);
        let has_taken_over =
            |newest: &Backup| point.map_or(epoch(newest), |it| it.epoch) == self.history.epoch();
        let recorded = self.history.status.last.as_ref();
        let is_own_damaged = backups
            .iter()
            .any(|it| !it.damage.is_empty() && recorded.is_some_and(|last| last.id == it.id));
        match members.last() {
            None if !query.is_recovery && !is_own_damaged => {
                members = self.only_history(query.at, warnings)?;
            }
            Some(newest) if !has_taken_over(newest) && is_contested(newest, members.iter().copied()) => {
                return Err(self.ambiguity(query.at));
            }
            _ => {
                let rival = self.history.rival_warning(subject, backups);
                warnings.extend(rival.or_else(|| self.earlier_history(query)));
            }
        }
        warnings.extend(backups.iter().find(|it| !it.damage.is_empty()).map(|it| {
            format!(
                "backup {:.8} of {subject} is damaged and was skipped; it may be the newest",
                it.id
            )
        }));
        members.retain(|backup| query.at.is_none_or(|at| backup.time <= at));
        match self.restored() {
            _ if !query.is_recovery || point.is_none() => {}
            Some(restored)
                if query.at.is_none() || members.last().copied() == self.history.newest(backups) =>
            {
                members.truncate(members.iter().position(|it| it.id == restored.id).unwrap_or(0));
                members.extend(query.at.is_none_or(|at| restored.time <= at).then_some(restored));
            }
            Some(_) => {}
            None => warnings.push(format!(
                "no backup of {subject} has the result of its last restore"
            )),
        }
        if members.is_empty() {
            Err(self.absence(query.at))
        } else {
            Ok(predecessors(members))
        }
    }

    /// Describes the newest backup of other data that had this name, as before the volume was removed by mistake.
    fn earlier_history(&self, query: BackupQuery<'_>) -> Option<String> {
        if query.is_recovery {
            return None;
        }
        let others = self.backups.iter().filter(|backup| {
            self.history.relation(backup) == Relation::Foreign && query.at.is_none_or(|at| backup.time <= at)
        });
        let newest = others.max_by_key(|backup| instant(backup))?;
        Some(format!(
            "{} also has an earlier history of other data, which ends with {}; to restore that instead, pass --backup {:.8}",
            self.subject,
            describe(newest),
            newest.id
        ))
    }

    /// Returns the members of the repository's only history, for a caller that has none of its own. That history must
    /// precede the caller's, as after the loss of a cluster or the removal of a volume.
    fn only_history(
        &self,
        at: Option<WallTime>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<&Backup>, Rejection> {
        let readable = || self.backups.iter().filter(|it| it.damage.is_empty());
        let Some(latest) = readable().max_by_key(|it| instant(it)) else {
            return Ok(Vec::new());
        };
        let history = History::of_backup(latest);
        let origin = |backup: &Backup| {
            backup
                .lineage
                .as_ref()
                .map(|it| (it.writer.cluster.clone(), it.data.clone()))
        };
        let is_unrelated =
            |it: &Backup| history.relation(it) == Relation::Foreign && origin(it) != origin(latest);
        if readable().any(is_unrelated) || is_contested(latest, readable()) {
            return Err(self.ambiguity(at));
        }
        let subject = &self.subject;
        let host = &latest.host;
        if !self.is_read_only && self.history.is_concurrent(latest) {
            let message = format!(
                "{subject} has no backup from this cluster; another cluster that uses the store has made {}",
                describe(latest)
            );
            let hint = format!("to restore that cluster's data, pass --backup {:.8}", latest.id);
            return Err(Rejection::new(RejectionCode::Conflict, message).with_hint(hint));
        }
        if self.history.data.is_some() {
            warnings.push(format!(
                "{subject} has no backup of the present data; using those of other data, made on {host}"
            ));
        }
        if let Some(original) = readable()
            .filter(|it| epoch(it) < epoch(latest))
            .max_by_key(|it| instant(it))
        {
            warnings.push(format!(
                "the newest backup of {subject} was made on {host} by a restored cluster; if that was a rehearsal, restore {} instead",
                describe(original)
            ));
        }
        Ok(history.members(&self.backups))
    }

    fn ambiguity(&self, at: Option<WallTime>) -> Rejection {
        let is_eligible = |it: &&Backup| it.damage.is_empty() && at.is_none_or(|at| it.time <= at);
        let mut eligible: Vec<_> = self.backups.iter().filter(is_eligible).collect();
        if eligible.is_empty() {
            return self.absence(at);
        }
        eligible.sort_by_key(|it| instant(it));
        let mut seen = BTreeSet::new();
        let ends = eligible
            .into_iter()
            .rev()
            .filter(|it| seen.insert(it.lineage.as_ref().map(|it| (&it.writer, &it.data))));
        let message = format!(
            "{} has backups of several histories, which end with {}; restore one with --backup",
            self.subject,
            Vec::from_iter(ends.take(MAX_LISTED).map(describe)).join(", ")
        );
        Rejection::new(RejectionCode::Conflict, message)
    }

    fn absence(&self, at: Option<WallTime>) -> Rejection {
        let detail = match at {
            _ if self.backups.is_empty() => "",
            Some(_) => " from that time or earlier",
            None => " that is intact and belongs to its history",
        };
        not_found(format!("{} has no backup{detail}", self.subject))
    }
}

fn select_by_id(repositories: &[Candidates], id: &str) -> Result<Selection, Rejection> {
    let subject = repositories.first().map_or("", |it| it.subject.as_str());
    let named = find(subject, repositories.iter().flat_map(|it| &it.backups), id)?;
    if !named.damage.is_empty() {
        return Err(not_found(format!(
            "backup {:.8} is damaged: {}",
            named.id, named.damage
        )));
    }
    let backups = repositories.iter().map(|repository| {
        let matches = repository
            .backups
            .iter()
            .filter(|it| instant(it) == instant(named));
        matches
            .max_by_key(|it| it.id == named.id)
            .cloned()
            .ok_or_else(|| {
                not_found(format!(
                    "{} has no backup from the instant of {:.8}",
                    repository.subject, named.id
                ))
            })
    });
    Ok(Selection {
        backups: backups.collect::<Result<_, _>>()?,
        warnings: Vec::new(),
    })
}

/// Returns whether an earlier incarnation made backups after the writer of `newest` took over. One of the two was
/// then a rehearsal or an outdated survivor, and only the user knows which.
fn is_contested<'a>(newest: &Backup, mut others: impl Iterator<Item = &'a Backup>) -> bool {
    let inherited = newest.lineage.as_ref().map_or(0, |it| it.inherited);
    others.any(|it| epoch(it) < epoch(newest) && it.generation > inherited)
}

/// Returns the members from newest to oldest, without those whose changes a restore has discarded.
fn predecessors(mut members: Vec<&Backup>) -> Vec<&Backup> {
    let mut line = Vec::new();
    while let Some(backup) = members.pop() {
        line.push(backup);
        if let Some(lineage) = &backup.lineage
            && let Some(index) = members.iter().rposition(|it| it.id == lineage.predecessor)
        {
            members.truncate(index + 1);
        }
    }
    line
}

/// Returns the backups of the first instant that every line has.
fn common_instant<'a>(lines: &[Vec<&'a Backup>]) -> Option<Vec<&'a Backup>> {
    let index = |line: &Vec<&'a Backup>| line.iter().rev().map(|it| (instant(it), *it)).collect();
    let indexes: Vec<BTreeMap<BackupInstant, &Backup>> = lines.iter().map(index).collect();
    let of_all = |backup: &&Backup| {
        indexes
            .iter()
            .map(|it| it.get(&instant(backup)).copied())
            .collect()
    };
    lines.first()?.iter().find_map(of_all)
}

fn describe(backup: &Backup) -> String {
    let time = Timestamp::from_nanosecond(backup.time.0.into()).unwrap_or_default();
    format!("{:.8} (made on {} at {time:.0})", backup.id, backup.host)
}

fn not_found(message: String) -> Rejection {
    Rejection::new(RejectionCode::NotFound, message).with_hint(
        "`shoal backup ls` lists the backups, and `shoal volume restore --from` uses another store",
    )
}
