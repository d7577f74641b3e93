//! `Mounts` of an inspection and of a list entry.

use super::{ContainerView, InspectContext};
use crate::containers::{
    document::{clean_path, items, text, texts},
    mounts,
};
use serde_json::{Value, json};
use shoal_core::model::{
    Mount, MountSource, Propagation, VolumeSlot, is_anonymous_volume_of, syntax::VolumeFields,
};
use shoal_docker_json::extend;

impl ContainerView {
    /// Returns the mounts. `host` is the container's `HostConfig`, and `image` its image's OCI configuration.
    pub(super) fn mounts(&self, host: &Value, image: &Value, context: &InspectContext) -> Value {
        let mut all = mounts::all(&self.id, &self.spec, image);
        for mount in &mut all {
            if let Some((service, slot)) = &self.replica
                && let MountSource::Volume { name: Some(name), .. } = &mut mount.source
                && is_anonymous_volume_of(&self.id, name)
            {
                let kept = VolumeSlot::new(service, slot).volume(&mount.target);
                let exists = |name: &str| context.volumes.iter().any(|volume| volume.name == name);
                if !exists(name) && exists(&kept) {
                    *name = kept;
                }
            }
        }
        all.iter()
            .filter_map(|mount| describe(mount, host, context))
            .collect()
    }
}

/// Returns a mount in Docker's format, or `None` for one from `HostConfig.Tmpfs`, which Docker does not list.
fn describe(mount: &Mount, host: &Value, context: &InspectContext) -> Option<Value> {
    let is_here = |target: &str| clean_path(target) == clean_path(&mount.target);
    let long = items(&host["Mounts"]).find(|entry| is_here(text(&entry["Target"])));
    let short = texts(&host["Binds"])
        .filter_map(VolumeFields::split)
        .find(|fields| is_here(fields.target));
    let mode = short.map_or("", |fields| fields.options);
    let common = json!({"Source": "", "Destination": mount.target, "Mode": mode, "RW": !mount.read_only, "Propagation": ""});
    let specific = match &mount.source {
        MountSource::Bind {
            path, propagation, ..
        } => {
            let in_long = long.and_then(|entry| entry["BindOptions"]["Propagation"].as_str());
            let in_short = mode
                .split(',')
                .find(|option| Propagation::from_name(option).is_some());
            json!({"Type": "bind", "Source": path, "Propagation": in_long.or(in_short).unwrap_or(propagation.name())})
        }
        MountSource::Volume { name, driver, .. } => {
            let name = name.as_ref()?;
            let volume = context.volumes.iter().find(|volume| volume.name == *name);
            let requested = if driver.name.is_empty() {
                "local"
            } else {
                &driver.name
            };
            let driver = volume.map_or(requested, |volume| &volume.driver);
            // Docker gives the volumes in `Binds` and `Mounts` a shared SELinux label by default.
            let is_labelled = mode.is_empty() && (long.is_some() || short.is_some());
            json!({
                "Type": "volume", "Name": name, "Driver": driver, "Mode": if is_labelled { "z" } else { mode },
                "Source": volume.map_or("", |volume| &volume.path),
            })
        }
        MountSource::Tmpfs { .. } => long.map(|_| json!({"Type": "tmpfs"}))?,
        MountSource::Image { image, .. } => json!({"Type": "image", "Source": image}),
    };
    Some(extend(common, specific))
}
