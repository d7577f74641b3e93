//! The checks of a task's container: image, texts that reach exec, mounts, limits, health.
//!
//! Lower bounds are Swarm's. Whether a user, a path or a program exists is known on the node alone.

use super::{
    Faults, MAX_GENERIC_KINDS, MAX_TEXT_BYTES, MAX_WORD_BYTES, capabilities, hooks, is_kind, labels, names,
    network, payload,
};
use crate::{
    devices::is_device_name,
    model::{
        BindRecursive, BlockIo, Bytes, ContainerSpec, CpuNanos, GpuChoice, GpuRequest, HealthCheck,
        HealthTest, IpcMode, Labels, LogSpec, Mount, MountSource, Propagation, TaskSpec,
    },
    seccomp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

/// Swarm's least: a thousandth of a core.
const MIN_CPU: CpuNanos = CpuNanos(1_000_000);
/// Swarm's least, 4 MiB.
const MIN_MEMORY: Bytes = Bytes(4 << 20);
/// Swarm's least of every health timing.
const MIN_HEALTH: Duration = Duration::from_millis(1);
/// What Linux allows, without a character for programs that count the NUL.
const MAX_HOSTNAME: usize = 63;
/// CDI devices of one container: a node with eight graphics cards that are each divided into seven has 56.
const MAX_CDI_DEVICES: usize = 256;
/// The kernel's bounds since the first of its schedulers that knew weights; Docker's too.
const IO_WEIGHTS: RangeInclusive<u16> = 10..=1000;
/// Disks of one node that one service has limits for.
const MAX_IO_DEVICES: usize = 64;
/// Ten minutes is Kubernetes' custom for databases; an hour leaves room and still ends.
const MAX_GRACE: Duration = Duration::from_secs(3600);

/// Smaller log files would be begun with every few lines.
const MIN_LOG: Bytes = Bytes(1 << 10);
/// Each is looked at when the log is read.
const MAX_LOG_FILES: u32 = 1000;

/// `service_labels` are those that placeholders see.
pub(super) fn check(faults: &mut Faults, task: &TaskSpec, service_labels: Labels) {
    let spec = &crate::placeholders::checked(&mut faults.found, &task.container, service_labels);
    image(
        faults,
        ("task.container.image", &spec.image),
        ("task.container.image_digest", spec.image_digest.as_deref()),
    );
    program(faults, spec);
    labels(faults, "task.container.labels", &spec.labels);
    labels(faults, "task.container.annotations", &spec.annotations);
    let mounted = mounts(faults, spec);
    payload::uses(faults, &spec.payloads, mounted);
    devices(faults, spec);
    named(faults, spec);
    generic(faults, task);
    amounts(faults, task);
    limits(faults, spec);
    capabilities::check(faults, "task.container.cap_add", &spec.cap_add);
    capabilities::check(faults, "task.container.cap_drop", &spec.cap_drop);
    network::mac_address(faults, spec);
    network::uses(faults, task);
    network::dns(faults, &spec.dns);
    network::hosts(faults, &spec.extra_hosts);
    if let Some(health) = &spec.health {
        self::health(faults, health);
    }
    hooks::check(faults, spec);
    shared_namespaces(faults, spec);
    seccomp_profile(faults, spec);
}

fn seccomp_profile(faults: &mut Faults, spec: &ContainerSpec) {
    const FIELD: &str = "task.container.seccomp_profile";
    let Some(profile) = &spec.seccomp_profile else {
        return;
    };
    if spec.seccomp_unconfined {
        faults.expected(FIELD, "either a profile or seccomp=unconfined", "both");
    }
    if let Err(error) = seccomp::check(profile) {
        faults.invalid(FIELD, error.to_string());
    }
}

/// Whose processes and IPC it has. `network::uses` looks at the network.
fn shared_namespaces(faults: &mut Faults, spec: &ContainerSpec) {
    for (field, other, of_host) in [
        ("pid_service", &spec.pid_service, spec.host_pid),
        ("ipc_service", &spec.ipc_service, spec.ipc == IpcMode::Host),
    ] {
        let Some(other) = other else { continue };
        let field = format!("task.container.{field}");
        if other.is_empty() || other.len() > MAX_WORD_BYTES {
            faults.expected(field.as_str(), "a service's name", format!("{other:.64?}"));
        }
        if of_host {
            faults.invalid(field.as_str(), "it has either the host's or another service's");
        }
        // Their containers need not be on one node.
        if let Some(first) = spec.shares_with().filter(|first| first != other) {
            faults.invalid(
                field,
                format!("network, processes and IPC are shared with one service: {first:?} is another one"),
            );
        }
    }
}

/// An image and its digest, with their fields.
fn image(faults: &mut Faults, (field, image): (&str, &str), (digest_field, digest): (&str, Option<&str>)) {
    let bad = |c: char| c.is_whitespace() || c.is_control();
    if image.is_empty() || image.len() > 512 || image.contains(bad) {
        faults.expected(
            field,
            "an image reference such as nginx:1.27",
            format!("{image:?}"),
        );
    }
    if let Some(digest) = digest {
        let hex = digest.strip_prefix("sha256:").unwrap_or("");
        if hex.len() != 64 || !hex.bytes().all(|b| b.is_ascii_hexdigit()) {
            faults.expected(digest_field, "sha256: and 64 hex digits", format!("{digest:?}"));
        }
    }
}

fn program(faults: &mut Faults, spec: &ContainerSpec) {
    for (field, words) in [("command", &spec.command), ("args", &spec.args)] {
        for (n, word) in words.iter().flatten().enumerate() {
            names::check_no_nul(faults, &format!("task.container.{field}[{n}]"), word);
        }
    }
    environment(faults, "task.container", &spec.env);
    if let Some(workdir) = &spec.workdir {
        names::check_absolute(faults, "task.container.workdir", workdir);
    }
    if let Some(user) = &spec.user {
        names::check_user(faults, "task.container.user", user);
    }
    if let Some(signal) = &spec.stop_signal {
        names::check_signal(faults, "task.container.stop_signal", signal);
    }
    if let Some(grace) = spec.stop_grace.filter(|grace| *grace > MAX_GRACE) {
        faults.expected("task.container.stop_grace", "at most 1h", format!("{grace:?}"));
    }
    // It stands in /etc/hosts, and a host name of Linux has 64 characters at most.
    if let Some(hostname) = &spec.hostname {
        if hostname.len() > MAX_HOSTNAME {
            faults.expected("task.container.hostname", "at most 63 characters", hostname.len());
        }
        names::check_dns(faults, "task.container.hostname", hostname);
    }
    if let Some(domain) = &spec.domainname {
        if domain.len() > MAX_HOSTNAME {
            faults.expected("task.container.domainname", "at most 63 characters", domain.len());
        }
        names::check_dns(faults, "task.container.domainname", domain);
    }
}

/// The variables of a program; `owner` is the field that they belong to.
pub(super) fn environment(faults: &mut Faults, owner: &str, env: &BTreeMap<String, String>) {
    for (name, value) in env {
        if name.is_empty() || name.contains(['=', '\0']) {
            faults.expected(
                format!("{owner}.env"),
                "names without '=' and NUL",
                format!("{name:?}"),
            );
        }
        names::check_no_nul(faults, &format!("{owner}.env.{name}"), value);
    }
    let bytes: usize = env.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_TEXT_BYTES {
        faults.expected(
            format!("{owner}.env"),
            "at most 64 KiB in all",
            format!("{bytes} bytes"),
        );
    }
}

fn mounts<'a>(faults: &mut Faults, spec: &'a ContainerSpec) -> BTreeSet<&'a str> {
    let mut targets = BTreeSet::new();
    for (n, mount) in spec.mounts.iter().enumerate() {
        let field = |name: &str| format!("task.container.mounts[{n}].{name}");
        names::check_absolute(faults, &field("target"), &mount.target);
        let target = mount.target.trim_end_matches('/');
        if target.is_empty() && mount.target.starts_with('/') {
            faults.invalid(
                field("target"),
                "the root of the container cannot be mounted over",
            );
        }
        if !targets.insert(target) {
            faults.invalid(field("target"), format!("{target:?} is mounted twice"));
        }
        match &mount.source {
            MountSource::Bind { path, .. } => {
                names::check_absolute(faults, &field("source"), path);
                submounts(faults, field("recursive"), mount);
            }
            MountSource::Volume {
                name,
                subpath,
                driver,
                ..
            } => {
                volume_driver(faults, &field("source"), &driver.name);
                if let Some(name) = name {
                    names::check_volume(faults, &field("source"), name);
                }
                if let Some(subpath) = subpath {
                    names::check_relative(faults, &field("subpath"), subpath);
                }
            }
            MountSource::Tmpfs { mode, .. } => {
                if mode.is_some_and(|mode| mode > 0o7777) {
                    faults.expected(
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
                self::image(faults, (&field("source"), image), digest);
                if let Some(subpath) = subpath {
                    names::check_relative(faults, &field("subpath"), subpath);
                }
                if !mount.read_only {
                    faults.invalid(
                        field("read_only"),
                        "what is mounted of an image cannot be written to",
                    );
                }
            }
        }
    }
    targets
}

/// Mounts that propagate into a bind later are writable, so `readonly` could not be kept.
fn submounts(faults: &mut Faults, field: String, mount: &Mount) {
    if let MountSource::Bind {
        propagation,
        recursive,
        ..
    } = mount.source
        && recursive == BindRecursive::Readonly
        && !(mount.read_only && propagation == Propagation::Private)
    {
        faults.invalid(
            field,
            "readonly needs a read-only bind with the propagation rprivate",
        );
    }
}

/// No node has another driver, so a task with one could never start.
fn volume_driver(faults: &mut Faults, field: &str, driver: &str) {
    if !matches!(driver, "" | "local") {
        let message = format!(
            "there is no volume driver {driver:?}: Docker's plugins are not supported; use \"local\", whose options type, \
             device and o mount NFS, CIFS and other file systems"
        );
        faults.invalid(field, message);
    }
}

fn devices(faults: &mut Faults, spec: &ContainerSpec) {
    for (n, device) in spec.devices.iter().enumerate() {
        let field = |name: &str| format!("task.container.devices[{n}].{name}");
        names::check_absolute(faults, &field("host_path"), &device.host_path);
        names::check_absolute(faults, &field("path"), &device.path);
        let known = device.permissions.chars().all(|c| "rwm".contains(c));
        if !known || device.permissions.is_empty() {
            let found = format!("{:?}", device.permissions);
            faults.expected(field("permissions"), "some of r, w and m", found);
        }
    }
}

/// Devices by their CDI names, graphics cards, and the AppArmor profile: short words that files and the kernel know.
fn named(faults: &mut Faults, spec: &ContainerSpec) {
    let is_word = |text: &str| {
        let plain = |c: char| !c.is_whitespace() && !c.is_control();
        (1..=MAX_WORD_BYTES).contains(&text.len()) && text.chars().all(plain)
    };
    let asked = &spec.cdi;
    let ids = |request: &GpuRequest| match &request.choice {
        GpuChoice::Ids(ids) => ids.len(),
        GpuChoice::All | GpuChoice::Count(_) => 1,
    };
    let count = asked.names.len() + asked.gpus.iter().map(ids).sum::<usize>();
    if count > MAX_CDI_DEVICES {
        faults.expected("task.container.cdi", "at most 256 devices", count);
    }
    for (n, name) in asked.names.iter().enumerate() {
        if !is_device_name(name) || name.len() > MAX_WORD_BYTES {
            faults.expected(
                format!("task.container.cdi.names[{n}]"),
                "the name of a CDI device, such as vendor.com/class=name",
                format!("{name:.64?}"),
            );
        }
    }
    for (n, request) in asked.gpus.iter().enumerate() {
        let field = |part: &str| format!("task.container.cdi.gpus[{n}].{part}");
        if !request.vendor.is_empty() && !is_word(&request.vendor) {
            faults.expected(
                field("vendor"),
                "a word such as nvidia",
                format!("{:.64?}", request.vendor),
            );
        }
        if let GpuChoice::Ids(ids) = &request.choice
            && let Some(id) = ids.iter().find(|id| !is_word(id))
        {
            faults.expected(field("ids"), "an index or a UUID", format!("{id:.64?}"));
        }
    }
    if let Some(profile) = spec.apparmor.as_ref().filter(|profile| !is_word(profile)) {
        faults.expected(
            "task.container.apparmor",
            "the name of a profile, or unconfined",
            format!("{profile:.64?}"),
        );
    }
}

fn generic(faults: &mut Faults, task: &TaskSpec) {
    let field = "task.generic_reservations";
    if task.generic_reservations.len() > MAX_GENERIC_KINDS {
        faults.expected(field, "at most 64 kinds", task.generic_reservations.len());
    }
    for kind in task.generic_reservations.keys().filter(|kind| !is_kind(kind)) {
        faults.expected(field, "a kind such as gpu", format!("{kind:.64?}"));
    }
}

fn amounts(faults: &mut Faults, task: &TaskSpec) {
    let (reserved, limits) = (&task.reservations, &task.container.limits);
    for (field, cpu) in [
        ("reservations", Some(reserved.cpu)),
        ("container.limits", limits.cpu),
    ] {
        let asked = cpu.unwrap_or_default();
        if asked.0 != 0 && asked < MIN_CPU {
            faults.expected(
                format!("task.{field}.cpu"),
                "at least 0.001",
                format!("{} nanos", asked.0),
            );
        }
    }
    for (field, memory) in [
        ("reservations", Some(reserved.memory)),
        ("container.limits", limits.memory),
    ] {
        let asked = memory.unwrap_or_default();
        if asked.0 != 0 && asked < MIN_MEMORY {
            faults.expected(format!("task.{field}.memory"), "at least 4MiB", asked);
        }
    }
    if limits
        .cpu
        .is_some_and(|limit| limit.0 != 0 && limit < reserved.cpu)
    {
        faults.invalid("task.reservations.cpu", "more is reserved than the limit allows");
    }
    if limits
        .memory
        .is_some_and(|limit| limit.0 != 0 && limit < reserved.memory)
    {
        faults.invalid(
            "task.reservations.memory",
            "more is reserved than the limit allows",
        );
    }
}

fn limits(faults: &mut Faults, spec: &ContainerSpec) {
    for (name, limit) in &spec.ulimits {
        if limit.soft > limit.hard {
            faults.expected(
                format!("task.container.ulimits.{name}"),
                "a soft limit not above the hard one",
                format!("{} above {}", limit.soft, limit.hard),
            );
        }
    }
    if !(-1000..=1000).contains(&spec.oom_score_adj) {
        faults.expected(
            "task.container.oom_score_adj",
            "-1000 to 1000",
            spec.oom_score_adj,
        );
    }
    swap(faults, spec);
    log(faults, &spec.log);
    block_io(faults, &spec.block_io);
}

fn block_io(faults: &mut Faults, block_io: &BlockIo) {
    let weight = |faults: &mut Faults, field: String, weight: Option<u16>| {
        if let Some(weight) = weight.filter(|weight| !IO_WEIGHTS.contains(weight)) {
            faults.expected(field, "10 to 1000", weight);
        }
    };
    weight(
        faults,
        "task.container.block_io.weight".to_owned(),
        block_io.weight,
    );
    if block_io.devices.len() > MAX_IO_DEVICES {
        let count = block_io.devices.len();
        faults.expected("task.container.block_io.devices", "at most 64", count);
    }
    for (path, device) in &block_io.devices {
        let field = format!("task.container.block_io.devices[{path:.64}]");
        names::check_absolute(faults, &field, path);
        weight(faults, format!("{field}.weight"), device.weight);
        let limits = [
            device.read_bps,
            device.write_bps,
            device.read_iops,
            device.write_iops,
        ];
        if limits.contains(&Some(0)) {
            faults.expected(field, "a limit of at least 1 a second", 0);
        }
    }
}

fn log(faults: &mut Faults, log: &LogSpec) {
    if let Some(size) = log.max_size.filter(|size| *size < MIN_LOG) {
        faults.expected("task.container.log.max_size", "at least 1KiB", size);
    }
    if let Some(files) = log.max_files.filter(|files| !(1..=MAX_LOG_FILES).contains(files)) {
        faults.expected("task.container.log.max_files", "1 to 1000", files);
    }
}

/// Docker's bounds.
fn swap(faults: &mut Faults, spec: &ContainerSpec) {
    if let Some(swappiness) = spec.memory_swappiness.filter(|percent| *percent > 100) {
        faults.expected("task.container.memory_swappiness", "0 to 100", swappiness);
    }
    let Some(both) = spec.memory_swap else { return };
    let field = "task.container.memory_swap";
    let memory = spec.limits.memory.filter(|limit| limit.0 != 0);
    match (memory, u64::try_from(both)) {
        (None, Ok(_)) => faults.invalid(
            field,
            "a limit of memory and swap together needs one of memory too",
        ),
        (Some(memory), Ok(both)) if both < memory.0 => faults.expected(
            field,
            &format!("at least the limit of memory, {memory}, since it counts memory and swap together"),
            Bytes(both),
        ),
        (_, Err(_)) if both != -1 => {
            faults.expected(field, "a number of bytes, or -1 for all the swap there is", both);
        }
        _ => {}
    }
}

fn health(faults: &mut Faults, health: &HealthCheck) {
    let timings = [
        ("interval", health.interval),
        ("timeout", health.timeout),
        ("start_period", health.start_period),
        ("start_interval", health.start_interval),
    ];
    for (name, value) in timings {
        let field = format!("task.container.health.{name}");
        if value.is_some_and(|value| value != Duration::ZERO && value < MIN_HEALTH) {
            faults.expected(field, "at least 1ms", format!("{value:?}"));
        }
    }
    let empty = match &health.test {
        Some(HealthTest::Cmd(words)) => words.is_empty(),
        Some(HealthTest::CmdShell(line)) => line.is_empty(),
        Some(HealthTest::None) | None => false,
    };
    if empty {
        faults.invalid("task.container.health.test", "expected a command, found none");
    }
}
