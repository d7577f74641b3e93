//! Tests of histories: several writers share a repository, and their clocks may be wrong.

use super::*;
use crate::{
    model::{ClusterId, IdGen, Retention},
    request::rejection::RejectionCode,
};
use proptest::prelude::*;
use std::collections::BTreeSet;

const RECOVERY: BackupQuery<'_> = BackupQuery {
    id: "",
    at: None,
    mix_instants: false,
    is_recovery: true,
};
const RESTORE: BackupQuery<'_> = BackupQuery {
    is_recovery: false,
    ..RECOVERY
};
const WEEK: i64 = 7 * 24;

/// Returns a time in hours since Monday, 2024-01-01.
fn hour(number: i64) -> WallTime {
    WallTime((1_704_067_200 + number * 3600) * 1_000_000_000)
}

fn last(count: u32) -> Retention {
    Retention {
        last: count,
        ..Retention::default()
    }
}

fn history(cluster: u64, data: u64) -> History {
    let cluster = ClusterId::mint(&mut IdGen::from_number(cluster));
    History {
        writers: vec![Incarnation { cluster, epoch: 0 }],
        data: Some(DataId::mint(&mut IdGen::from_number(data))),
        ..History::default()
    }
}

fn restored_cluster(original: &History, epoch: u64) -> History {
    let mut history = original.clone();
    history.writers.push(Incarnation {
        epoch,
        ..original.writers[0].clone()
    });
    history
}

fn restore(history: &mut History, backups: &[Backup], id: &str) {
    history.status.restored = Some(RestorePoint {
        store: "far".to_owned(),
        backup: id.to_owned(),
        epoch: history.epoch(),
        supersedes: highest_generation(backups),
    });
}

fn back_up<'a>(history: &mut History, backups: &'a mut Vec<Backup>, id: &str, at: i64) -> &'a mut Backup {
    let backup = Backup {
        id: id.to_owned(),
        time: hour(at),
        generation: history.next_generation(backups, hour(at)),
        lineage: history.next_lineage("db", backups, None).map(Box::new),
        ..Backup::default()
    };
    history.status.record_success("far", backup.clone(), hour(at));
    backups.push(backup);
    backups.last_mut().unwrap()
}

/// Returns a volume with backups at these hours, whose ids are its name and the hour.
fn volume(name: &str, hours: &[i64]) -> (History, Vec<Backup>) {
    let mut history = history(1, 1);
    let mut backups = Vec::new();
    for at in hours {
        back_up(&mut history, &mut backups, &format!("{name}{at}"), *at);
    }
    (history, backups)
}

/// Returns the selected ids, followed by an exclamation mark for each warning.
fn pick(volumes: &[(&History, &Vec<Backup>)], query: BackupQuery<'_>) -> Result<String, RejectionCode> {
    let candidates = volumes.iter().map(|&(history, backups)| Candidates {
        subject: "db".to_owned(),
        history: history.clone(),
        backups: backups.clone(),
        is_read_only: false,
    });
    let selection = select(&Vec::from_iter(candidates), query).map_err(|rejection| rejection.code)?;
    let ids = Vec::from_iter(selection.backups.into_iter().map(|backup| backup.id));
    Ok(ids.join(" ") + &"!".repeat(selection.warnings.len()))
}

proptest! {
    #[test]
    fn retention_removes_only_unprotected_backups_of_its_own_writer(
        steps in prop::collection::vec((0..5_usize, 0..3 * WEEK, 0..6_u8), 1..60),
        counts in prop::array::uniform6(0..3_u32),
    ) {
        let [last, hourly, daily, weekly, monthly, yearly] = counts;
        let keep = Retention { last, hourly, daily, weekly, monthly, yearly };
        let [first_copy, second_copy] = [7, 8].map(|epoch| restored_cluster(&history(1, 1), epoch));
        let mut writers = [history(1, 1), history(1, 2), history(2, 1), first_copy, second_copy];
        let mut backups = Vec::new();
        let pinned = 0;
        let requested = 1;
        for (index, &(writer, now, kind)) in steps.iter().enumerate() {
            let history = &mut writers[writer];
            let backup = back_up(history, &mut backups, &index.to_string(), now);
            backup.pinned = kind == pinned;
            backup.lineage.as_mut().unwrap().requested_at = (kind == requested).then_some(hour(now));
            let step = |backup: &Backup| steps[backup.id.parse::<usize>().unwrap()];
            let is_protected = |backup: &Backup| {
                let (owner, at, kind) = step(backup);
                owner != writer || kind == pinned || (kind == requested && now - at < WEEK)
            };
            let days = |backups: &[Backup]| {
                let own = backups.iter().map(step).filter(|step| step.0 == writer);
                own.map(|step| step.1 / 24).collect::<BTreeSet<_>>().len().min(daily as usize)
            };
            let expired = history.expired(&backups, keep, hour(now));
            let scheduled = backups.iter().rev().filter(|it| step(it).0 == writer && step(it).2 != requested);
            let mut needed = backups.iter().filter(|it| is_protected(it)).chain(scheduled.take(last as usize));
            prop_assert!(needed.all(|it| !expired.contains(&it.id)));

            let days_before = days(&backups);
            backups.retain(|it| !expired.contains(&it.id));
            prop_assert_eq!(days(&backups), days_before);
            let picked = pick(&[(history, &backups)], RESTORE).unwrap();
            let is_other_history = |owner: usize| owner != writer && !(owner == 0 && writer >= 3);
            let warning = if backups.iter().any(|backup| is_other_history(step(backup).0)) { "!" } else { "" };
            prop_assert_eq!(picked, format!("{index}{warning}"));
            prop_assert!(history.expired(&backups, keep, hour(now)).is_empty());
            let unprotected = backups.iter().filter(|it| !is_protected(it)).count();
            prop_assert!(keep.keeps_all() || unprotected <= 2 * counts.iter().sum::<u32>() as usize);
        }
    }
}

#[test]
fn each_rule_keeps_the_newest_backup_of_its_periods() {
    let (history, backups) = volume("", &[-2, -1, 0, 167, 168, 743, 744, 745]);
    let kept = |edit: fn(&mut Retention)| {
        let mut keep = Retention::default();
        edit(&mut keep);
        let expired = history.expired(&backups, keep, hour(745));
        Vec::from_iter(
            backups
                .iter()
                .map(|it| it.id.clone())
                .filter(|id| !expired.contains(id)),
        )
        .join(" ")
    };
    assert_eq!(kept(|keep| keep.hourly = 2), "744 745");
    assert_eq!(kept(|keep| keep.daily = 3), "168 743 745");
    assert_eq!(kept(|keep| keep.weekly = 4), "-1 167 168 745");
    assert_eq!(kept(|keep| keep.monthly = 3), "-1 743 745");
    assert_eq!(kept(|keep| keep.yearly = 3), "-2 -1 745");
}

#[test]
fn empty_backups_do_not_displace_the_last_one_with_data() {
    let (history, mut backups) = volume("b", &[1, 2, 3, 4]);
    backups[0].size = 5;
    backups[1].size = 5;
    assert_eq!(history.expired(&backups, last(1), hour(4)), ["b1", "b3"]);
}

#[test]
fn a_disaster_recovery_gets_the_newest_backup_of_production_and_not_a_drills() {
    let (mut production, mut backups) = volume("p", &[1]);
    let [mut drill, mut rebuilt] = [5, 9].map(|epoch| restored_cluster(&production, epoch));
    restore(&mut drill, &backups, "p1");
    back_up(&mut production, &mut backups, "p2", 2);
    back_up(&mut drill, &mut backups, "d3", 3);
    assert_eq!(pick(&[(&production, &backups)], RESTORE).unwrap(), "p2!");
    assert_eq!(pick(&[(&rebuilt, &backups)], RECOVERY).unwrap(), "p2!");
    let from_drill = restored_cluster(&drill, 9);
    let no_cluster = History::default();
    assert_eq!(
        pick(&[(&from_drill, &backups)], RECOVERY),
        Err(RejectionCode::Conflict)
    );
    assert_eq!(
        pick(&[(&no_cluster, &backups)], RESTORE),
        Err(RejectionCode::Conflict)
    );

    restore(&mut rebuilt, &backups, "p2");
    back_up(&mut rebuilt, &mut backups, "r4", 4);
    assert_eq!(
        pick(&[(&restored_cluster(&rebuilt, 10), &backups)], RECOVERY).unwrap(),
        "r4"
    );
    assert_eq!(pick(&[(&no_cluster, &backups)], RESTORE).unwrap(), "r4!");
    let earlier = BackupQuery {
        at: Some(hour(3)),
        ..RESTORE
    };
    assert_eq!(pick(&[(&no_cluster, &backups)], earlier).unwrap(), "p2!");
}

#[test]
fn other_data_is_restored_only_if_it_is_named_or_the_only_choice() {
    let (_, mut backups) = volume("old", &[1]);
    let new = history(1, 2);
    assert_eq!(pick(&[(&new, &backups)], RECOVERY), Err(RejectionCode::NotFound));
    assert_eq!(pick(&[(&new, &backups)], RESTORE).unwrap(), "old1!");
    back_up(&mut history(2, 3), &mut backups, "other", 2);
    assert_eq!(pick(&[(&new, &backups)], RESTORE), Err(RejectionCode::Conflict));
    assert_eq!(
        pick(&[(&new, &backups)], BackupQuery { id: "ol", ..RESTORE }).unwrap(),
        "old1"
    );
}

#[test]
fn a_concurrent_clusters_backups_are_restored_only_on_request() {
    let (original, backups) = volume("old", &[1, 3]);
    let created_at = |at, history| History {
        created_at: hour(at),
        ..history
    };
    let successor = created_at(4, history(2, 2));
    let neighbour = created_at(2, history(2, 2));
    assert_eq!(pick(&[(&successor, &backups)], RESTORE).unwrap(), "old3!");
    assert_eq!(
        pick(&[(&neighbour, &backups)], RESTORE),
        Err(RejectionCode::Conflict)
    );
    let named = BackupQuery {
        id: "old3",
        ..RESTORE
    };
    assert_eq!(pick(&[(&neighbour, &backups)], named).unwrap(), "old3");
    let read_only = Candidates {
        subject: "db".to_owned(),
        history: neighbour,
        backups,
        is_read_only: true,
    };
    assert_eq!(select(&[read_only], RESTORE).unwrap().backups[0].id, "old3");

    let mut of_drill = Vec::new();
    back_up(&mut restored_cluster(&original, 5), &mut of_drill, "drill", 4);
    assert_eq!(
        pick(&[(&original, &of_drill)], RESTORE),
        Err(RejectionCode::Conflict)
    );
}

#[test]
fn backups_without_a_lineage_expire_only_with_the_adopted_data() {
    let (mut history, mut backups) = volume("b", &[1, 2]);
    backups[0].lineage = None;
    let expired = |history: &History, at| history.expired(&backups, last(1), hour(at));
    assert!(expired(&history, 2 * WEEK).is_empty());
    history.adopted = true;
    assert!(expired(&history, WEEK).is_empty());
    assert_eq!(expired(&history, WEEK + 1), ["b1"]);
    assert_eq!(
        restored_cluster(&history, 5).relation(&backups[0]),
        Relation::Inherited
    );
}

#[test]
fn volumes_are_restored_from_their_newest_common_instant() {
    let mut data = volume("d", &[1, 2, 3]);
    let log = volume("l", &[1, 2]);
    let other = volume("o", &[4]);
    let both = [(&data.0, &data.1), (&log.0, &log.1)];
    assert_eq!(pick(&both, RESTORE).unwrap(), "d2 l2!");
    assert_eq!(
        pick(
            &both,
            BackupQuery {
                at: Some(hour(1)),
                ..RECOVERY
            }
        )
        .unwrap(),
        "d1 l1"
    );
    assert_eq!(pick(&both, BackupQuery { id: "l1", ..RESTORE }).unwrap(), "d1 l1");
    assert_eq!(
        pick(&both, BackupQuery { id: "d3", ..RESTORE }),
        Err(RejectionCode::NotFound)
    );
    let apart = [both[0], (&other.0, &other.1)];
    assert_eq!(pick(&apart, RECOVERY), Err(RejectionCode::Conflict));
    assert_eq!(
        pick(
            &apart,
            BackupQuery {
                mix_instants: true,
                ..RECOVERY
            }
        )
        .unwrap(),
        "d3 o4"
    );
    data.0.shared.insert("log".to_owned(), instant(&log.1[1]));
    assert_eq!(data.0.expired(&data.1, last(1), hour(3)), ["d1"]);
}

#[test]
fn a_recovery_does_not_undo_a_restore() {
    let (mut data, mut backups) = volume("d", &[1, 2]);
    let log = volume("l", &[1, 2]);
    restore(&mut data, &backups, "d1");
    assert_eq!(pick(&[(&data, &backups)], RECOVERY).unwrap(), "d1");
    assert_eq!(pick(&[(&data, &backups)], RESTORE).unwrap(), "d2");
    let outdated_record = restored_cluster(&data, 5);
    back_up(&mut data, &mut backups, "d3", 3);
    assert_eq!(pick(&[(&outdated_record, &backups)], RECOVERY).unwrap(), "d3");
    assert_eq!(
        pick(&[(&data, &backups), (&log.0, &log.1)], RECOVERY).unwrap(),
        "d1 l1!!"
    );
}

#[test]
fn a_damaged_backup_is_skipped_with_a_warning_and_never_expires() {
    let (history, mut backups) = volume("b", &[1, 2]);
    backups[1] = Backup {
        id: "b2".to_owned(),
        damage: "it is empty".to_owned(),
        ..Backup::default()
    };
    assert_eq!(pick(&[(&history, &backups)], RESTORE).unwrap(), "b1!");
    assert!(pick(&[(&history, &backups)], BackupQuery { id: "b2", ..RESTORE }).is_err());
    assert!(history.expired(&backups, last(1), hour(2 * WEEK)).is_empty());
}
