//! `Networks` of a task template: a list of attachments, or one entry that names a network mode.

use crate::{
    Dialect, Fields, ReadError,
    network::read_driver_options,
    value::{list, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{DEFAULT_BRIDGE, NetworkMode, NetworkUse, ResolvedNetworkUse, TaskSpec};
use std::collections::BTreeMap;

/// Writes `Networks`. `resolved` holds the IDs of the task's networks in the same order, or is empty if they
/// are not known.
pub(super) fn write(task: &TaskSpec, resolved: &[ResolvedNetworkUse], dialect: Dialect) -> Value {
    if let (Dialect::Shoal, Some(service)) = (dialect, &task.container.network_service) {
        return json!([{"Target": format!("service:{service}")}]);
    }
    match task.container.network {
        NetworkMode::Host => json!([{"Target": "host"}]),
        NetworkMode::None => json!([{"Target": "none"}]),
        // Docker's services have no equivalent of this mode.
        NetworkMode::Service => json!([]),
        NetworkMode::Networks => {
            let mut ids = resolved.iter().map(|used| used.network.as_str());
            list(&task.networks, |used| write_attachment(used, ids.next(), dialect))
        }
    }
}

/// Adds the networks to `task`. `names` maps network IDs to names, and `stack` is the service's stack.
pub(crate) fn read(
    entries: Vec<Fields>,
    names: &BTreeMap<String, String>,
    stack: Option<&str>,
    task: &mut TaskSpec,
) -> Result<(), ReadError> {
    for entry in entries {
        let mut used = read_attachment(entry)?;
        match used.network.as_str() {
            "host" => task.container.network = NetworkMode::Host,
            "none" => task.container.network = NetworkMode::None,
            id => {
                // Clients send IDs; store the name instead, which makes the spec more readable. In a stack,
                // keep the ID if the name lacks the stack's prefix, because that name would be looked up
                // among the stack's own networks first.
                let is_unambiguous =
                    |name: &&String| stack.is_none_or(|stack| name.starts_with(&format!("{stack}_")));
                if let Some(name) = names.get(id).filter(is_unambiguous) {
                    used.network.clone_from(name);
                }
                task.networks.push(used);
            }
        }
    }
    Ok(())
}

fn write_attachment(used: &NetworkUse, id: Option<&str>, dialect: Dialect) -> Value {
    omit_empty(match dialect {
        Dialect::Engine => json!({
            // The name of a predefined network is also its ID.
            "Target": match id {
                Some(id) if used.network != DEFAULT_BRIDGE => id,
                _ => used.network.as_str(),
            },
            "Aliases": used.aliases,
            "DriverOpts": used.options,
        }),
        // Static addresses use the JSON keys that Docker has for them on standalone containers.
        Dialect::Shoal => json!({
            "Target": used.network,
            "Aliases": used.aliases,
            "IPAMConfig": {"IPv4Address": used.addresses.v4, "IPv6Address": used.addresses.v6},
            "MacAddress": used.mac_address.map(|address| address.to_string()),
        }),
    })
}

fn read_attachment(mut fields: Fields) -> Result<NetworkUse, ReadError> {
    let used = NetworkUse {
        network: fields.take("Target")?,
        aliases: fields.take("Aliases")?,
        options: read_driver_options(&mut fields)?,
        ..NetworkUse::default()
    };
    fields.finish()?;
    Ok(used)
}
