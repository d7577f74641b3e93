//! A node: its spec, the description that it reports, and its status.

use crate::{
    Dialect, Fields, ReadError,
    value::{extend, list, object_header, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::split_version;
use shoal_core::model::{
    Availability, GenericAmount, GenericResources, Node, NodeDescription, NodeEncryption, NodeSpec, Role,
    host_of,
};

/// The Docker plugins that every node is shown with, as (type, name). Shoal has their features built in.
const PLUGINS: [(&str, &str); 5] = [
    ("Log", "json-file"),
    ("Network", "bridge"),
    ("Network", "host"),
    ("Network", "overlay"),
    ("Volume", "local"),
];

/// Whether the leader can reach a manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    Unreachable,
    /// The manager is catching up on the log and is not a voter yet. Docker has no such state.
    Joining,
    /// Reachability is not known, because the cluster has no leader.
    Unknown,
}

impl Reachability {
    pub fn name(self) -> &'static str {
        match self {
            Self::Reachable => "reachable",
            Self::Unreachable => "unreachable",
            Self::Joining => "joining",
            Self::Unknown => "unknown",
        }
    }
}

/// Writes a node. `is_leader` and `reachability` only apply to a manager.
pub fn write(node: &Node, is_leader: bool, reachability: Reachability, dialect: Dialect) -> Value {
    let mut object = object_header(node.id.as_str(), &node.meta, dialect);
    object["Spec"] = write_spec(&node.spec);
    object["Description"] = match (&node.description, dialect) {
        (Some(description), _) => write_description(description, dialect),
        (None, Dialect::Engine) => write_description(&NodeDescription::default(), dialect),
        (None, Dialect::Shoal) => Value::Null,
    };
    object["Status"] = write_status(node, dialect);
    if let Some(manager) = &node.manager {
        object["ManagerStatus"] = json!({"Reachability": reachability.name(), "Addr": manager.address});
        if is_leader || dialect == Dialect::Shoal {
            object["ManagerStatus"]["Leader"] = is_leader.into();
        }
    } else if dialect == Dialect::Shoal {
        object["ManagerStatus"] = Value::Null;
    }
    object
}

fn write_spec(spec: &NodeSpec) -> Value {
    json!({"Labels": spec.labels, "Role": spec.role.name(), "Availability": spec.availability.name()})
}

pub fn read_spec(mut fields: Fields) -> Result<NodeSpec, ReadError> {
    let role: String = fields.take("Role")?;
    let invalid_role = fields.invalid("Role", format!("expected manager or worker, found {role:?}"));
    let spec = NodeSpec {
        labels: fields.take("Labels")?,
        role: Role::from_name(&role).ok_or(invalid_role)?,
        availability: take_availability(&mut fields)?,
    };
    fields.finish()?;
    Ok(spec)
}

/// Takes `Availability` from a node spec, or from a request to create or join a cluster.
pub fn take_availability(fields: &mut Fields) -> Result<Availability, ReadError> {
    let Some(name) = fields.take_non_zero::<String>("Availability")? else {
        return Ok(Availability::Active);
    };
    let invalid = || {
        fields.invalid(
            "Availability",
            format!("expected active, pause or drain, found {name:?}"),
        )
    };
    Availability::from_name(&name).ok_or_else(invalid)
}

/// Returns which WireGuard implementation a node uses.
pub fn wireguard_name(encryption: NodeEncryption) -> &'static str {
    if encryption.userspace {
        "shoal-net"
    } else {
        "kernel"
    }
}

fn write_description(description: &NodeDescription, dialect: Dialect) -> Value {
    let mut object = json!({
        "Hostname": description.hostname,
        "Platform": {"Architecture": description.platform.arch, "OS": description.platform.os},
        "Resources": {"NanoCPUs": description.resources.cpu.0, "MemoryBytes": description.resources.memory.0},
        "Engine": {"EngineVersion": split_version(&description.engine_version).0, "Labels": description.engine_labels},
    });
    let generic = write_generic(&description.generic);
    match dialect {
        Dialect::Engine => {
            object["Resources"]["GenericResources"] = generic;
            let drivers = description
                .volume_drivers
                .iter()
                .map(|name| ("Volume", name.as_str()));
            let plugins = PLUGINS.into_iter().chain(drivers);
            object["Engine"]["Plugins"] = list(plugins, |(kind, name)| json!({"Type": kind, "Name": name}));
            object["TLSInfo"] = json!({});
            object
        }
        Dialect::Shoal => {
            let more = json!({
                "GenericResources": generic,
                "Devices": description.devices,
                "Routes": description.routes,
                "Problems": list(&description.problems, |problem| json!({"What": problem.what, "Remedy": problem.remedy})),
                "Volumes": description.volumes,
                "VolumeDrivers": description.volume_drivers,
                "HostPaths": description.host_paths,
                "Data": list(&description.data, |(name, data)| json!({"Name": name, "ID": data.id, "Missing": data.missing})),
                "Encryption": description.encryption.map(|encryption| json!({
                    "PublicKey": encryption.key,
                    "WireGuard": wireguard_name(encryption),
                })),
            });
            extend(object, more)
        }
    }
}

/// Writes one entry for a counted resource, and one per name for a named resource.
fn write_generic(generic: &GenericResources) -> Value {
    let entries = generic.iter().flat_map(|(kind, amount)| match amount {
        GenericAmount::Count(count) => vec![json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}})],
        GenericAmount::Names(names) => names
            .iter()
            .map(|name| json!({"NamedResourceSpec": {"Kind": kind, "Value": name}}))
            .collect(),
    });
    entries.collect()
}

fn write_status(node: &Node, dialect: Dialect) -> Value {
    let address = node
        .description
        .as_ref()
        .map_or("", |description| &description.address);
    let mut object = omit_empty(
        json!({"State": node.status.state.name(), "Message": node.status.message, "Addr": address}),
    );
    // A node that never connected to another node has reported no address. Prometheus needs one, so fall back
    // to the host of the node's own manager address.
    if dialect == Dialect::Engine && address.is_empty() {
        object["Addr"] = node
            .manager
            .as_ref()
            .map_or("", |manager| host_of(&manager.address))
            .into();
    }
    object
}
