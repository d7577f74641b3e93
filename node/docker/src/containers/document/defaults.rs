//! Completes a document with the image's configuration and Docker's defaults.

use super::{Document, is_empty, number, schema::CONFIG, text, texts};
use crate::containers::kernel::Kernel;
use serde_json::{Value, json};

pub(in crate::containers) const DEFAULT_SHM_SIZE: i64 = 64 << 20;

/// The paths that the runtime masks by default on every host.
#[rustfmt::skip]
pub(in crate::containers) const MASKED_PATHS: [&str; 12] = [
    "/proc/asound", "/proc/acpi", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/timer_list",
    "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware", "/sys/devices/virtual/powercap",
    "/proc/interrupts",
];

/// The paths that the runtime makes read-only by default.
pub(in crate::containers) const READ_ONLY_PATHS: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

impl Document {
    /// Fills in what the request leaves open. `image` is the `config` object of the OCI image configuration.
    pub(in crate::containers) fn complete(&mut self, image: &Value, kernel: &Kernel) {
        // Ignore a malformed image configuration: the runtime reports it at the start.
        merge_image(&mut self.config, &CONFIG.decode(image, "").unwrap_or_default());
        add_host_defaults(&mut self.host, kernel);
    }

    /// Returns the program and its arguments.
    pub(in crate::containers) fn command(&self) -> Vec<&str> {
        texts(&self.config["Entrypoint"])
            .chain(texts(&self.config["Cmd"]))
            .collect()
    }
}

fn merge_image(config: &mut Value, image: &Value) {
    for key in ["User", "WorkingDir", "StopSignal"] {
        inherit(config, image, key);
    }
    for key in ["ExposedPorts", "Volumes", "Labels", "Healthcheck"] {
        let entries = image[key].as_object().into_iter().flatten();
        for (name, value) in entries {
            if config[key].get(name).is_none() {
                config[key][name] = value.clone();
            }
        }
    }
    if is_empty(&config["Volumes"]) {
        config["Volumes"] = Value::Null;
    }
    if config["Labels"].is_null() {
        config["Labels"] = json!({});
    }
    let env = merge_env(&config["Env"], &image["Env"]);
    config["Env"] = if env.is_empty() { Value::Null } else { env.into() };
    // An entrypoint discards the image's command. An empty list only discards the image's entrypoint.
    if is_empty(&config["Entrypoint"]) {
        inherit(config, image, "Cmd");
    }
    if config["Entrypoint"].is_null() {
        inherit(config, image, "Entrypoint");
    }
    if config["Entrypoint"] == json!([""]) {
        config["Entrypoint"] = Value::Null;
    }
}

fn inherit(config: &mut Value, image: &Value, key: &str) {
    if is_empty(&config[key]) && !is_empty(&image[key]) {
        config[key] = image[key].clone();
    }
}

/// Returns the container's variables, followed by the image's that it neither sets nor unsets.
fn merge_env(own: &Value, image: &Value) -> Vec<String> {
    fn name(entry: &str) -> &str {
        entry.split_once('=').map_or(entry, |(name, _)| name)
    }
    let names: std::collections::BTreeSet<&str> = texts(own).map(name).collect();
    let inherited = texts(image).filter(|entry| !names.contains(name(entry)));
    texts(own).chain(inherited).map(str::to_owned).collect()
}

fn add_host_defaults(host: &mut Value, kernel: &Kernel) {
    let swap = number(&host["Memory"]).saturating_mul(2);
    for (key, default) in [
        ("MemorySwap", json!(swap)),
        ("ShmSize", json!(DEFAULT_SHM_SIZE)),
        ("IpcMode", json!("private")),
        ("CgroupnsMode", json!(kernel.default_cgroup_namespace())),
        ("Runtime", json!("runc")),
    ] {
        if is_empty(&host[key]) {
            host[key] = default;
        }
    }
    if matches!(text(&host["NetworkMode"]), "" | "default") {
        host["NetworkMode"] = "bridge".into();
    }
    let log = &mut host["LogConfig"];
    if is_empty(&log["Type"]) {
        log["Type"] = "json-file".into();
    }
    if log["Config"].is_null() {
        log["Config"] = json!({});
    }
    if host["OomKillDisable"].is_null() && !kernel.cgroup_v2 {
        host["OomKillDisable"] = false.into();
    }
    let is_privileged = host["Privileged"] == true;
    for (key, default) in [
        ("MaskedPaths", &MASKED_PATHS[..]),
        ("ReadonlyPaths", &READ_ONLY_PATHS),
    ] {
        if host[key].is_null() && !is_privileged {
            host[key] = json!(default);
        }
    }
    // Docker turns off SELinux labels for a container with access to the host.
    let uses_host = is_privileged || host["IpcMode"] == "host" || host["PidMode"] == "host";
    if uses_host && !texts(&host["SecurityOpt"]).any(|option| option.starts_with("label=")) {
        let options: Value = texts(&host["SecurityOpt"]).chain(["label=disable"]).collect();
        host["SecurityOpt"] = options;
    }
}
