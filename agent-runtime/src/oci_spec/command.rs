//! Resolves the command line, environment, working directory and hostname by Docker's rules.
//! Pure, and shared by main and exec processes.

use std::path::{Component, Path};

use shoal_images::image::ImageConfig;

use super::SpecError;
use crate::container::spec::{ContainerSpec, Network};
use crate::host::HostFacts;

/// Docker's `PATH` if neither the image nor the user sets one.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The kernel's limit on the length of a hostname.
const MAX_HOSTNAME: usize = 64;

/// Combines entrypoint and command. A non-empty entrypoint in the spec replaces the image's entrypoint and
/// command. An entrypoint of one empty string clears both.
pub(super) fn args(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, SpecError> {
    let spec_entrypoint = spec.entrypoint.as_deref();
    let mut command = spec.command.clone().unwrap_or_default();
    let mut entrypoint = spec_entrypoint.unwrap_or_default().to_vec();
    if entrypoint.is_empty() {
        if command.is_empty() {
            command = image.cmd.clone().unwrap_or_default();
        }
        if spec_entrypoint.is_none() {
            entrypoint = image.entrypoint.clone().unwrap_or_default();
        }
    }
    if entrypoint.len() == 1 && entrypoint[0].is_empty() {
        entrypoint.clear();
    }
    entrypoint.append(&mut command);
    if entrypoint.is_empty() {
        return Err(SpecError::new(
            "command",
            "neither the image nor the spec names a program to run; give a command",
        ));
    }
    for argument in &entrypoint {
        check_no_nul("command", argument)?;
    }
    Ok(entrypoint)
}

/// Builds the environment from Docker's defaults, the image and the spec, in that order. Adds `HOME` if
/// it is still unset.
pub(super) fn env(
    spec: &ContainerSpec,
    image: &ImageConfig,
    hostname: &str,
    home: &str,
) -> Result<Vec<String>, SpecError> {
    let mut all = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={hostname}")];
    if spec.tty {
        all.push("TERM=xterm".to_owned());
    }
    for entry in &image.env {
        // Skip image entries without a value.
        if let Some((name, value)) = entry.split_once('=') {
            check_no_nul("image env", entry)?;
            set(&mut all, name, value);
        }
    }
    all.retain(|entry| !spec.unset_env.iter().any(|name| is_named(entry, name)));
    for (index, (name, value)) in spec.env.iter().enumerate() {
        check_variable(index, name, value)?;
        set(&mut all, name, value);
    }
    set_home(&mut all, home);
    Ok(all)
}

/// Sets `HOME` to `home` unless it already has a non-empty value.
pub(super) fn set_home(env: &mut Vec<String>, home: &str) {
    if !env
        .iter()
        .any(|entry| is_named(entry, "HOME") && entry.len() > "HOME=".len())
    {
        set(env, "HOME", home);
    }
}

/// Replaces a variable in place, or appends it.
pub(super) fn set(env: &mut Vec<String>, name: &str, value: &str) {
    let entry = format!("{name}={value}");
    match env.iter_mut().find(|existing| is_named(existing, name)) {
        Some(existing) => *existing = entry,
        None => env.push(entry),
    }
}

fn is_named(entry: &str, name: &str) -> bool {
    entry.strip_prefix(name).is_some_and(|rest| rest.starts_with('='))
}

pub(super) fn check_variable(index: usize, name: &str, value: &str) -> Result<(), SpecError> {
    let field = format!("env[{index}]");
    if name.is_empty() || name.contains('=') {
        return Err(SpecError::new(
            field,
            format!("{name:?} is not a variable name: expected a non-empty name without '='"),
        ));
    }
    check_no_nul(&field, name)?;
    check_no_nul(&field, value)
}

/// Returns the normalized working directory. As in Docker, a relative one from the image is resolved against
/// `/`.
pub(super) fn workdir(spec: &ContainerSpec, image: &ImageConfig) -> Result<String, SpecError> {
    match spec.workdir.as_deref().filter(|path| !path.is_empty()) {
        Some(path) => absolute("workdir", path),
        None => Ok(normalize(&image.working_dir)),
    }
}

/// Normalizes a user-supplied path, which must be absolute and free of NUL.
pub(super) fn absolute(field: &str, path: &str) -> Result<String, SpecError> {
    check_no_nul(field, path)?;
    if path.starts_with('/') {
        Ok(normalize(path))
    } else {
        Err(SpecError::new(
            field,
            format!("expected an absolute path, found {path:?}"),
        ))
    }
}

fn normalize(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => parts.extend(name.to_str()),
            Component::ParentDir => {
                parts.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns the spec's hostname, defaulting to the host's name on the host network and to the short ID
/// otherwise.
pub(super) fn hostname(spec: &ContainerSpec, host: &HostFacts) -> Result<String, SpecError> {
    let name = match (spec.hostname.as_deref(), spec.network) {
        (Some(name), _) if !name.is_empty() => name,
        (_, Network::Host) => host.hostname.as_str(),
        (_, Network::None | Network::Private) => spec.id.short(),
    };
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    if !name.is_empty() && name.len() <= MAX_HOSTNAME && name.chars().all(is_valid) {
        Ok(name.to_owned())
    } else {
        Err(SpecError::new(
            "hostname",
            format!(
                "{name:?} is not a host name: expected 1 to {MAX_HOSTNAME} letters, digits, '-', '.' or '_'"
            ),
        ))
    }
}

pub(super) fn check_no_nul(field: &str, text: &str) -> Result<(), SpecError> {
    if text.contains('\0') {
        return Err(SpecError::new(field, "must not contain a NUL character"));
    }
    Ok(())
}
