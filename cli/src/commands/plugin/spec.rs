//! Translates a plugin into a global service, and lists the privileges of that service.

use super::config::{PluginConfig, PluginMount};
use anyhow::{Result, ensure};
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_core::model::{
    ContainerSpec, Device, IpcMode, Mode, Mount, MountSource, NetworkMode, Propagation, ServiceSpec,
};
use std::time::Duration;

/// On the service, the plugin's name. On its containers, the JSON from which a node learns of the plugin.
pub(super) const PLUGIN_LABEL: &str = "shoal.plugin";

/// The user's settings as a JSON list, for `set` and `upgrade`.
const SETTINGS_LABEL: &str = "shoal.plugin.settings";

pub(super) const DESCRIPTION_LABEL: &str = "shoal.plugin.description";

/// A node waits up to 20 s for the plugin's volumes to be unmounted before it sends the stop signal.
const STOP_GRACE: Duration = Duration::from_secs(60);

/// Maximum number of characters of the plugin's name in its service's name, which is limited to 63.
const MAX_NAME_CHARS: usize = 40;

/// Maximum number of characters of the description that are stored.
const MAX_DESCRIPTION_CHARS: usize = 200;

/// Returns the service of a new plugin, without its container.
pub(super) fn new_service(name: &str) -> Result<ServiceSpec> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./:".contains(c);
    ensure!(
        name != "local"
            && name.len() <= 255
            && name.starts_with(char::is_alphanumeric)
            && name.chars().all(is_allowed),
        "expected a name of letters, digits and \"-_./:\" other than \"local\", found {name:?}; choose one with --alias"
    );
    let words: Vec<&str> = name
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let mut short: String = words.join("-").chars().take(MAX_NAME_CHARS).collect();
    if short != name {
        short = format!("{short}-{:.8}", format!("{:x}", Sha256::digest(name)));
    }
    Ok(ServiceSpec {
        name: format!("plugin-{short}"),
        labels: [(PLUGIN_LABEL.to_owned(), name.to_owned())].into(),
        mode: Mode::Global,
        ..ServiceSpec::default()
    })
}

/// Returns the settings with which a plugin's service was configured.
pub(super) fn settings(service: &ServiceSpec) -> Vec<String> {
    let label = service.labels.get(SETTINGS_LABEL);
    label
        .and_then(|label| serde_json::from_str(label).ok())
        .unwrap_or_default()
}

/// Sets the container of a plugin's service. `changes` are applied after the service's earlier settings.
pub(super) fn configure(
    service: &mut ServiceSpec,
    image: String,
    mut config: PluginConfig,
    changes: &[String],
) -> Result<()> {
    let key = |setting: &String| setting.split('=').next().map(str::to_owned);
    let mut all = settings(service);
    all.retain(|old| changes.iter().all(|new| key(new) != key(old)));
    all.extend_from_slice(changes);
    for setting in &all {
        config.apply(setting)?;
    }
    let description = config.description.chars().take(MAX_DESCRIPTION_CHARS).collect();
    service.labels.insert(DESCRIPTION_LABEL.to_owned(), description);
    service
        .labels
        .insert(SETTINGS_LABEL.to_owned(), json!(all).to_string());
    let declaration = json!({
        "name": service.labels.get(PLUGIN_LABEL),
        "socket": config.interface.socket,
        "propagatedMount": config.propagated_mount,
    });
    // Keep what `service update` may have added, such as limits.
    let old = std::mem::take(&mut service.task.container);
    service.task.container = ContainerSpec {
        image,
        labels: [(PLUGIN_LABEL.to_owned(), declaration.to_string())].into(),
        limits: old.limits,
        log: old.log,
        ..container(config)?
    };
    Ok(())
}

/// Returns the host privileges of a plugin's container, each with its values.
pub(super) fn privileges(container: &ContainerSpec) -> Vec<(&'static str, Vec<String>)> {
    let when = |is_set: bool, value: &str| Vec::from_iter(is_set.then(|| value.to_owned()));
    let mounts = container.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Bind { path, .. } => Some(path.clone()),
        MountSource::Volume { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    });
    let devices = container.devices.iter().map(|device| device.host_path.clone());
    let mut all = vec![
        ("network", when(container.network == NetworkMode::Host, "host")),
        ("host ipc namespace", when(container.ipc == IpcMode::Host, "true")),
        ("host pid namespace", when(container.host_pid, "true")),
        ("mount", mounts.collect()),
        ("device", devices.collect()),
        (
            "allow-all-devices",
            when(!container.device_rules.is_empty(), "true"),
        ),
        ("capabilities", container.cap_add.clone()),
        (
            "unconfined",
            when(container.seccomp_unconfined, "seccomp, apparmor"),
        ),
    ];
    all.retain(|(_, values)| !values.is_empty());
    all
}

/// Returns the container that Docker would run: as root, without seccomp and AppArmor, and without a network
/// unless it is the host's.
fn container(config: PluginConfig) -> Result<ContainerSpec> {
    let command = [config.entrypoint, config.args.value].concat();
    ensure!(!command.is_empty(), "it has no entrypoint");
    let env = config
        .env
        .into_iter()
        .filter_map(|env| Some((env.name, env.value?)));
    // An empty source or path is an optional one that the user has not set.
    let mounts = config.mounts.into_iter().filter(|mount| !mount.source.is_empty());
    let devices = config
        .linux
        .devices
        .into_iter()
        .filter(|device| !device.value.is_empty());
    let devices = devices.map(|device| Device {
        host_path: device.value.clone(),
        path: device.value,
        permissions: "rwm".to_owned(),
    });
    Ok(ContainerSpec {
        command: Some(command),
        env: env.collect(),
        workdir: Some(config.workdir).filter(|dir| !dir.is_empty()),
        mounts: mounts.map(bind).collect::<Result<_>>()?,
        network: if config.network.kind == "host" {
            NetworkMode::Host
        } else {
            NetworkMode::None
        },
        cap_add: config.linux.capabilities,
        devices: devices.collect(),
        device_rules: Vec::from_iter(config.linux.allow_all_devices.then(|| "a *:* rwm".to_owned())),
        host_pid: config.pid_host,
        ipc: if config.ipc_host {
            IpcMode::Host
        } else {
            IpcMode::Private
        },
        seccomp_unconfined: true,
        apparmor: Some("unconfined".to_owned()),
        stop_grace: Some(STOP_GRACE),
        literal: true,
        ..ContainerSpec::default()
    })
}

fn bind(mount: PluginMount) -> Result<Mount> {
    let has = |name: &str| mount.options.iter().any(|option| option == name);
    ensure!(
        mount.kind == "bind" || has("bind") || has("rbind"),
        "its mount at {:?} is not supported: expected the type bind, found {:?}",
        mount.destination,
        mount.kind
    );
    let mut source = MountSource::bind(&mount.source, true);
    if let MountSource::Bind { propagation, .. } = &mut source {
        let named = mount
            .options
            .iter()
            .rev()
            .find_map(|option| Propagation::from_name(option));
        *propagation = named.unwrap_or_default();
    }
    Ok(Mount {
        source,
        read_only: has("ro"),
        target: mount.destination,
    })
}
