//! Reports the named volumes on this node's disk in its description, so that the managers schedule tasks next
//! to their data.
//!
//! The list is read at startup and whenever a volume is created or removed. The node's volume plugins are
//! reported too.

use crate::host_paths::is_local_dir;
use crate::local::is_anonymous;
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{Volume, VolumeError};
use shoal_core::error_chain;
use shoal_core::model::{MAX_NODE_VOLUMES, NodeDescription, VolumeDriver};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// The interval at which expired volumes are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the names of local named volumes: the first `MAX_NODE_VOLUMES` by name.
pub(crate) async fn on_disk(runtime: &Runtime) -> Result<BTreeSet<String>, VolumeError> {
    let volumes = runtime.volumes().list().await?;
    let names = tokio::task::spawn_blocking(move || local_named(volumes)).await;
    Ok(names.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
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
            Ok(names) => {
                description.send_if_modified(|description| {
                    let differs = description.volumes != names;
                    description.volumes = names;
                    differs
                });
            }
            Err(error) => tracing::warn!(
                error = error_chain(&error),
                "cannot list volumes for the node's description"
            ),
        }
        if changes.changed().await.is_err() {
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
                && let Err(error) = runtime.volumes().remove(&name, &[]).await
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
