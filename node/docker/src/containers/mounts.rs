//! A container's mounts, with anonymous volumes under the names that their node gives them.
//!
//! Used for inspection, for `--volumes-from`, and before a container is removed.

use super::list_standalone;
use crate::{calls::App, error::ApiError};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::{
    ContainerSpec, IpcMode, Mount, MountSource, Service, anonymous_volume, is_anonymous_volume_of,
};
use std::path::Path;

/// Returns the spec's mounts plus a volume for each path that the image declares and the spec does not mount.
/// `image` is the image configuration and `id` the container id.
pub(super) fn all(id: &str, spec: &ContainerSpec, image: &Value) -> Vec<Mount> {
    let mut mounts = spec.mounts.clone();
    for (index, mount) in mounts.iter_mut().enumerate() {
        let is_tmpfs = mount.source.tmpfs_options().is_some();
        if let (MountSource::Volume { name, .. }, false) = (&mut mount.source, is_tmpfs) {
            name.get_or_insert_with(|| anonymous_volume(id, index));
        }
    }
    // Anonymous volumes are named by mount index, and a custom `shm_size` adds a mount that takes up one
    // index.
    let has_shm = spec.shm_size.is_some() && spec.ipc == IpcMode::Private && spec.ipc_service.is_none();
    let spec_mounts = mounts.len() + usize::from(has_shm);
    let mut declared: Vec<&String> = image["config"]["Volumes"]
        .as_object()
        .into_iter()
        .flat_map(serde_json::Map::keys)
        .collect();
    declared.sort_unstable();
    for (number, path) in declared.into_iter().enumerate() {
        if path.starts_with('/')
            && !mounts
                .iter()
                .any(|mount| Path::new(&mount.target) == Path::new(path))
        {
            mounts.push(Mount {
                source: MountSource::volume(Some(anonymous_volume(id, spec_mounts + number)), false),
                target: super::document::clean_path(path),
                read_only: false,
            });
        }
    }
    mounts
}

/// Before a container is removed, tells the node which of its anonymous volumes to keep; the node removes the
/// others. As in Docker, all are kept unless `remove` is set, and those mounted by another container are
/// always kept.
pub(super) async fn keep_anonymous(app: &App, id: &str, remove: bool) -> Result<(), ApiError> {
    let mut local = app.shoald.local();
    let mut volumes = local
        .volume_list(v1::VolumeListRequest {})
        .await?
        .into_inner()
        .volumes;
    volumes.retain(|volume| is_anonymous_volume_of(id, &volume.name));
    let mut shared = Vec::new();
    if remove && !volumes.is_empty() {
        for other in list_standalone(app).await? {
            let service: Service = other.service.unwrap_or_default().try_into()?;
            let mounts = service.spec.task.container.mounts.iter();
            shared.extend(mounts.filter_map(|mount| match &mount.source {
                MountSource::Volume { name, .. } => name.clone(),
                _ => None,
            }));
        }
    }
    for v1::Volume { name, .. } in volumes {
        let keep = !remove || shared.contains(&name);
        match local.volume_keep(v1::VolumeKeepRequest { name, keep }).await {
            Err(status) if status.code() != tonic::Code::NotFound => return Err(status.into()),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn anonymous_volume_names_match_the_node() {
        let volume = |name: Option<&str>, target: &str| Mount {
            source: MountSource::volume(name.map(str::to_owned), false),
            target: target.to_owned(),
            read_only: false,
        };
        let spec = ContainerSpec {
            mounts: vec![volume(Some("data"), "/data"), volume(None, "/cache")],
            ..ContainerSpec::default()
        };
        let image = json!({"config": {"Volumes": {"/var/lib/db": {}, "/data": {}}}});
        let expect = [
            volume(Some("data"), "/data"),
            volume(Some("id-1"), "/cache"),
            volume(Some("id-3"), "/var/lib/db"),
        ];
        assert_eq!(all("id", &spec, &image), expect);
        assert_eq!(all("id", &spec, &Value::Null).len(), 2);
    }
}
