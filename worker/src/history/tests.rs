//! The retention of logs, and what the files report after deletions and restarts.

use super::entries::Entry;
use super::files::HistoryFiles;
use super::retention::{LogRetention, Piece, surplus};
use crate::clock;
use crate::tasks::name::container_of;
use crate::testing::assigned;
use shoal_agent_runtime::log_files;
use shoal_api::v1;
use shoal_core::model::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn piece(owner: &str, time: i64, bytes: u64) -> Piece {
    Piece {
        owner: Some(owner.into()),
        container: container_of(&assigned(1).id, 0).unwrap(),
        last_write: WallTime(time),
        bytes,
        is_whole: true,
    }
}

#[test]
fn a_chatty_or_crashing_service_evicts_only_its_own_logs() {
    let quiet = piece("quiet", 0, 20_000);
    let chatty = Vec::from_iter((1..=20).map(|time| piece("chatty", time, 100_000)));
    let all = [vec![quiet.clone()], chatty.clone()].concat();
    assert_eq!(surplus(all, 1_000_000, DAY, WallTime(30)), chatty[..11]);

    let crashing = Vec::from_iter((1..=10_000).map(|time| piece("crashing", time, 1)));
    let all = [vec![quiet], crashing.clone()].concat();
    assert_eq!(surplus(all, 1_000_000, DAY, WallTime(20_000)), crashing[..200]);
}

#[test]
fn a_log_is_found_until_it_expires_and_is_then_reported_as_deleted() {
    let state = tempfile::tempdir().unwrap();
    let files = HistoryFiles::new(state.path(), LogRetention::default());
    let task = assigned(1);
    let containers = [0, 1].map(|attempt| container_of(&task.id, attempt).unwrap());
    for container in &containers {
        let dir = state.path().join("logs").join(container.as_str());
        fs::create_dir_all(&dir).unwrap();
        fs::write(log_files::file(&dir, container.as_str(), 0), "line").unwrap();
        files.link(&task, container).unwrap();
    }
    let read = |since: Option<WallTime>, current: &[_]| {
        let request = v1::NodeHistoryRequest {
            names: Vec::new(),
            services: vec![task.service.to_string()],
            since: since.map(|time| time.0),
            logs: true,
            until: None,
        };
        let response = files.read(&request, &BTreeSet::from_iter(current.iter().cloned()));
        (
            BTreeSet::from_iter(response.logs.into_iter().map(|log| log.id)),
            response.deleted_until.is_some(),
        )
    };
    let later = |days: i64| WallTime(clock::wall().0 + days * 24 * 3_600_000_000_000);
    assert_eq!(
        read(None, &containers[1..]),
        ([containers[0].to_string()].into(), false)
    );
    assert_eq!(
        read(None, &[]),
        ([task.id.to_string(), containers[1].to_string()].into(), false)
    );

    let removed = BTreeMap::from([(containers[0].clone(), clock::wall())]);
    assert_eq!(files.prune(&removed, later(6)), []);
    assert_eq!(files.prune(&removed, later(8)), containers[..1]);
    assert_eq!(read(None, &containers[1..]), ([].into(), true));
    assert_eq!(read(Some(later(1)), &[]), ([].into(), false));
}

#[test]
fn entries_survive_a_torn_line_and_are_selected_by_time() {
    let state = tempfile::tempdir().unwrap();
    let files = HistoryFiles::new(state.path(), LogRetention::default());
    let service = assigned(1).service;
    let path = state
        .path()
        .join("services")
        .join(service.as_str())
        .join("timeline");
    for time in 1..=3 {
        files
            .append(&service, &Entry::failed_requests(WallTime(time), 1, 2))
            .unwrap();
        fs::write(&path, [fs::read(&path).unwrap(), b"\n{\"wall".to_vec()].concat()).unwrap();
    }
    let request = v1::NodeHistoryRequest {
        services: vec![service.to_string()],
        since: Some(2),
        ..v1::NodeHistoryRequest::default()
    };
    let entries = files.read(&request, &BTreeSet::new()).entries;
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.wall)), [2, 3]);
}
