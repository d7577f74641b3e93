//! Reports the named volumes on this node's disk in its description, so that the managers schedule tasks next
//! to their data.
//!
//! The list is read after each change, and periodically, because a disk can come and go. The node's volume plugins are
//! reported too.

use crate::data::host_paths::is_local_dir;
use crate::data::ledger::DataLedger;
use crate::local::is_anonymous;
use crate::tasks::disk::StoredState;
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{Volume, VolumeError};
use shoal_core::error_chain;
use shoal_core::model::{
    DataId, DataName, DataRecord, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS, MAX_NODE_VOLUMES, NodeDescription,
    TaskState, VolumeDriver,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// The interval at which expired volumes are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The interval at which recorded data is looked for. Mounts and backups do not rely on it.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of the node's description that concern its data.
#[derive(Debug)]
pub(crate) struct DiskReport {
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) data: BTreeMap<String, DataRecord>,
    pub(crate) released: BTreeSet<DataId>,
}

/// Returns the first `MAX_NODE_VOLUMES` local named volumes by name, including missing ones, and the data folders.
pub(crate) async fn on_disk(runtime: &Runtime) -> Result<DiskReport, VolumeError> {
    let listed = runtime.volumes().list().await?;
    let survey = DataLedger::new(runtime).survey(&listed).await;
    let (records, released) = survey.unwrap_or_else(|error| {
        // The managers keep their records, as missing.
        tracing::warn!(error = error_chain(&error), "cannot read the identities of data");
        Default::default()
    });
    let names = tokio::task::spawn_blocking(move || local_named(listed)).await;
    let mut names = names.or(Err(VolumeError::Stopped))?;
    let (mut folders, mut recorded): (Vec<_>, Vec<_>) = records
        .into_iter()
        .partition(|(name, _)| DataName::parse(name).is_folder());
    names.extend(recorded.iter().map(|(name, _)| name.clone()));
    let volumes: BTreeSet<_> = names.into_iter().take(MAX_NODE_VOLUMES).collect();
    recorded.retain(|(name, _)| volumes.contains(name));
    folders.retain(|(path, _)| path.len() <= MAX_HOST_PATH_BYTES);
    folders.sort_by_key(|(_, record)| record.missing);
    let data = folders.into_iter().take(MAX_HOST_PATHS).chain(recorded).collect();
    Ok(DiskReport {
        volumes,
        data,
        released,
    })
}

/// Records the data of the running tasks, which an earlier release may have started.
pub(crate) fn record_running(runtime: &Runtime, stored: &StoredState) -> impl Future<Output = ()> + use<> {
    let running = stored
        .reports
        .iter()
        .filter(|(_, report)| report.state == TaskState::Running);
    let tasks = running.filter_map(|(id, _)| stored.set.tasks.get(id));
    let tasks: Vec<_> = tasks
        .filter(|task| !task.spec.container.mounts.is_empty())
        .cloned()
        .collect();
    let ledger = DataLedger::new(runtime);
    async move {
        for task in &tasks {
            if let Err(error) = ledger.record_mounts(task).await {
                tracing::warn!(%error, "a running task has data without an identity");
            }
        }
    }
}

/// Selects the volumes that pin tasks to this node. Anonymous volumes do not, because they are removed with
/// their task.
fn local_named(volumes: Vec<Volume>) -> BTreeSet<String> {
    let local = volumes
        .into_iter()
        .filter(|volume| is_node_local(volume) && !is_anonymous(volume));
    local.map(|volume| volume.name).take(MAX_NODE_VOLUMES).collect()
}

/// Returns whether the volume's files are on this node only. Blocks while a file server does not respond.
fn is_node_local(volume: &Volume) -> bool {
    let bound_dir = VolumeDriver::bound_dir(&volume.options);
    !volume.is_plugin()
        && (volume.options.is_empty() || bound_dir.is_some_and(|dir| is_local_dir(Path::new(dir))))
}

/// Keeps the volume names in the node description up to date. A new volume is reported immediately, because
/// the scheduler cannot pin its task to this node before then.
pub(crate) async fn watch_volumes(runtime: Runtime, description: watch::Sender<NodeDescription>) {
    let mut changes = runtime.volumes().changes();
    loop {
        changes.mark_unchanged();
        match on_disk(&runtime).await {
            Ok(found) => {
                description.send_if_modified(|it| {
                    let differs = (&it.volumes, &it.data, &it.released_data)
                        != (&found.volumes, &found.data, &found.released);
                    (it.volumes, it.data, it.released_data) = (found.volumes, found.data, found.released);
                    differs
                });
            }
            Err(error) => tracing::warn!(
                error = error_chain(&error),
                "cannot list volumes for the node's description"
            ),
        }
        if let Ok(Err(_closed)) = tokio::time::timeout(SURVEY_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Removes the copies that moves have left behind, once they have expired and are unused. Runs until it is dropped.
pub(crate) async fn remove_expired(runtime: Runtime) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        for name in runtime
            .volumes()
            .expired(SystemTime::now())
            .await
            .unwrap_or_default()
        {
            let users = runtime.data_users(&[name.clone()].into(), &[]).await;
            if users.is_ok_and(|users| users.is_empty())
                && let Err(error) = DataLedger::new(&runtime).remove_volume(&name, &[], false).await
            {
                tracing::warn!(
                    volume = name,
                    error = error_chain(&error),
                    "cannot remove the old copy of a moved volume"
                );
            }
        }
    }
}

/// Keeps the volume plugins in the node description up to date.
pub(crate) async fn watch_plugins(runtime: Runtime, description: watch::Sender<NodeDescription>) {
    let mut available = runtime.volumes().plugins().available();
    loop {
        let names = available.borrow_and_update().clone();
        description.send_if_modified(|description| {
            std::mem::replace(&mut description.volume_drivers, names) != description.volume_drivers
        });
        if available.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_local_named_volumes() {
        let volume = |name: &str, option: &str| Volume {
            name: name.to_owned(),
            driver: "local".to_owned(),
            mountpoint: "/volumes".into(),
            labels: Default::default(),
            options: (!option.is_empty())
                .then(|| ("type".to_owned(), option.to_owned()))
                .into_iter()
                .collect(),
            created_at: String::new(),
            scope: "local".to_owned(),
        };
        let mut unnamed = volume("0123", "");
        let label = "com.docker.volume.anonymous".to_owned();
        unnamed.labels.insert(label, String::new());
        let mut remote = volume("remote", "");
        remote.driver = "rclone".to_owned();
        let all = vec![unnamed, remote, volume("data", ""), volume("share", "nfs")];
        assert_eq!(local_named(all), ["data".to_owned()].into());
        let dir = tempfile::tempdir().unwrap();
        let bound = |name: &str, dir: &Path| {
            let options = [
                ("type", "none"),
                ("o", "rw,bind"),
                ("device", dir.to_str().unwrap()),
            ];
            Volume {
                options: options.map(|(key, value)| (key.into(), value.into())).into(),
                ..volume(name, "")
            }
        };
        let binds = vec![
            bound("here", dir.path()),
            bound("absent", &dir.path().join("absent")),
        ];
        assert_eq!(local_named(binds), ["here".to_owned()].into());
        let many = (0..2 * MAX_NODE_VOLUMES).map(|n| volume(&format!("v{n:05}"), ""));
        let reported = local_named(many.collect());
        assert_eq!(
            (reported.len(), reported.first().unwrap().as_str()),
            (MAX_NODE_VOLUMES, "v00000")
        );
    }
}
