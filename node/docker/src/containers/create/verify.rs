//! Checks a create request as Docker does, with Docker's messages, and applies the rules of older API versions.
//!
//! The managers validate the resulting spec again. These checks exist because clients match the messages.

use super::super::{
    document::{Document, clean_path, is_empty, items, keys, number, remove, text, texts},
    kernel::Kernel,
    resources::{self, reject_first},
};
use crate::error::ApiError;
use serde_json::{Value, json};
use shoal_core::request::validate;
use std::net::IpAddr;

/// Accepted names for Shoal's only runtime.
const RUNTIMES: [&str; 4] = ["", "runc", "shoal", "io.containerd.runc.v2"];

/// Keys of `HostConfig` that Docker carries out and Shoal does not.
const UNSUPPORTED: [&str; 2] = ["CgroupParent", "KernelMemoryTCP"];

/// The shortest duration in a health check, in nanoseconds.
const MIN_HEALTH_DURATION: i64 = 1_000_000;

/// Checks the request, removes the settings that have no effect, and returns the warnings.
pub(super) fn request(
    document: &mut Document,
    version: (u32, u32),
    kernel: &Kernel,
) -> Result<Vec<String>, ApiError> {
    apply_version(document, version)?;
    let Document { config, host, .. } = document;
    check_network_mode(config, host)?;
    check_config(config)?;
    restart_policy(&host["RestartPolicy"])?;
    check_host(host)?;
    check_namespaces(host)?;
    let mut warnings = resources::verify(host, kernel)?;
    reject_first([(
        is_empty(&host["Memory"]) && number(&host["MemorySwap"]) > 0,
        "You should always set the Memory limit when using Memoryswap limit, see usage",
    )])?;
    if host["NetworkMode"] == "host" && !is_empty(&host["PortBindings"]) {
        warnings.push("Published ports are discarded when using host network mode".to_owned());
    }
    // Docker's client sends 0 by default. Only -1 overrides the cluster's limit.
    if number(&host["PidsLimit"]) == 0 {
        host["PidsLimit"] = Value::Null;
    }
    if !is_empty(&config["WorkingDir"]) {
        config["WorkingDir"] = clean_path(text(&config["WorkingDir"])).into();
    }
    // Some clients send an empty string for no command.
    if config["Cmd"] == json!([""]) && is_empty(&config["Entrypoint"]) {
        config["Cmd"] = Value::Null;
    }
    Ok(warnings)
}

pub(in crate::containers) fn restart_policy(policy: &Value) -> Result<(), ApiError> {
    let retries = number(&policy["MaximumRetryCount"]);
    let reason = match text(&policy["Name"]) {
        "on-failure" if retries < 0 => "maximum retry count cannot be negative".to_owned(),
        "no" | "always" | "unless-stopped" if retries != 0 => {
            "maximum retry count can only be used with 'on-failure'".to_owned()
        }
        "" | "no" | "always" | "unless-stopped" | "on-failure" => return Ok(()),
        other => {
            format!("unknown policy '{other}'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'")
        }
    };
    Err(ApiError::bad_request(format!("invalid restart policy: {reason}")))
}

/// Removes or rejects what the client's API version does not have, and applies that version's defaults.
fn apply_version(document: &mut Document, version: (u32, u32)) -> Result<(), ApiError> {
    let Document {
        config,
        host,
        endpoints,
    } = document;
    if version < (1, 25) {
        host["AutoRemove"] = false.into();
    }
    if version < (1, 40) && is_empty(&host["IpcMode"]) {
        host["IpcMode"] = "shareable".into();
    }
    if version < (1, 42) {
        host["ConsoleSize"] = json!([0, 0]);
    } else {
        remove(host, "KernelMemory");
    }
    if version < (1, 43) {
        remove(host, "Annotations");
    }
    if let Some(health) = config.get_mut("Healthcheck")
        && version < (1, 44)
    {
        remove(health, "StartInterval");
    }
    let networks: Vec<&str> = keys(endpoints).map(String::as_str).collect();
    let uses = |options: &str, key: &str| items(&host["Mounts"]).any(|mount| !is_empty(&mount[options][key]));
    reject_first([
        (
            version < (1, 44) && uses("BindOptions", "ReadOnlyForceRecursive"),
            "BindOptions.ReadOnlyForceRecursive needs API v1.44 or newer",
        ),
        (
            version < (1, 44) && networks.len() > 1,
            &format!(
                "Container cannot be created with multiple network endpoints: {}",
                networks.join(", ")
            ),
        ),
        (
            version < (1, 45) && uses("VolumeOptions", "Subpath"),
            "VolumeOptions.Subpath needs API v1.45 or newer",
        ),
    ])
}

fn check_network_mode(config: &Value, host: &Value) -> Result<(), ApiError> {
    let mode = text(&host["NetworkMode"]);
    reject_first([(
        matches!(mode, "container" | "container:"),
        "Invalid network mode: invalid container format container:<name|id>",
    )])?;
    let is_shared = mode.starts_with("container:");
    let conflicts = [
        (is_shared, &config["Hostname"], "hostname and the network mode"),
        (
            is_shared,
            &host["Links"],
            "container type network can't be used with links. This would result in undefined behavior",
        ),
        (is_shared, &host["Dns"], "dns and the network mode"),
        (
            is_shared,
            &host["ExtraHosts"],
            "custom host-to-IP mapping and the network mode",
        ),
        (
            is_shared,
            &host["PortBindings"],
            "port publishing and the container type network mode",
        ),
        (
            is_shared,
            &host["PublishAllPorts"],
            "port publishing and the container type network mode",
        ),
        (
            is_shared,
            &config["ExposedPorts"],
            "port exposing and the container type network mode",
        ),
        (
            host["UTSMode"] == "host",
            &config["Hostname"],
            "hostname and the UTS mode",
        ),
        (
            mode == "host",
            &host["Links"],
            "host type networking can't be used with links. This would result in undefined behavior",
        ),
    ];
    reject_first(conflicts.map(|(applies, value, options)| {
        (
            applies && !is_empty(value),
            format!("conflicting options: {options}"),
        )
    }))
}

fn check_config(config: &Value) -> Result<(), ApiError> {
    let workdir = text(&config["WorkingDir"]);
    let signal = text(&config["StopSignal"]);
    let health = &config["Healthcheck"];
    reject_first([
        (
            is_empty(&config["Image"]),
            "Image: expected an image name, found none",
        ),
        (
            !workdir.is_empty() && !workdir.starts_with('/'),
            &format!("the working directory '{workdir}' is invalid, it needs to be an absolute path"),
        ),
        (
            !signal.is_empty() && !validate::signal(signal).is_empty(),
            &format!("invalid signal: {signal}"),
        ),
        (
            number(&health["Retries"]) < 0,
            "Retries in Healthcheck cannot be negative",
        ),
    ])?;
    if let Some(entry) = texts(&config["Env"]).find(|entry| entry.is_empty() || entry.starts_with('=')) {
        return Err(ApiError::bad_request(format!(
            "invalid environment variable: {entry}"
        )));
    }
    reject_first(
        ["Interval", "Timeout", "StartPeriod", "StartInterval"].map(|key| {
            let is_short = !is_empty(&health[key]) && number(&health[key]) < MIN_HEALTH_DURATION;
            (is_short, format!("{key} in Healthcheck cannot be less than 1ms"))
        }),
    )
}

fn check_host(host: &Value) -> Result<(), ApiError> {
    if let Some(key) = UNSUPPORTED.into_iter().find(|key| !is_empty(&host[*key])) {
        return Err(ApiError::unsupported(format!("HostConfig.{key}")));
    }
    // Clients retry without a quota when they find Docker's phrase.
    reject_first([(
        !is_empty(&host["StorageOpt"]),
        "HostConfig.StorageOpt is not supported by Shoal (in Docker, --storage-opt is supported only for \
         overlay over xfs with 'pquota' mount option)",
    )])?;
    for key in ["CapAdd", "CapDrop"] {
        for name in texts(&host[key]).map(str::to_ascii_uppercase) {
            let bare = name.strip_prefix("CAP_").unwrap_or(&name);
            let is_known = name == "ALL" || validate::CAPABILITIES.contains(&bare);
            reject_first([(
                !is_known,
                format!("invalid {key}: unknown capability: \"CAP_{bare}\""),
            )])?;
        }
    }
    let isolation = text(&host["Isolation"]);
    let runtime = text(&host["Runtime"]);
    let score = number(&host["OomScoreAdj"]);
    reject_first([
        (
            host["AutoRemove"] == true && !matches!(text(&host["RestartPolicy"]["Name"]), "" | "no"),
            "can't create 'AutoRemove' container with restart policy",
        ),
        (
            !isolation.is_empty() && !isolation.eq_ignore_ascii_case("default"),
            &format!("Invalid isolation: {isolation:?} - linux only supports 'default'"),
        ),
        (
            host["Annotations"].get("").is_some(),
            "invalid Annotations: the empty string is not permitted as an annotation key",
        ),
        (number(&host["ShmSize"]) < 0, "SHM size can not be less than 0"),
        (
            !(-1000..=1000).contains(&score),
            &format!("Invalid value {score}, range for oom score adj is [-1000, 1000]"),
        ),
        (
            !RUNTIMES.contains(&runtime),
            &format!("unknown or invalid runtime name: {runtime}"),
        ),
    ])
}

fn check_namespaces(host: &Value) -> Result<(), ApiError> {
    let modes: [(&str, &str, &[&str]); 5] = [
        ("UsernsMode", "USER", &["private", "auto"]),
        ("IpcMode", "IPC", &["none", "private", "shareable", "container:"]),
        ("PidMode", "PID", &["private", "container:"]),
        ("UTSMode", "UTS", &[]),
        ("CgroupnsMode", "cgroup namespace", &["private"]),
    ];
    reject_first(modes.map(|(key, name, valid)| {
        let mode = text(&host[key]);
        let kind = mode.split_inclusive(':').next().unwrap_or_default();
        let is_valid = matches!(mode, "" | "host") || valid.contains(&kind) && mode != "container:";
        (!is_valid, format!("invalid {name} mode: {mode}"))
    }))
}

/// Parses an entry of `ExtraHosts` into its name and address.
pub(super) fn extra_host(entry: &str) -> Result<(String, String), ApiError> {
    let pair = entry.split_once('=').or_else(|| entry.split_once(':'));
    let Some((name, address)) = pair.filter(|(name, _)| !name.is_empty()) else {
        return Err(ApiError::bad_request(format!(
            "bad format for add-host: {entry:?}"
        )));
    };
    let address = address.trim_matches(['[', ']']);
    let is_valid = address == "host-gateway" || address.parse::<IpAddr>().is_ok();
    reject_first([(!is_valid, format!("invalid IP address in add-host: {address:?}"))])?;
    Ok((name.to_owned(), address.to_owned()))
}
