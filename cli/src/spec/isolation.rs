//! Flags for a container's access to its host: devices, namespaces, privileges and CPUs.
//!
//! The flags are those of `docker run`. Swarm services lack them, but `service create` and `service update`
//! accept them.

use super::{
    devices::parse_gpus,
    io_flags::IoFlags,
    lists::{update_list, upsert_by_key},
    memory_flags::MemoryFlags,
    networks::parse_service_ref,
};
use crate::complete::keywords;
use clap::Args;
use shoal_core::model::{
    ContainerSpec, GpuChoice, GpuRequest, IpcMode, MacAddress, UserNamespace,
    seccomp::Seccomp,
    syntax::{self, DeviceRef, SecurityOpt, decode, is_device_permissions},
};
use std::{fs::File, io::Read as _};

/// Maximum size of a seccomp profile file, including whitespace. The parsed profile has a lower limit of 64
/// KiB.
const MAX_PROFILE_FILE_BYTES: u64 = 1 << 20;

// Single-valued flags. An absent flag changes nothing.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct IsolationFlags {
    /// Give extended privileges to the container (all capabilities and host devices)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    privileged: Option<bool>,
    /// GPUs to add to the container: all, a number, or device=ID,… (0 to remove them)
    #[arg(long, value_parser = parse_gpus)]
    gpus: Vec<GpuRequest>,
    /// PID namespace to use: private (default), host, or container:SERVICE to share another service's
    #[arg(long, value_name = "MODE", value_parser = parse_namespace, add = keywords(&["host", "private"]))]
    pid: Option<Namespace>,
    /// IPC namespace to use: private (default), host, or container:SERVICE to share another service's
    #[arg(long, value_name = "MODE", value_parser = parse_namespace, add = keywords(&["host", "private"]))]
    ipc: Option<Namespace>,
    /// User namespace to use: private (or auto), in which root is not the host's root, or host
    #[arg(long, value_name = "MODE", value_parser = super::values::one_of(UserNamespace::NAMES))]
    userns: Option<UserNamespace>,
    /// CPUs in which to allow execution (0-3, 0,1)
    #[arg(long, value_name = "CPUS", value_parser = parse_cpuset)]
    cpuset_cpus: Option<String>,
    /// CPU shares (relative weight; 0 selects the default of 1024)
    #[arg(short = 'c', long, value_name = "NUMBER")]
    cpu_shares: Option<u64>,
    #[command(flatten)]
    memory: MemoryFlags,
    #[command(flatten)]
    io: IoFlags,
    /// Container MAC address (e.g., 92:d0:c6:0a:29:33); empty to let the node choose
    #[arg(long, value_name = "ADDRESS", value_parser = parse_mac_address)]
    mac_address: Option<MacArg>,
}

/// An optional MAC address. The newtype makes clap treat it as one value.
#[derive(Clone, Copy, Debug)]
struct MacArg(Option<MacAddress>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Namespace {
    Host,
    Private,
    /// The namespace of a container of this service.
    Service(String),
}

impl Namespace {
    fn service(&self) -> Option<String> {
        match self {
            Self::Service(name) => Some(name.clone()),
            Self::Host | Self::Private => None,
        }
    }
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct CreateIsolation {
    /// Device to add to the container: HOST-PATH[:PATH][:rwm], or a CDI device, VENDOR/CLASS=NAME
    #[arg(long, value_parser = parse_device)]
    device: Vec<DeviceRef>,
    /// Add a rule to the cgroup's allowed devices (e.g., 'c 42:* rmw')
    #[arg(long, value_name = "RULE", value_parser = parse_device_rule)]
    device_cgroup_rule: Vec<String>,
    /// Security option: no-new-privileges, seccomp=FILE, seccomp=unconfined, apparmor=PROFILE or apparmor=unconfined
    #[arg(long, value_name = "OPTION", value_parser = parse_security_option)]
    security_opt: Vec<SecurityOption>,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct UpdateIsolation {
    /// Add a device, or replace the one at the same container path
    #[arg(long, value_name = "DEVICE", value_parser = parse_device)]
    device_add: Vec<DeviceRef>,
    /// Remove a device by its container path or CDI name
    #[arg(long, value_name = "PATH")]
    device_rm: Vec<String>,
    /// Add a rule to the cgroup's allowed devices
    #[arg(long, value_name = "RULE", value_parser = parse_device_rule)]
    device_cgroup_rule_add: Vec<String>,
    /// Remove a rule from the cgroup's allowed devices
    #[arg(long, value_name = "RULE", value_parser = parse_device_rule)]
    device_cgroup_rule_rm: Vec<String>,
    /// Add a security option
    #[arg(long, value_name = "OPTION", value_parser = parse_security_option)]
    security_opt_add: Vec<SecurityOption>,
    /// Remove a security option
    #[arg(long, value_name = "OPTION", value_parser = parse_security_option_name)]
    security_opt_rm: Vec<SecurityOption>,
}

/// A change to a security setting of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SecurityOption {
    NoNewPrivileges(bool),
    Seccomp(Seccomp),
    SystemPathsUnconfined(bool),
    /// A profile, or `None` for the default.
    Apparmor(Option<String>),
    /// `label=disable`. A no-op, because containers have no SELinux labels.
    NoLabel,
}

impl SecurityOption {
    fn apply(self, container: &mut ContainerSpec) {
        match self {
            Self::NoNewPrivileges(on) => container.no_new_privileges = on,
            Self::Seccomp(choice) => container.set_seccomp(choice),
            Self::SystemPathsUnconfined(on) => container.system_paths_unconfined = on,
            Self::Apparmor(profile) => container.apparmor = profile,
            Self::NoLabel => {}
        }
    }
}

impl IsolationFlags {
    pub(crate) fn apply(&self, container: &mut ContainerSpec) {
        if let Some(privileged) = self.privileged {
            container.privileged = privileged;
        }
        if !self.gpus.is_empty() {
            let requests = self.gpus.iter().cloned();
            let some = requests.filter(|request| request.choice != GpuChoice::Count(0));
            container.cdi.gpus = some.collect();
        }
        if let Some(pid) = &self.pid {
            container.host_pid = *pid == Namespace::Host;
            container.pid_service = pid.service();
        }
        if let Some(ipc) = &self.ipc {
            container.ipc = match ipc {
                Namespace::Host => IpcMode::Host,
                Namespace::Private | Namespace::Service(_) => IpcMode::Private,
            };
            container.ipc_service = ipc.service();
        }
        container.user_namespace = self.userns.or(container.user_namespace);
        if let Some(cpus) = &self.cpuset_cpus {
            container.cpuset = (!cpus.is_empty()).then(|| cpus.clone());
        }
        if let Some(shares) = self.cpu_shares {
            container.cpu_shares = (shares > 0).then_some(shares);
        }
        self.memory.apply(container);
        self.io.apply(&mut container.block_io);
        if let Some(MacArg(address)) = self.mac_address {
            container.mac_address = address;
        }
    }
}

impl CreateIsolation {
    pub(super) fn apply(self, container: &mut ContainerSpec) {
        add_devices(container, self.device);
        update_list(&mut container.device_rules, &[], self.device_cgroup_rule);
        for option in self.security_opt {
            option.apply(container);
        }
    }
}

impl UpdateIsolation {
    pub(super) fn unmatched(&self, container: &ContainerSpec) -> Vec<String> {
        let devices = container
            .devices
            .iter()
            .map(|device| &device.path)
            .chain(&container.cdi.names);
        let is_unset = |option: &SecurityOption| {
            let mut reset = container.clone();
            option.clone().apply(&mut reset);
            reset == *container
        };
        let security = self
            .security_opt_rm
            .iter()
            .any(is_unset)
            .then(|| "a value of --security-opt-rm matches nothing".to_owned());
        [
            super::unmatched("device", &self.device_rm, devices),
            super::unmatched(
                "device-cgroup-rule",
                &self.device_cgroup_rule_rm,
                &container.device_rules,
            ),
            Vec::from_iter(security),
        ]
        .concat()
    }

    pub(super) fn apply(self, container: &mut ContainerSpec) {
        let removed: std::collections::BTreeSet<String> = self.device_rm.into_iter().collect();
        container.devices.retain(|device| !removed.contains(&device.path));
        container.cdi.names.retain(|name| !removed.contains(name));
        add_devices(container, self.device_add);
        update_list(
            &mut container.device_rules,
            &self.device_cgroup_rule_rm,
            self.device_cgroup_rule_add,
        );
        for option in self.security_opt_rm.into_iter().chain(self.security_opt_add) {
            option.apply(container);
        }
    }
}

fn add_devices(container: &mut ContainerSpec, added: Vec<DeviceRef>) {
    let mut host_devices = Vec::new();
    let mut cdi_names = Vec::new();
    for device in added {
        match device {
            DeviceRef::Host(device) => host_devices.push(device),
            DeviceRef::Cdi(name) => cdi_names.push(name),
        }
    }
    upsert_by_key(&mut container.devices, host_devices, |device| device.path.clone());
    update_list(&mut container.cdi.names, &[], cdi_names);
}

fn parse_mac_address(text: &str) -> Result<MacArg, String> {
    let address = (!text.is_empty()).then(|| text.parse()).transpose();
    address.map(MacArg).map_err(|error| format!("{error}"))
}

fn parse_namespace(text: &str) -> Result<Namespace, String> {
    match text {
        "host" => Ok(Namespace::Host),
        // Docker's `shareable` is a private IPC namespace that other containers may join. Shoal always allows
        // that.
        "private" | "shareable" => Ok(Namespace::Private),
        _ => match parse_service_ref(text) {
            Some(name) => Ok(Namespace::Service(name)),
            None => Err(format!(
                "expected private, host or container:SERVICE, found {text:?}"
            )),
        },
    }
}

/// Parses `/dev/HOST[:/dev/PATH][:rwm]` or `vendor.com/class=name`.
fn parse_device(text: &str) -> Result<DeviceRef, String> {
    syntax::parse_device(text)
        .ok_or_else(|| format!("expected HOST-PATH[:PATH][:rwm] or VENDOR/CLASS=NAME, found {text:?}"))
}

/// Parses a rule in the kernel's syntax, such as `c 42:* rmw`.
fn parse_device_rule(text: &str) -> Result<String, String> {
    let is_number = |text: &str| text == "*" || !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let words: Vec<_> = text.split(' ').collect();
    let valid = match words.as_slice() {
        ["a" | "b" | "c", numbers, permissions] => {
            let numbers = numbers.split_once(':');
            numbers.is_some_and(|(major, minor)| is_number(major) && is_number(minor))
                && is_device_permissions(permissions)
        }
        _ => false,
    };
    if valid {
        Ok(text.to_owned())
    } else {
        Err(format!("expected a rule such as 'c 42:* rmw', found {text:?}"))
    }
}

/// Parses a security option and reads the seccomp profile that it names.
fn parse_security_option(text: &str) -> Result<SecurityOption, String> {
    match syntax::parse_security_opt(text) {
        Some(SecurityOpt::NoNewPrivileges(on)) => Ok(SecurityOption::NoNewPrivileges(on)),
        Some(SecurityOpt::Seccomp(choice)) => Ok(SecurityOption::Seccomp(choice)),
        Some(SecurityOpt::SeccompProfile("")) => {
            Err("expected seccomp=FILE, seccomp=unconfined or seccomp=builtin".to_owned())
        }
        Some(SecurityOpt::SeccompProfile(path)) => read_seccomp_profile(path).map(SecurityOption::Seccomp),
        Some(SecurityOpt::SystemPathsUnconfined) => Ok(SecurityOption::SystemPathsUnconfined(true)),
        Some(SecurityOpt::Apparmor(profile)) => Ok(SecurityOption::Apparmor(Some(profile.to_owned()))),
        Some(SecurityOpt::NoLabel) => Ok(SecurityOption::NoLabel),
        Some(SecurityOpt::Label) | None => Err(format!(
            "expected no-new-privileges, seccomp=FILE, seccomp=unconfined, systempaths=unconfined or apparmor=PROFILE, found {text:?}: other security options \
             are not built yet"
        )),
    }
}

fn read_seccomp_profile(path: &str) -> Result<Seccomp, String> {
    let unreadable = |problem: String| format!("the seccomp profile {path} cannot be read: {problem}");
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_PROFILE_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unreadable(error.to_string()))? as u64 > MAX_PROFILE_FILE_BYTES {
        return Err(format!(
            "expected a seccomp profile of at most 64 KiB, found more than 1 MiB in {path}"
        ));
    }
    let json = decode(&bytes).map_err(unreadable)?;
    Seccomp::from_json(&json).map_err(|error| error.to_string())
}

/// Parses the value of `--security-opt-rm`, which is `NAME` or `NAME=VALUE`. Returns the change that resets
/// that option to its default.
fn parse_security_option_name(text: &str) -> Result<SecurityOption, String> {
    match text.split_once(['=', ':']).map_or(text, |(name, _)| name) {
        "no-new-privileges" => Ok(SecurityOption::NoNewPrivileges(false)),
        "seccomp" => Ok(SecurityOption::Seccomp(Seccomp::Builtin)),
        "systempaths" => Ok(SecurityOption::SystemPathsUnconfined(false)),
        "apparmor" => Ok(SecurityOption::Apparmor(None)),
        _ => Err(format!(
            "expected no-new-privileges, seccomp, systempaths or apparmor, found {text:?}"
        )),
    }
}

/// Parses a CPU list such as `0-3,5`. Empty means all CPUs.
fn parse_cpuset(text: &str) -> Result<String, String> {
    let is_range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = first.parse::<u16>();
        let last = last.parse::<u16>();
        matches!((first, last), (Ok(first), Ok(last)) if first <= last)
    };
    if text.is_empty() || text.split(',').all(is_range) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected cpus such as 0-3 or 0,1, found {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_device_syntax() {
        for (text, expect) in [
            ("/dev/fuse", Some("/dev/fuse /dev/fuse rwm")),
            ("/dev/fuse:r", Some("/dev/fuse /dev/fuse r")),
            ("/dev/sda:/dev/xvda", Some("/dev/sda /dev/xvda rwm")),
            ("/dev/sda:/dev/xvda:mr", Some("/dev/sda /dev/xvda mr")),
            ("/dev/sda:/dev/xvda:x", None),
            ("/dev/sda:rr", Some("/dev/sda /dev/sda rr")),
            ("/dev/sda:rwmr", None),
            ("fuse", None),
            ("nvidia.com/gpu=all", Some("nvidia.com/gpu=all")),
            ("nvidia.com/gpu", None),
            ("", None),
        ] {
            let found = parse_device(text);
            let found = found.map(|device| match device {
                DeviceRef::Host(device) => {
                    format!("{} {} {}", device.host_path, device.path, device.permissions)
                }
                DeviceRef::Cdi(name) => name,
            });
            assert_eq!(found.ok().as_deref(), expect, "{text}");
        }
    }

    #[test]
    fn parses_namespace_modes() {
        for (text, expect) in [
            ("host", Some(Namespace::Host)),
            ("private", Some(Namespace::Private)),
            ("container:web", Some(Namespace::Service("web".to_owned()))),
            ("service:web", Some(Namespace::Service("web".to_owned()))),
            ("container:", None),
            ("web", None),
        ] {
            assert_eq!(parse_namespace(text).ok(), expect, "{text}");
        }
    }

    #[test]
    fn validates_device_rules_and_cpusets() {
        for (text, valid) in [
            ("c 42:* rmw", true),
            ("a *:* rwm", true),
            ("b 8:0 r", true),
            ("d 8:0 r", false),
            ("c 8 r", false),
            ("c 8:0 rx", false),
            ("c 8:0", false),
        ] {
            assert_eq!(parse_device_rule(text).is_ok(), valid, "{text}");
        }
        for (text, valid) in [
            ("0", true),
            ("0-2,4", true),
            ("", true),
            ("2-0", false),
            ("0,", false),
            ("all", false),
        ] {
            assert_eq!(parse_cpuset(text).is_ok(), valid, "{text}");
        }
    }

    #[test]
    fn parses_security_options() {
        let unbuilt = || Err("not built yet");
        for (text, expect) in [
            ("no-new-privileges", Ok(SecurityOption::NoNewPrivileges(true))),
            (
                "no-new-privileges:true",
                Ok(SecurityOption::NoNewPrivileges(true)),
            ),
            (
                "no-new-privileges=false",
                Ok(SecurityOption::NoNewPrivileges(false)),
            ),
            (
                "seccomp=unconfined",
                Ok(SecurityOption::Seccomp(Seccomp::Unconfined)),
            ),
            (
                "seccomp:unconfined",
                Ok(SecurityOption::Seccomp(Seccomp::Unconfined)),
            ),
            ("seccomp=builtin", Ok(SecurityOption::Seccomp(Seccomp::Builtin))),
            ("seccomp=none-such.json", Err("none-such.json cannot be read")),
            ("seccomp=Cargo.toml", Err("expected JSON")),
            ("seccomp=/dev/zero", Err("more than 1 MiB")),
            ("seccomp=", Err("expected seccomp=FILE")),
            (
                "systempaths=unconfined",
                Ok(SecurityOption::SystemPathsUnconfined(true)),
            ),
            (
                "apparmor=mine",
                Ok(SecurityOption::Apparmor(Some("mine".to_owned()))),
            ),
            ("label=type:x", unbuilt()),
        ] {
            match (parse_security_option(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
