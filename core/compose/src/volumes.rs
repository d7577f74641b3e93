//! Reads the top-level `volumes`: their names in the cluster, drivers and labels.
//!
//! Volumes are local to a node and created on first use, so every mount carries the settings to create one.
//! The name defaults to `<stack>_<name>`.

use crate::{
    backups, keys, paths,
    reader::{Field, Reader},
    service::has_template,
};
use shoal_core::model::{BackupPolicy, Labels, VolumeDriver};
use std::collections::BTreeMap;

/// A declared volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    /// The volume's name in the cluster.
    pub(crate) name: String,
    pub(crate) driver: VolumeDriver,
    pub(crate) labels: Labels,
    pub(crate) backup: Option<BackupPolicy>,
    pub(crate) is_external: bool,
    pub(crate) mirror: Option<u64>,
}

/// Reads the top-level `volumes`. Relative host directories are resolved against `project_dir`.
pub(crate) fn volumes(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    (stack, project_dir): (&str, &str),
) -> BTreeMap<String, Volume> {
    let mut volumes = BTreeMap::new();
    for (name, inner) in reader.named_entries(field) {
        let mut volume = Volume::default();
        for (key, value) in reader.entries(&inner, keys::VOLUME) {
            match key {
                "name" => volume.name = reader.text(&value).unwrap_or_default(),
                "external" if value.is_mapping() => {
                    volume.is_external = true;
                    for (_, name) in reader.entries(&value, keys::EXTERNAL) {
                        volume.name = reader.text(&name).unwrap_or_default();
                    }
                }
                "external" => volume.is_external = reader.boolean(&value).unwrap_or_default(),
                "driver_opts" => volume.driver.options = reader.plain_pairs(&value),
                "labels" => volume.labels = reader.plain_pairs(&value),
                keys::EXTENSION => read_extension(reader, &value, &mut volume),
                // The only remaining key is `driver`.
                _ => {
                    let driver = reader.text(&value).unwrap_or_default();
                    volume.driver.name = if driver == "local" { String::new() } else { driver };
                }
            }
        }
        resolve_bind_device(&mut volume.driver, project_dir);
        let is_local = volume.driver.name.is_empty()
            && (volume.driver.options.is_empty()
                || VolumeDriver::bound_dir(&volume.driver.options).is_some());
        if volume.backup.is_some() && !is_local {
            reader.error(
                &inner,
                "only volumes on a node's own disk can be backed up, not those of a plugin or a file server",
            );
        }
        if volume.is_external && volume.driver != VolumeDriver::default() {
            reader.error(
                &inner,
                "an external volume is used as it is; driver and driver_opts cannot be set with \
                 external",
            );
        }
        if volume.name.is_empty() {
            volume.name = if volume.is_external {
                name.to_owned()
            } else {
                format!("{stack}_{name}")
            };
        }
        if !is_volume_name(&volume.name) {
            reader.error(&inner, format!("{:?} is not a valid volume name", volume.name));
        }
        volumes.insert(name.to_owned(), volume);
    }
    volumes
}

fn read_extension(reader: &mut Reader<'_>, field: &Field<'_>, volume: &mut Volume) {
    for (key, value) in reader.entries(field, keys::VOLUME_EXTENSION) {
        match key {
            "backup" => volume.backup = backups::policy(reader, &value),
            _ => volume.mirror = reader.bytes(&value).map(|it| it.0),
        }
    }
}

/// Resolves the relative `device` of an `o: bind` volume against the project directory, as Compose does.
fn resolve_bind_device(driver: &mut VolumeDriver, project_dir: &str) {
    let options = driver.options.get("o");
    let is_bind = options.is_some_and(|options| {
        options
            .split(',')
            .any(|option| option == "bind" || option == "rbind")
    });
    if let (true, "", Some(device)) = (is_bind, driver.name.as_str(), driver.options.get_mut("device")) {
        *device = paths::absolute(device, project_dir, "");
    }
}

fn is_volume_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    has_template(name)
        || name.len() <= 255
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(allowed)
}
