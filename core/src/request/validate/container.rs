//! Validates a task's container spec: image, command and environment, mounts, limits and health check.
//!
//! Lower bounds match Swarm's. Only the node can check whether a user, path or program exists.

use super::{
    FieldErrors, MAX_GENERIC_KINDS, MAX_NAME_BYTES, MAX_TEXT_BYTES, capabilities, hooks, is_generic_kind,
    labels, names, network, payload,
};
use crate::{
    model::{
        BindRecursive, BlockIo, Bytes, ContainerSpec, CpuNanos, GpuChoice, GpuRequest, HealthCheck,
        HealthTest, IpcMode, Labels, LogSpec, Mount, MountSource, Propagation, ServiceSpec, TaskSpec,
        seccomp,
    },
    plan::devices::is_device_name,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

/// Swarm's minimum, a thousandth of a core.
const MIN_CPU: CpuNanos = CpuNanos(1_000_000);
/// Swarm's minimum, 4 MiB.
const MIN_MEMORY: Bytes = Bytes(4 << 20);
/// Swarm's minimum for all health check durations.
const MIN_HEALTH: Duration = Duration::from_millis(1);
/// Linux's limit of 64, minus one for programs that count the NUL.
const MAX_HOSTNAME: usize = 63;
/// Maximum CDI devices per container. A node with eight GPUs of seven partitions each has 56.
const MAX_CDI_DEVICES: usize = 256;
/// The kernel's original range of I/O weights, which Docker also uses.
const IO_WEIGHTS: RangeInclusive<u16> = 10..=1000;
/// Maximum block devices with limits per service.
const MAX_IO_DEVICES: usize = 64;
/// Maximum stop grace period. Ten minutes is customary for databases in Kubernetes; an hour leaves a margin.
const MAX_GRACE: Duration = Duration::from_secs(3600);

/// Minimum log file size. Smaller files would rotate every few lines.
const MIN_LOG: Bytes = Bytes(1 << 10);
/// Maximum log files per container. Reading the log visits each one.
const MAX_LOG_FILES: u32 = 1000;

/// Validates a service's task spec. `service_labels` are the labels visible to templates.
pub(super) fn check(errors: &mut FieldErrors, service: &ServiceSpec, service_labels: Labels) {
    let task = &service.task;
    let is_standalone = service.own.is_some();
    let spec = &crate::model::templates::expand_sample(&mut errors.list, &task.container, service_labels);
    image(
        errors,
        ("task.container.image", &spec.image),
        ("task.container.image_digest", spec.image_digest.as_deref()),
    );
    program(errors, spec, is_standalone);
    super::sandbox::check(errors, spec);
    labels(errors, "task.container.labels", &spec.shown_labels());
    labels(errors, "task.container.annotations", &spec.annotations);
    let mounted = mounts(errors, spec);
    payload::uses(errors, spec, mounted);
    devices(errors, spec);
    device_and_profile_names(errors, spec);
    generic(errors, task);
    resources(errors, task);
    limits(errors, spec);
    capabilities::check(errors, "task.container.cap_add", &spec.cap_add);
    capabilities::check(errors, "task.container.cap_drop", &spec.cap_drop);
    network::mac_address(errors, spec);
    network::uses(errors, task, is_standalone);
    network::dns(errors, &spec.dns);
    network::hosts(errors, &spec.extra_hosts);
    if let Some(health) = &spec.health {
        self::health(errors, health);
    }
    hooks::check(errors, spec);
    shared_namespaces(errors, spec);
    seccomp_profile(errors, spec);
}

fn seccomp_profile(errors: &mut FieldErrors, spec: &ContainerSpec) {
    const FIELD: &str = "task.container.seccomp_profile";
    let Some(profile) = &spec.seccomp_profile else {
        return;
    };
    if spec.seccomp_unconfined {
        errors.expected(FIELD, "either a profile or seccomp=unconfined", "both");
    }
    if let Err(error) = seccomp::check(profile) {
        errors.invalid(FIELD, error.to_string());
    }
}

/// Validates PID and IPC namespace sharing. `network::uses` validates network sharing.
fn shared_namespaces(errors: &mut FieldErrors, spec: &ContainerSpec) {
    for (field, other, uses_host) in [
        ("pid_service", &spec.pid_service, spec.host_pid),
        ("ipc_service", &spec.ipc_service, spec.ipc == IpcMode::Host),
    ] {
        let Some(other) = other else { continue };
        let field = format!("task.container.{field}");
        if other.is_empty() || other.len() > MAX_NAME_BYTES {
            errors.expected(field.as_str(), "a service's name", format!("{other:.64?}"));
        }
        if uses_host {
            errors.invalid(
                field.as_str(),
                "cannot share both the host's namespace and another service's",
            );
        }
        // Require one service for all shared namespaces: containers of two services might be on different
        // nodes.
        if let Some(first) = spec.shares_with().filter(|first| first != other) {
            errors.invalid(
                field,
                format!(
                    "network, PID and IPC namespaces must be shared with the same service, found {first:?} \
                     too"
                ),
            );
        }
    }
}

/// Validates an image reference and its digest, each given with its field path.
fn image(
    errors: &mut FieldErrors,
    (field, image): (&str, &str),
    (digest_field, digest): (&str, Option<&str>),
) {
    let bad = |c: char| c.is_whitespace() || c.is_control();
    if image.is_empty() || image.len() > 512 || image.contains(bad) {
        errors.expected(
            field,
            "an image reference such as nginx:1.27",
            format!("{image:?}"),
        );
    }
    if let Some(digest) = digest {
        let hex = digest.strip_prefix("sha256:").unwrap_or("");
        if hex.len() != 64 || !hex.bytes().all(|b| b.is_ascii_hexdigit()) {
            errors.expected(digest_field, "sha256: and 64 hex digits", format!("{digest:?}"));
        }
    }
}

fn program(errors: &mut FieldErrors, spec: &ContainerSpec, is_standalone: bool) {
    for (field, words) in [("command", &spec.command), ("args", &spec.args)] {
        for (n, word) in words.iter().flatten().enumerate() {
            names::check_no_nul(errors, &format!("task.container.{field}[{n}]"), word);
        }
    }
    environment(errors, "task.container", &spec.env);
    if let Some(workdir) = &spec.workdir {
        names::check_absolute(errors, "task.container.workdir", workdir);
    }
    if let Some(user) = &spec.user {
        names::check_user(errors, "task.container.user", user);
    }
    if let Some(signal) = &spec.stop_signal {
        names::check_signal(errors, "task.container.stop_signal", signal);
    }
    // No update or drain waits for a standalone container, so it may take any time to stop.
    if let Some(grace) = spec
        .stop_grace
        .filter(|grace| *grace > MAX_GRACE && !is_standalone)
    {
        errors.expected("task.container.stop_grace", "at most 1h", format!("{grace:?}"));
    }
    // The name goes into /etc/hosts, and Linux limits host names to 64 characters.
    if let Some(hostname) = &spec.hostname {
        if hostname.len() > MAX_HOSTNAME {
            errors.expected("task.container.hostname", "at most 63 characters", hostname.len());
        }
        names::check_dns(errors, "task.container.hostname", hostname);
    }
    if let Some(domain) = &spec.domainname {
        if domain.len() > MAX_HOSTNAME {
            errors.expected("task.container.domainname", "at most 63 characters", domain.len());
        }
        names::check_dns(errors, "task.container.domainname", domain);
    }
}

/// Validates environment variables. `owner` is the path of the parent field.
pub(super) fn environment(errors: &mut FieldErrors, owner: &str, env: &BTreeMap<String, String>) {
    for (name, value) in env {
        if name.is_empty() || name.contains(['=', '\0']) {
            errors.expected(
                format!("{owner}.env"),
                "names without '=' and NUL",
                format!("{name:?}"),
            );
        }
        names::check_no_nul(errors, &format!("{owner}.env.{name}"), value);
    }
    let bytes: usize = env.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_TEXT_BYTES {
        errors.expected(
            format!("{owner}.env"),
            "at most 64 KiB in all",
            format!("{bytes} bytes"),
        );
    }
}

/// Returns whether every node's runtime would refuse the mount target. It allows only the files that LXCFS provides.
fn covers_proc(target: &str) -> bool {
    let allowed = [
        "cpuinfo",
        "diskstats",
        "loadavg",
        "meminfo",
        "net/dev",
        "slabinfo",
        "stat",
        "swaps",
        "uptime",
    ];
    let inner = std::path::Path::new(target).strip_prefix("/proc");
    inner.is_ok_and(|inner| !allowed.iter().any(|file| inner == std::path::Path::new(file)))
}

fn mounts<'a>(errors: &mut FieldErrors, spec: &'a ContainerSpec) -> BTreeSet<&'a str> {
    let mut targets = BTreeSet::new();
    for (n, mount) in spec.mounts.iter().enumerate() {
        let field = |name: &str| format!("task.container.mounts[{n}].{name}");
        names::check_absolute(errors, &field("target"), &mount.target);
        let target = mount.target.trim_end_matches('/');
        if target.is_empty() && mount.target.starts_with('/') {
            errors.invalid(
                field("target"),
                "the root of the container cannot be mounted over",
            );
        }
        if covers_proc(target) {
            let message = format!(
                "{target} cannot be mounted over, since the container's confinement relies on /proc; use a target such as /host/proc"
            );
            errors.invalid(field("target"), message);
        }
        if !targets.insert(target) {
            errors.invalid(field("target"), format!("{target:?} is mounted twice"));
        }
        match &mount.source {
            MountSource::Bind { path, .. } => {
                names::check_absolute(errors, &field("source"), path);
                submounts(errors, field("recursive"), mount);
            }
            MountSource::Volume {
                name,
                subpath,
                driver,
                ..
            } => {
                volume_driver(errors, &field("source"), &driver.name);
                if let Some(name) = name {
                    names::check_volume(errors, &field("source"), name);
                }
                if let Some(subpath) = subpath {
                    names::check_relative(errors, &field("subpath"), subpath);
                }
            }
            MountSource::Tmpfs { mode, .. } => {
                if mode.is_some_and(|mode| mode > 0o7777) {
                    errors.expected(
                        field("mode"),
                        "at most 7777 (octal)",
                        format!("{:o}", mode.unwrap_or(0)),
                    );
                }
            }
            MountSource::Image {
                image,
                digest,
                subpath,
            } => {
                let digest = (&*field("digest"), digest.as_deref());
                self::image(errors, (&field("source"), image), digest);
                if let Some(subpath) = subpath {
                    names::check_relative(errors, &field("subpath"), subpath);
                }
                if !mount.read_only {
                    errors.invalid(field("read_only"), "an image mount must be read-only");
                }
            }
        }
    }
    targets
}

/// Checks that `bind-recursive=readonly` can be enforced: mounts that propagate in later would be writable.
fn submounts(errors: &mut FieldErrors, field: String, mount: &Mount) {
    if let MountSource::Bind {
        propagation,
        recursive,
        ..
    } = mount.source
        && recursive == BindRecursive::Readonly
        && !(mount.read_only && propagation == Propagation::Private)
    {
        errors.invalid(
            field,
            "readonly needs a read-only bind with the propagation rprivate",
        );
    }
}

/// Checks that a volume driver is `local` or could be a plugin's name, which is a file name or an image reference.
fn volume_driver(errors: &mut FieldErrors, field: &str, driver: &str) {
    let is_valid = driver.len() <= 255
        && !driver.starts_with(|c: char| !c.is_ascii_alphanumeric())
        && driver
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c));
    if !is_valid {
        errors.expected(
            field,
            "\"local\" or a plugin's name as the volume driver",
            format!("{driver:?}"),
        );
    }
}

fn devices(errors: &mut FieldErrors, spec: &ContainerSpec) {
    for (n, device) in spec.devices.iter().enumerate() {
        let field = |name: &str| format!("task.container.devices[{n}].{name}");
        names::check_absolute(errors, &field("host_path"), &device.host_path);
        names::check_absolute(errors, &field("path"), &device.path);
        let known = device.permissions.chars().all(|c| "rwm".contains(c));
        if !known || device.permissions.is_empty() {
            let found = format!("{:?}", device.permissions);
            errors.expected(field("permissions"), "some of r, w and m", found);
        }
    }
}

/// Validates CDI device names, GPU requests and the AppArmor profile name.
fn device_and_profile_names(errors: &mut FieldErrors, spec: &ContainerSpec) {
    let is_word = |text: &str| {
        let plain = |c: char| !c.is_whitespace() && !c.is_control();
        (1..=MAX_NAME_BYTES).contains(&text.len()) && text.chars().all(plain)
    };
    let requested = &spec.cdi;
    let ids = |request: &GpuRequest| match &request.choice {
        GpuChoice::Ids(ids) => ids.len(),
        GpuChoice::All | GpuChoice::Count(_) => 1,
    };
    let count = requested.names.len() + requested.gpus.iter().map(ids).sum::<usize>();
    if count > MAX_CDI_DEVICES {
        errors.expected("task.container.cdi", "at most 256 devices", count);
    }
    for (n, name) in requested.names.iter().enumerate() {
        if !is_device_name(name) || name.len() > MAX_NAME_BYTES {
            errors.expected(
                format!("task.container.cdi.names[{n}]"),
                "the name of a CDI device, such as vendor.com/class=name",
                format!("{name:.64?}"),
            );
        }
    }
    for (n, request) in requested.gpus.iter().enumerate() {
        let field = |part: &str| format!("task.container.cdi.gpus[{n}].{part}");
        if !request.vendor.is_empty() && !is_word(&request.vendor) {
            errors.expected(
                field("vendor"),
                "a word such as nvidia",
                format!("{:.64?}", request.vendor),
            );
        }
        if let GpuChoice::Ids(ids) = &request.choice
            && let Some(id) = ids.iter().find(|id| !is_word(id))
        {
            errors.expected(field("ids"), "an index or a UUID", format!("{id:.64?}"));
        }
    }
    if let Some(profile) = spec.apparmor.as_ref().filter(|profile| !is_word(profile)) {
        errors.expected(
            "task.container.apparmor",
            "the name of a profile, or unconfined",
            format!("{profile:.64?}"),
        );
    }
}

fn generic(errors: &mut FieldErrors, task: &TaskSpec) {
    let field = "task.generic_reservations";
    if task.generic_reservations.len() > MAX_GENERIC_KINDS {
        errors.expected(field, "at most 64 kinds", task.generic_reservations.len());
    }
    for kind in task
        .generic_reservations
        .keys()
        .filter(|kind| !is_generic_kind(kind))
    {
        errors.expected(field, "a kind such as gpu", format!("{kind:.64?}"));
    }
}

fn resources(errors: &mut FieldErrors, task: &TaskSpec) {
    let reserved = &task.reservations;
    let limits = &task.container.limits;
    for (field, cpu) in [
        ("reservations", Some(reserved.cpu)),
        ("container.limits", limits.cpu),
    ] {
        let requested = cpu.unwrap_or_default();
        if requested.0 != 0 && requested < MIN_CPU {
            errors.expected(
                format!("task.{field}.cpu"),
                "at least 0.001",
                format!("{} nanos", requested.0),
            );
        }
    }
    for (field, memory) in [
        ("reservations", Some(reserved.memory)),
        ("container.limits", limits.memory),
    ] {
        let requested = memory.unwrap_or_default();
        if requested.0 != 0 && requested < MIN_MEMORY {
            errors.expected(format!("task.{field}.memory"), "at least 4MiB", requested);
        }
    }
    if limits
        .cpu
        .is_some_and(|limit| limit.0 != 0 && limit < reserved.cpu)
    {
        errors.invalid("task.reservations.cpu", "the reservation exceeds the limit");
    }
    if limits
        .memory
        .is_some_and(|limit| limit.0 != 0 && limit < reserved.memory)
    {
        errors.invalid("task.reservations.memory", "the reservation exceeds the limit");
    }
}

fn limits(errors: &mut FieldErrors, spec: &ContainerSpec) {
    for (name, limit) in &spec.ulimits {
        if limit.soft > limit.hard {
            errors.expected(
                format!("task.container.ulimits.{name}"),
                "a soft limit not above the hard one",
                format!("{} above {}", limit.soft, limit.hard),
            );
        }
    }
    if !(-1000..=1000).contains(&spec.oom_score_adj) {
        errors.expected(
            "task.container.oom_score_adj",
            "-1000 to 1000",
            spec.oom_score_adj,
        );
    }
    swap(errors, spec);
    log(errors, &spec.log);
    block_io(errors, &spec.block_io);
}

fn block_io(errors: &mut FieldErrors, block_io: &BlockIo) {
    let weight = |errors: &mut FieldErrors, field: String, weight: Option<u16>| {
        if let Some(weight) = weight.filter(|weight| !IO_WEIGHTS.contains(weight)) {
            errors.expected(field, "10 to 1000", weight);
        }
    };
    weight(
        errors,
        "task.container.block_io.weight".to_owned(),
        block_io.weight,
    );
    if block_io.devices.len() > MAX_IO_DEVICES {
        let count = block_io.devices.len();
        errors.expected("task.container.block_io.devices", "at most 64", count);
    }
    for (path, device) in &block_io.devices {
        let field = format!("task.container.block_io.devices[{path:.64}]");
        names::check_absolute(errors, &field, path);
        weight(errors, format!("{field}.weight"), device.weight);
        let limits = [
            device.read_bps,
            device.write_bps,
            device.read_iops,
            device.write_iops,
        ];
        if limits.contains(&Some(0)) {
            errors.expected(field, "a limit of at least 1 a second", 0);
        }
    }
}

fn log(errors: &mut FieldErrors, log: &LogSpec) {
    if let Some(size) = log.max_size.filter(|size| *size < MIN_LOG) {
        errors.expected("task.container.log.max_size", "at least 1KiB", size);
    }
    if let Some(files) = log.max_files.filter(|files| !(1..=MAX_LOG_FILES).contains(files)) {
        errors.expected("task.container.log.max_files", "1 to 1000", files);
    }
}

/// Validates the swap settings against Docker's bounds.
fn swap(errors: &mut FieldErrors, spec: &ContainerSpec) {
    if let Some(swappiness) = spec.memory_swappiness.filter(|percent| *percent > 100) {
        errors.expected("task.container.memory_swappiness", "0 to 100", swappiness);
    }
    let Some(total) = spec.memory_swap else { return };
    let field = "task.container.memory_swap";
    let memory = spec.limits.memory.filter(|limit| limit.0 != 0);
    match (memory, u64::try_from(total)) {
        (None, Ok(_)) => errors.invalid(field, "a swap limit requires a memory limit"),
        (Some(memory), Ok(total)) if total < memory.0 => errors.expected(
            field,
            &format!("at least the memory limit, {memory}, since it counts memory and swap together"),
            Bytes(total),
        ),
        (_, Err(_)) if total != -1 => {
            errors.expected(field, "a number of bytes, or -1 for unlimited swap", total);
        }
        _ => {}
    }
}

fn health(errors: &mut FieldErrors, health: &HealthCheck) {
    let timings = [
        ("interval", health.interval),
        ("timeout", health.timeout),
        ("start_period", health.start_period),
        ("start_interval", health.start_interval),
    ];
    for (name, value) in timings {
        let field = format!("task.container.health.{name}");
        if let Some(value) = value.filter(|value| *value != Duration::ZERO && *value < MIN_HEALTH) {
            errors.expected(field, "at least 1ms", format!("{value:?}"));
        }
    }
    let empty = match &health.test {
        Some(HealthTest::Cmd(words)) => words.is_empty(),
        Some(HealthTest::CmdShell(line)) => line.is_empty(),
        Some(HealthTest::None) | None => false,
    };
    if empty {
        errors.invalid("task.container.health.test", "expected a command, found none");
    }
}
