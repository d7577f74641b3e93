//! Reads `gpus`, `runtime`, and the devices and generic resources of `deploy.resources.reservations`.
//!
//! The node's CDI files define how a GPU is set up, so a request's driver capabilities and options have no
//! effect.

use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::{
    model::{CdiDevices, ContainerSpec, GpuChoice, GpuRequest},
    plan::devices::is_device_name,
};
use std::collections::BTreeMap;

/// Reads `gpus: all` or a list of requests.
pub(super) fn gpus(reader: &mut Reader<'_>, field: &Field<'_>) -> CdiDevices {
    if matches!(field.node.value, Value::Sequence(_)) {
        return requests(reader, field);
    }
    let mut devices = CdiDevices::default();
    match reader.text(field).as_deref() {
        Some("all") => devices.gpus.push(GpuRequest {
            vendor: String::new(),
            choice: GpuChoice::All,
        }),
        Some(other) => reader.error(field, format!("expected all or a list, found {other:?}")),
        None => {}
    }
    devices
}

/// Applies `runtime`. Must run after the environment and device requests have been read. `runtime: nvidia` is
/// treated as a request for GPUs.
pub(super) fn runtime(reader: &mut Reader<'_>, field: &Field<'_>, container: &mut ContainerSpec) {
    match reader.text(field).as_deref() {
        None | Some("" | "runc" | "io.containerd.runc.v2") => {}
        Some("nvidia") if !container.cdi.is_empty() => {}
        Some("nvidia") => {
            let choice = match container.env.get("NVIDIA_VISIBLE_DEVICES").map(String::as_str) {
                // Treat an unset variable as `all`, which is what NVIDIA's images set.
                None | Some("all") => GpuChoice::All,
                Some("" | "none" | "void") => return,
                Some(ids) => GpuChoice::Ids(ids.split(',').map(|id| id.trim().to_owned()).collect()),
            };
            container.cdi.gpus.push(GpuRequest {
                vendor: "nvidia".to_owned(),
                choice,
            });
        }
        Some(name) => reader.error(
            field,
            format!("not supported: runtime {name}; Shoal only has its built-in runtime"),
        ),
    }
}

/// Reads the list in `gpus` or `deploy.resources.reservations.devices`.
pub(super) fn requests(reader: &mut Reader<'_>, field: &Field<'_>) -> CdiDevices {
    let mut devices = CdiDevices::default();
    for item in reader.list(field) {
        request(reader, &item, &mut devices);
    }
    devices
}

fn request(reader: &mut Reader<'_>, item: &Field<'_>, devices: &mut CdiDevices) {
    let mut driver = String::new();
    let mut count = None;
    let mut ids = None;
    let mut capabilities = Vec::new();
    for (key, inner) in reader.entries(item, keys::DEVICE_REQUEST) {
        match key {
            "driver" => driver = reader.text(&inner).unwrap_or_default(),
            "count" => {
                count = match reader.text(&inner).as_deref() {
                    None | Some("all" | "-1") => Some(GpuChoice::All),
                    Some(_) => reader
                        .parsed(&inner, "a number of devices, or all")
                        .map(GpuChoice::Count),
                }
            }
            "device_ids" => ids = Some(reader.texts(&inner)),
            _ => capabilities = reader.texts(&inner),
        }
    }
    let ids = ids.filter(|ids| !ids.is_empty());
    if count.is_some() && ids.is_some() {
        return reader.error(item, "count and device_ids cannot both be set");
    }
    let are_names = |ids: &Vec<String>| ids.iter().all(|id| is_device_name(id));
    match ids {
        Some(ids) if driver == "cdi" && are_names(&ids) => devices.names.extend(ids),
        _ if driver == "cdi" => reader.error(
            item,
            "expected device_ids with names such as vendor.com/class=name, which the driver cdi needs",
        ),
        // Reject a request whose capabilities include none of a GPU. An empty list is accepted, since items
        // of `gpus` may omit it.
        _ if !capabilities.is_empty()
            && !capabilities
                .iter()
                .any(|name| matches!(name.as_str(), "gpu" | "compute" | "utility" | "video")) =>
        {
            let message = format!(
                "not supported: devices with the capabilities {}; use driver: cdi and list their names \
                 in device_ids",
                capabilities.join(", ")
            );
            reader.error(item, message);
        }
        ids => devices.gpus.push(GpuRequest {
            vendor: driver,
            choice: ids.map(GpuChoice::Ids).or(count).unwrap_or(GpuChoice::All),
        }),
    }
}

/// Reads `generic_resources` as counts by kind.
pub(super) fn generic(reader: &mut Reader<'_>, field: &Field<'_>) -> BTreeMap<String, u64> {
    let mut reserved = BTreeMap::new();
    for item in reader.list(field) {
        for (_, spec) in reader.entries(&item, keys::GENERIC_RESOURCE) {
            let mut kind = None;
            let mut value = None;
            for (key, inner) in reader.entries(&spec, keys::DISCRETE_RESOURCE) {
                match key {
                    "kind" => kind = reader.text(&inner),
                    _ => value = reader.parsed(&inner, "a number"),
                }
            }
            match (kind, value) {
                (Some(kind), Some(value)) => drop(reserved.insert(kind, value)),
                _ => reader.error(&spec, "expected a kind and a value"),
            }
        }
    }
    reserved
}
