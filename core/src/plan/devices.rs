//! Selects the CDI devices that a container gets on a node.
//!
//! The scheduler calls it with the devices that nodes report, the worker with those present when it creates
//! the container.

use crate::model::{CdiDevices, GpuChoice, GpuRequest};
use std::collections::BTreeSet;

/// The CDI class of GPUs, which follows the vendor: `nvidia.com/gpu`.
const GPU: &str = "/gpu";

/// The device name that vendor tools use for all devices of a kind.
const ALL: &str = "all";

/// The vendor preferred when a node has several and the request names none, as in Docker.
const PREFERRED_VENDOR: &str = "nvidia.com";

/// Returns whether `text` is a fully qualified CDI device name, `vendor.com/class=name`.
pub fn is_device_name(text: &str) -> bool {
    let Some((kind, name)) = text.split_once('=') else {
        return false;
    };
    let Some((vendor, class)) = kind.split_once('/') else {
        return false;
    };
    let starts = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic());
    let is_valid_part = |text: &str, also: &str| {
        let edge = |c: char| c.is_ascii_alphanumeric();
        text.starts_with(edge)
            && text.ends_with(edge)
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || also.contains(c))
    };
    starts(vendor)
        && is_valid_part(vendor, "_-.")
        && starts(class)
        && is_valid_part(class, "_-")
        && is_valid_part(name, "_-.:")
}

/// Returns the deduplicated full names of the requested devices. The error describes the first request that
/// the devices in `present` cannot satisfy.
pub fn choose(requested: &CdiDevices, present: &[String]) -> Result<Vec<String>, String> {
    let mut chosen = Vec::new();
    for name in &requested.names {
        if !present.contains(name) {
            return Err(format!("device {name}"));
        }
        chosen.push(name.clone());
    }
    for request in &requested.gpus {
        chosen.extend(gpus(request, present).ok_or_else(|| describe(request))?);
    }
    let mut seen = BTreeSet::new();
    chosen.retain(|name| seen.insert(name.clone()));
    Ok(chosen)
}

/// Describes each requested device, in the terms of the CLI flags.
pub(crate) fn describe_all(requested: &CdiDevices) -> impl Iterator<Item = String> {
    let names = requested.names.iter().map(|name| format!("device {name}"));
    names.chain(requested.gpus.iter().map(describe))
}

fn describe(request: &GpuRequest) -> String {
    let vendor = match request.vendor.as_str() {
        "" => String::new(),
        vendor => format!("{vendor} "),
    };
    match &request.choice {
        GpuChoice::All => format!("all {vendor}GPUs"),
        GpuChoice::Count(1) => format!("1 {vendor}GPU"),
        GpuChoice::Count(count) => format!("{count} {vendor}GPUs"),
        GpuChoice::Ids(ids) => format!("{vendor}GPU {}", ids.join(", ")),
    }
}

/// Returns the GPUs for a request, or `None` if no vendor's devices satisfy it.
fn gpus(request: &GpuRequest, present: &[String]) -> Option<Vec<String>> {
    let kinds: BTreeSet<&str> = present
        .iter()
        .filter_map(|name| name.split_once('=').map(|(kind, _)| kind))
        .filter(|kind| kind.ends_with(GPU))
        .collect();
    let mut kinds: Vec<&str> = match request.vendor.as_str() {
        "" => kinds.into_iter().collect(),
        vendor => {
            let named = |kind: &&str| {
                let owner = kind.strip_suffix(GPU).unwrap_or(kind);
                owner == vendor || owner.strip_suffix(".com") == Some(vendor)
            };
            kinds.into_iter().filter(named).collect()
        }
    };
    kinds.sort_by_key(|kind| !kind.starts_with(PREFERRED_VENDOR));
    kinds
        .into_iter()
        .find_map(|kind| of_kind(kind, &request.choice, present))
}

fn of_kind(kind: &str, choice: &GpuChoice, present: &[String]) -> Option<Vec<String>> {
    let names: Vec<&str> = present
        .iter()
        .filter_map(|name| name.strip_prefix(kind)?.strip_prefix('='))
        .collect();
    let full = |name: &str| format!("{kind}={name}");
    // A GPU is listed under both its index and its UUID; count only the indices.
    let mut indices: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    indices.sort_unstable();
    let has_all = names.contains(&ALL);
    match choice {
        GpuChoice::All if has_all => Some(vec![full(ALL)]),
        GpuChoice::All if indices.is_empty() => Some(names.into_iter().map(full).collect()),
        GpuChoice::All => Some(indices.iter().map(|index| full(&index.to_string())).collect()),
        // A driver that does not distinguish GPUs exposes a single `all` device.
        GpuChoice::Count(count) if indices.is_empty() && has_all && *count > 0 => Some(vec![full(ALL)]),
        GpuChoice::Count(count) => {
            let count = usize::try_from(*count).ok()?;
            let first = indices.get(..count)?;
            Some(first.iter().map(|index| full(&index.to_string())).collect())
        }
        GpuChoice::Ids(ids) => {
            let found = ids.iter().map(|id| {
                let id = id
                    .strip_prefix(kind)
                    .and_then(|id| id.strip_prefix('='))
                    .unwrap_or(id);
                names.contains(&id).then(|| full(id))
            });
            found.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn device_names_follow_cdi_spec() {
        for (text, valid) in [
            ("nvidia.com/gpu=0", true),
            ("nvidia.com/gpu=GPU-1f0e:3", true),
            ("vendor.com/net-card=mlx_0.1", true),
            ("vendor/class=all", true),
            ("nvidia.com/gpu", false),
            ("gpu=0", false),
            ("/gpu=0", false),
            ("nvidia.com/=0", false),
            ("nvidia.com/gpu=", false),
            ("nvidia.com/gpu=0,1", false),
            ("nvidia.com/a/b=0", false),
            ("/dev/sda", false),
            ("", false),
        ] {
            assert_eq!(is_device_name(text), valid, "{text}");
        }
    }

    #[test]
    fn selects_gpus_like_docker() {
        let nvidia = texts(&[
            "nvidia.com/gpu=0",
            "nvidia.com/gpu=1",
            "nvidia.com/gpu=GPU-a",
            "nvidia.com/gpu=GPU-b",
            "nvidia.com/gpu=all",
        ]);
        let both = [texts(&["amd.com/gpu=0", "amd.com/nic=9"]), nvidia.clone()].concat();
        let amd = texts(&["amd.com/gpu=10", "amd.com/gpu=2"]);
        let ids = |names: &[&str]| GpuChoice::Ids(texts(names));
        for (vendor, choice, present, expect) in [
            ("", GpuChoice::All, &nvidia, Some("nvidia.com/gpu=all")),
            ("", GpuChoice::All, &amd, Some("amd.com/gpu=2 amd.com/gpu=10")),
            (
                "",
                GpuChoice::Count(2),
                &both,
                Some("nvidia.com/gpu=0 nvidia.com/gpu=1"),
            ),
            ("", GpuChoice::Count(3), &both, None),
            ("amd", GpuChoice::Count(1), &both, Some("amd.com/gpu=0")),
            ("amd.com", GpuChoice::All, &nvidia, None),
            (
                "",
                ids(&["1", "GPU-a"]),
                &both,
                Some("nvidia.com/gpu=1 nvidia.com/gpu=GPU-a"),
            ),
            ("", ids(&["nvidia.com/gpu=1"]), &both, Some("nvidia.com/gpu=1")),
            ("nvidia", ids(&["7"]), &both, None),
            ("", GpuChoice::All, &texts(&["vendor.com/nic=0"]), None),
            (
                "",
                GpuChoice::Count(1),
                &texts(&["nvidia.com/gpu=all"]),
                Some("nvidia.com/gpu=all"),
            ),
        ] {
            let requested = CdiDevices {
                names: Vec::new(),
                gpus: vec![GpuRequest {
                    vendor: vendor.to_owned(),
                    choice,
                }],
            };
            let chosen = choose(&requested, present).ok().map(|names| names.join(" "));
            assert_eq!(chosen.as_deref(), expect, "{requested:?}");
        }
    }

    #[test]
    fn error_names_missing_device() {
        let mut requested = CdiDevices {
            names: texts(&["a.com/b=1", "a.com/b=1"]),
            gpus: Vec::new(),
        };
        let present = texts(&["a.com/b=1"]);
        assert_eq!(choose(&requested, &present), Ok(present.clone()));
        assert_eq!(choose(&requested, &[]), Err("device a.com/b=1".to_owned()));
        requested.gpus.push(GpuRequest {
            vendor: "nvidia".to_owned(),
            choice: GpuChoice::Count(2),
        });
        assert_eq!(choose(&requested, &present), Err("2 nvidia GPUs".to_owned()));
    }
}
