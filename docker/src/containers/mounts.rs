//! What is mounted in a container, its anonymous volumes under the names that they have on their node.
//!
//! Called for inspections, where a container shall have the volumes of another one, and before one is removed.

use super::own_of_node;
use crate::{calls::App, refusal::Refusal};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::{ContainerSpec, IpcMode, Mount, MountSource, Service, anonymous_volume};

/// The spec's mounts, and a volume for each path that its image declares and nothing else is mounted on. `image` is the
/// image's configuration; `id` is the container's.
pub(super) fn all(id: &str, spec: &ContainerSpec, image: &Value) -> Vec<Mount> {
    let mut mounts = spec.mounts.clone();
    for (place, mount) in mounts.iter_mut().enumerate() {
        if let MountSource::Volume { name, .. } = &mut mount.source {
            name.get_or_insert_with(|| anonymous_volume(id, place));
        }
    }
    // Shared memory of another size than usual is a mount, too.
    let has_shm = spec.shm_size.is_some() && spec.ipc == IpcMode::Private && spec.ipc_service.is_none();
    let own = mounts.len() + usize::from(has_shm);
    let mut declared: Vec<&String> = image["config"]["Volumes"]
        .as_object()
        .into_iter()
        .flat_map(serde_json::Map::keys)
        .collect();
    declared.sort_unstable();
    for (number, path) in declared.into_iter().enumerate() {
        if path.starts_with('/') && !mounts.iter().any(|mount| mount.target == *path) {
            mounts.push(Mount {
                source: MountSource::volume(Some(anonymous_volume(id, own + number)), false),
                target: path.clone(),
                read_only: false,
            });
        }
    }
    mounts
}

/// Decides which anonymous volumes outlive a container that is about to be removed: a node removes all that are not kept.
/// As in Docker, all of them stay unless the client asks for their removal, and so do those that another container mounts.
pub(super) async fn keep_anonymous(app: &App, id: &str, remove: bool) -> Result<(), Refusal> {
    let mut local = app.shoald.local();
    let mut volumes = local
        .volume_list(v1::VolumeListRequest {})
        .await?
        .into_inner()
        .volumes;
    volumes.retain(|volume| {
        let place = volume
            .name
            .rsplit_once('-')
            .and_then(|(_, place)| place.parse().ok());
        place.is_some_and(|place| volume.name == anonymous_volume(id, place))
    });
    let mut shared = Vec::new();
    if remove && !volumes.is_empty() {
        for other in own_of_node(app).await? {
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
    fn anonymous_volumes_have_the_names_that_their_node_gives_them() {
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
