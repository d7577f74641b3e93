//! Reads `Binds`, `Mounts`, `Tmpfs` and `VolumesFrom` by Docker's rules, with Docker's messages.

use super::super::document::{clean_path, is_empty, items, text, texts};
use crate::error::ApiError;
use http::StatusCode;
use serde_json::{Value, json};
use shoal_core::model::{
    BindRecursive, Mount, MountSource, Propagation,
    syntax::{VolumeFields, tmpfs_mount},
};
use shoal_docker_json::{Fields, container::mount};
use std::collections::BTreeSet;

/// The groups of options in a bind's mode. At most one option of each group may be given.
const MODE_GROUPS: [&[&str]; 5] = [
    &["ro", "rw"],
    &["z", "Z"],
    &["nocopy"],
    &["consistent", "cached", "delegated"],
    &["private", "rprivate", "slave", "rslave", "shared", "rshared"],
];

/// The option objects of a mount, each with the type that it belongs to.
const OPTIONS: [(&str, &str); 4] = [
    ("BindOptions", "bind"),
    ("VolumeOptions", "volume"),
    ("TmpfsOptions", "tmpfs"),
    ("ImageOptions", "image"),
];

/// Returns the mounts of a `HostConfig`.
pub(super) fn read(host: &Value, version: (u32, u32)) -> Result<Vec<Mount>, ApiError> {
    let mut mounts = Vec::new();
    for entry in texts(&host["Binds"]) {
        let mut mount = read_bind(entry)?;
        // `VolumeDriver` only applies to the volumes in `Binds`.
        let name = text(&host["VolumeDriver"]);
        if let MountSource::Volume { driver, .. } = &mut mount.source
            && name != "local"
        {
            name.clone_into(&mut driver.name);
        }
        mounts.push(mount);
    }
    for entry in items(&host["Mounts"]) {
        mounts.push(read_mount(entry).map_err(ApiError::bad_request)?);
    }
    for (target, options) in host["Tmpfs"].as_object().into_iter().flatten() {
        check_target(target).map_err(ApiError::bad_request)?;
        let invalid = |option| ApiError::bad_request(format!("Invalid tmpfs option {option:?}"));
        mounts.push(tmpfs_mount(&clean_path(target), text(options)).map_err(|error| invalid(error.0))?);
    }
    let mut targets = BTreeSet::new();
    for mount in &mut mounts {
        if !targets.insert(mount.target.clone()) {
            return Err(ApiError::bad_request(format!(
                "Duplicate mount point: {}",
                mount.target
            )));
        }
        // Before API 1.44, the submounts of a read-only bind stay writable.
        if let MountSource::Bind { recursive, .. } = &mut mount.source
            && *recursive == BindRecursive::Enabled
            && mount.read_only
            && version < (1, 44)
        {
            *recursive = BindRecursive::Writable;
        }
    }
    Ok(mounts)
}

/// Parses `CONTAINER[:MODE]` into the container and whether its mounts become read-only.
pub(super) fn read_volumes_from(entry: &str) -> Result<(String, bool), ApiError> {
    let (name, mode) = entry.split_once(':').unwrap_or((entry, ""));
    let is_allowed = |option: &str| option != "nocopy" && Propagation::from_name(option).is_none();
    if name.is_empty() {
        return Err(ApiError::bad_request(
            "volumes-from specification cannot be an empty string",
        ));
    }
    if !is_mode(mode) || !mode.split(',').all(is_allowed) {
        return Err(ApiError::bad_request(format!("invalid mode: {mode}")));
    }
    Ok((name.to_owned(), mode.split(',').any(|option| option == "ro")))
}

/// Parses `[SOURCE:]TARGET[:MODE]`, where the source is a host path or a volume name.
fn read_bind(entry: &str) -> Result<Mount, ApiError> {
    // Docker does not classify these errors, so their status is 500.
    let error = |message: String| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message);
    let invalid = format!("invalid volume specification: '{entry}'");
    let fields = VolumeFields::split(entry).filter(|fields| !is_mode(fields.target));
    let VolumeFields {
        source,
        target,
        options: mode,
    } = fields.ok_or_else(|| error(invalid.clone()))?;
    if !is_mode(mode) {
        return Err(error(format!("invalid mode: {mode}")));
    }
    let has = |name: &str| mode.split(',').any(|option| option == name);
    let is_path = source.is_some_and(|source| source.starts_with('/'));
    let mut long = json!({
        "Type": if is_path { "bind" } else { "volume" }, "Source": source, "Target": target, "ReadOnly": has("ro"),
    });
    if is_path {
        long["BindOptions"]["CreateMountpoint"] = true.into();
    }
    if let Some(propagation) = mode
        .split(',')
        .find(|option| Propagation::from_name(option).is_some())
    {
        long["BindOptions"]["Propagation"] = propagation.into();
    }
    if has("nocopy") {
        long["VolumeOptions"]["NoCopy"] = true.into();
    }
    read_mount(&long).map_err(|reason| error(format!("{invalid}: {reason}")))
}

fn is_mode(mode: &str) -> bool {
    let mut groups = BTreeSet::new();
    let group = |option: &str| MODE_GROUPS.iter().position(|group| group.contains(&option));
    mode.is_empty()
        || mode
            .split(',')
            .all(|option| group(option).is_some_and(|group| groups.insert(group)))
}

/// Reads one entry of `Mounts`.
fn read_mount(entry: &Value) -> Result<Mount, String> {
    let kind = text(&entry["Type"]);
    check_mount(entry).map_err(|reason| format!("invalid mount config for type {kind:?}: {reason}"))?;
    let fields = Fields::new("HostConfig.Mounts", entry.clone());
    let mut mount = fields.and_then(mount::read).map_err(|error| error.to_string())?;
    mount.target = clean_path(&mount.target);
    if let MountSource::Bind { path, .. } = &mut mount.source {
        *path = clean_path(path);
    }
    Ok(mount)
}

fn check_mount(entry: &Value) -> Result<(), String> {
    let [kind, source, target] = ["Type", "Source", "Target"].map(|key| text(&entry[key]));
    if target.is_empty() {
        return Err("field Target must not be empty".to_owned());
    }
    check_target(target)?;
    let is_foreign = |(key, owner): &(&str, &str)| *owner != kind && !is_empty(&entry[*key]);
    if let Some((key, _)) = OPTIONS.into_iter().find(is_foreign) {
        return Err(format!("field {key} must not be specified"));
    }
    let subpath = text(&entry["VolumeOptions"]["Subpath"]);
    let propagation = text(&entry["BindOptions"]["Propagation"]);
    Err(match kind {
        "bind" if source.is_empty() => "field Source must not be empty".to_owned(),
        "bind" if !propagation.is_empty() && Propagation::from_name(propagation).is_none() => {
            format!("invalid propagation mode: {propagation}")
        }
        "bind" => return check_absolute(source),
        "volume" if source.is_empty() && !subpath.is_empty() => {
            "must not set Subpath when using anonymous volumes".to_owned()
        }
        "volume" if subpath.starts_with('/') || subpath.split('/').any(|part| part == "..") => {
            "subpath must be a relative path within the volume".to_owned()
        }
        "volume" if source.is_empty() && entry["ReadOnly"] == true => {
            "must not set ReadOnly mode when using anonymous volumes".to_owned()
        }
        "tmpfs" if !source.is_empty() => "field Source must not be specified".to_owned(),
        "volume" | "tmpfs" | "image" => return Ok(()),
        _ => "mount type unknown".to_owned(),
    })
}

fn check_target(target: &str) -> Result<(), String> {
    check_absolute(target)?;
    match clean_path(target).as_str() {
        "/" => Err("invalid specification: destination can't be '/'".to_owned()),
        _ => Ok(()),
    }
}

fn check_absolute(path: &str) -> Result<(), String> {
    if path.starts_with('/') {
        Ok(())
    } else {
        Err(format!(
            "invalid mount path: '{path}' mount path must be absolute"
        ))
    }
}
