//! Which named volumes are on this node's own disk, for its description: the managers send tasks to their data.
//!
//! Called by the worker when it starts, and whenever a volume was made or removed.

use crate::host_paths::is_local_dir;
use crate::keeper::chain;
use crate::local::is_anonymous;
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{Volume, VolumeError};
use shoal_core::model::{MAX_NODE_VOLUMES, NodeDescription, VolumeDriver};
use std::collections::BTreeSet;
use std::path::Path;
use tokio::sync::watch;

/// The first of them by name, as many as are told.
pub(crate) async fn on_disk(runtime: &Runtime) -> Result<BTreeSet<String>, VolumeError> {
    let volumes = runtime.volumes().list().await?;
    let names = tokio::task::spawn_blocking(move || named(volumes)).await;
    Ok(names.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
}

/// Options of a volume name another place, be it a server; anonymous volumes go with their task.
fn named(volumes: Vec<Volume>) -> BTreeSet<String> {
    let kept = volumes
        .into_iter()
        .filter(|volume| is_node_local(volume) && !is_anonymous(volume));
    kept.map(|volume| volume.name).take(MAX_NODE_VOLUMES).collect()
}

/// Returns whether the volume's files are on this node only. Blocks while a file server does not respond.
fn is_node_local(volume: &Volume) -> bool {
    let bound_dir = VolumeDriver::bound_dir(&volume.options);
    volume.options.is_empty() || bound_dir.is_some_and(|dir| is_local_dir(Path::new(dir)))
}

/// Keeps the names in the description up to date. A new volume is reported at once: until then it holds no task.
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
                error = chain(&error),
                "the managers are not told which volumes this node has now"
            ),
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_volumes_of_the_disk_are_told() {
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
        let all = vec![unnamed, volume("data", ""), volume("share", "nfs")];
        assert_eq!(named(all), ["data".to_owned()].into());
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
        assert_eq!(named(binds), ["here".to_owned()].into());
        let many = (0..2 * MAX_NODE_VOLUMES).map(|n| volume(&format!("v{n:05}"), ""));
        let told = named(many.collect());
        assert_eq!(
            (told.len(), told.first().unwrap().as_str()),
            (MAX_NODE_VOLUMES, "v00000")
        );
    }
}
