//! Reports the named volumes on this node's disk in its description, so that the managers schedule tasks next
//! to their data.
//!
//! The list is read after each change, and periodically, because a disk can come and go. The node's volume plugins are
//! reported too.

use super::{
    anonymous,
    last_use::LastUse,
    storage::Storage,
    trash::{Deletion, Trash},
};
use crate::data::host_paths::is_local_dir;
use crate::data::ledger::DataLedger;
use crate::local::is_anonymous;
use crate::session::needs::ClusterNeeds;
use crate::tasks::disk::StoredState;
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{Volume, VolumeError};
use shoal_core::error_chain;
use shoal_core::model::{
    DataId, DataName, DataRecord, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS, MAX_NODE_VOLUMES,
    MAX_UNLISTED_VOLUMES, NodeDescription, TaskState, VolumeDriver, VolumeSlot,
};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// The interval at which expired volumes are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The interval at which recorded data is looked for. Mounts and backups do not rely on it.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of the node's description that concern its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskReport {
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) unlisted: BTreeSet<u64>,
    pub(crate) remote: BTreeSet<String>,
    pub(crate) data: BTreeMap<String, DataRecord>,
    pub(crate) released: BTreeSet<DataId>,
    pub(crate) evicted: BTreeMap<String, String>,
}

/// Returns the node's data, including missing data. If there are too many volumes to report in full, those that the cluster
/// `needs` come first, and then those that a service has written to.
pub(crate) async fn on_disk(
    runtime: &Runtime,
    needs: Option<&mut NeededVolumes>,
) -> Result<DiskReport, VolumeError> {
    let listed = runtime.volumes().list().await?;
    let survey = DataLedger::new(runtime).survey(&listed).await;
    let (mut records, released) = survey.unwrap_or_else(|error| {
        // The managers keep their records, as missing.
        tracing::warn!(error = error_chain(&error), "cannot read the identities of data");
        Default::default()
    });
    let named = tokio::task::spawn_blocking(move || named_volumes(listed)).await;
    let (mut names, remote) = named.or(Err(VolumeError::Stopped))?;
    names.extend(
        records
            .keys()
            .filter(|name| DataName::parse(name).is_volume())
            .cloned(),
    );
    let mut names = Vec::from_iter(names);
    if names.len() > MAX_NODE_VOLUMES {
        let needed = match needs {
            Some(needs) => needs.among(&names).await,
            None => &BTreeSet::new(),
        };
        let mounted = runtime.volume_users().await.unwrap_or_default();
        names.sort_by_cached_key(|name| {
            let is_idle = records.get(name).is_none_or(|record| record.writers.is_empty());
            (!mounted.contains_key(name), !needed.contains(name), is_idle)
        });
    }
    let unlisted = names.split_off(names.len().min(MAX_NODE_VOLUMES));
    for name in &unlisted {
        records.remove(name);
    }
    let (mut folders, mut recorded): (Vec<_>, Vec<_>) = records
        .into_iter()
        .partition(|(name, _)| DataName::parse(name).is_folder());
    for (name, record) in recorded
        .iter_mut()
        .filter(|(name, _)| VolumeSlot::of_volume(name).is_some())
    {
        record.owner = LastUse::read(&runtime.volumes().directory(name)).and_then(|used| used.owner);
    }
    folders.retain(|(path, _)| path.len() <= MAX_HOST_PATH_BYTES);
    folders.sort_by_key(|(_, record)| record.missing);
    let hashes = unlisted.iter().map(|name| NodeDescription::hash_volume(name));
    Ok(DiskReport {
        volumes: names.into_iter().collect(),
        unlisted: hashes.take(MAX_UNLISTED_VOLUMES).collect(),
        remote: remote.into_iter().take(MAX_NODE_VOLUMES).collect(),
        data: folders.into_iter().take(MAX_HOST_PATHS).chain(recorded).collect(),
        released,
        evicted: Trash::new(runtime).recent_evictions().await.into_iter().collect(),
    })
}

/// The volumes that the cluster needed when it was last asked.
#[derive(Debug)]
pub(crate) struct NeededVolumes {
    cluster: ClusterNeeds,
    names: BTreeSet<String>,
    asked_at: Option<Instant>,
}

impl NeededVolumes {
    async fn among(&mut self, names: &[String]) -> &BTreeSet<String> {
        if self.asked_at.is_none_or(|time| time.elapsed() >= SURVEY_INTERVAL) {
            if let Ok(needs) = self.cluster.volumes(names.to_vec()).await {
                self.names = needs.into_iter().map(|need| need.name).collect();
            }
            self.asked_at = Some(Instant::now());
        }
        &self.names
    }
}

impl DiskReport {
    /// Puts the report into the description, and returns the previous one.
    pub(crate) fn replace_in(self, description: &mut NodeDescription) -> Self {
        Self {
            volumes: replace(&mut description.volumes, self.volumes),
            unlisted: replace(&mut description.unlisted_volumes, self.unlisted),
            remote: replace(&mut description.remote_volumes, self.remote),
            data: replace(&mut description.data, self.data),
            released: replace(&mut description.released_data, self.released),
            evicted: replace(&mut description.evicted_volumes, self.evicted),
        }
    }
}

/// Records the data of the running tasks, which an earlier release may have started.
pub(crate) fn record_running(runtime: &Runtime, stored: &StoredState) -> impl Future<Output = ()> + use<> {
    let running = stored
        .reports
        .iter()
        .filter(|(_, report)| report.state == TaskState::Running);
    let tasks = running.filter_map(|(id, report)| {
        let task = stored
            .set
            .tasks
            .get(id)
            .filter(|task| !task.spec.container.mounts.is_empty())?;
        Some((task.container(report.attempt)?, task.clone()))
    });
    let tasks = Vec::from_iter(tasks);
    let runtime = runtime.clone();
    async move {
        for (container, task) in &tasks {
            anonymous::note_running(&runtime, container, task);
            if let Err(error) = DataLedger::new(&runtime).record_mounts(task).await {
                tracing::warn!(%error, "a running task has data without an identity");
            }
        }
    }
}

/// Returns the names of the named volumes whose files are on this node only, and those of the others. Blocks while a file
/// server does not respond.
fn named_volumes(volumes: Vec<Volume>) -> (BTreeSet<String>, BTreeSet<String>) {
    let named = volumes.into_iter().filter(|volume| !is_anonymous(volume));
    let (local, remote): (Vec<_>, Vec<_>) = named.partition(is_node_local);
    let [local, remote] = [local, remote].map(|all| all.into_iter().map(|volume| volume.name).collect());
    (local, remote)
}

fn is_node_local(volume: &Volume) -> bool {
    let bound_dir = VolumeDriver::bound_dir(&volume.options);
    !volume.is_plugin()
        && (volume.options.is_empty() || bound_dir.is_some_and(|dir| is_local_dir(Path::new(dir))))
}

/// Keeps the volume names in the node description up to date. A new volume is reported immediately, because
/// the scheduler cannot pin its task to this node before then.
pub(crate) async fn watch_volumes(
    runtime: Runtime,
    storage: Storage,
    description: watch::Sender<NodeDescription>,
) {
    let mut changes = runtime.volumes().changes();
    let mut needs = NeededVolumes {
        cluster: storage.needs,
        names: BTreeSet::new(),
        asked_at: None,
    };
    loop {
        changes.mark_unchanged();
        // Read this first, so that the report has the adopted volumes.
        let has_adopted = storage.has_adopted_volumes.load(Ordering::SeqCst);
        match on_disk(&runtime, Some(&mut needs)).await {
            Ok(found) => {
                description.send_if_modified(|description| {
                    let had_adopted = replace(&mut description.has_adopted_volumes, has_adopted);
                    found.clone().replace_in(description) != found || had_adopted != has_adopted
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
                && let Err(error) = Trash::new(&runtime).delete(&name, Deletion::default()).await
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
            replace(&mut description.volume_drivers, names) != description.volume_drivers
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
    fn named_volumes_are_local_or_remote() {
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
        let (local, remote) = named_volumes(all);
        assert_eq!(Vec::from_iter(local), ["data"]);
        assert_eq!(Vec::from_iter(remote), ["remote", "share"]);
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
        assert_eq!(named_volumes(binds).0, ["here".to_owned()].into());
    }
}
