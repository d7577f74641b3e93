//! Request bodies for containers, execs, networks, volumes and registry logins.

use super::{
    Schema::{self, List, Map, Struct, Words},
    TEXT_LIST, TEXT_MAP,
};
use crate::is_non_zero;
use serde_json::Value;

/// The body of a commit is the `Config` of a container.
pub const COMMIT: Schema = CONFIG;

/// Docker decodes all resource settings in an update, but applies only these.
pub const CONTAINER_UPDATE: Schema = Struct(
    "BlkioWeight CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime CpuShares CpusetCpus CpusetMems \
     Memory MemoryReservation MemorySwap NanoCpus PidsLimit",
    &[("RestartPolicy", &RESTART_POLICY)],
);

pub const EXEC_CREATE: Schema = Struct(
    "AttachStderr AttachStdin AttachStdout ConsoleSize DetachKeys Privileged Tty User WorkingDir",
    &[("Cmd", &Words), ("Env", &TEXT_LIST)],
);

pub const EXEC_START: Schema = Struct("ConsoleSize Detach Tty", &[]);

pub const NETWORK_CREATE: Schema = Struct(
    "Attachable CheckDuplicate ConfigOnly Driver EnableIPv4 EnableIPv6 Ingress Internal Name Scope",
    &[
        ("ConfigFrom", &Struct("Network", &[])),
        ("IPAM", &IPAM),
        ("Labels", &TEXT_MAP),
        ("Options", &TEXT_MAP),
    ],
);

pub const NETWORK_CONNECT: Schema = Struct("Container", &[("EndpointConfig", &ENDPOINT)]);

pub const NETWORK_DISCONNECT: Schema = Struct("Container Force", &[]);

pub const VOLUME_CREATE: Schema = Struct(
    "ClusterVolumeSpec Driver Name",
    &[("DriverOpts", &TEXT_MAP), ("Labels", &TEXT_MAP)],
);

pub const AUTH: Schema = Struct(
    "auth identitytoken password registrytoken serveraddress username",
    &[],
);

/// Normalizes the body that creates a container.
///
/// Docker still accepts the keys of `HostConfig` at the top level. They replace a missing `HostConfig`. Next
/// to one, a few of them fill its gaps and the others are ignored.
pub fn normalize_container_create(body: Value) -> Value {
    if !body.is_object() {
        return body;
    }
    let mut legacy = HOST_CONFIG.normalize(body.clone());
    let mut parts = CREATE_PARTS.normalize(body.clone());
    let mut config = CONFIG.normalize(body);
    let mut host = parts["HostConfig"].take();
    if host.is_null() {
        host = legacy.take();
    }
    if let Value::Object(host) = &mut host {
        let fallbacks = ["CpuShares", "CpusetCpus", "Memory", "MemorySwap", "VolumeDriver"];
        let fallbacks = fallbacks.map(|name| (name, &legacy[name]));
        for (name, value) in fallbacks.into_iter().chain([("CpusetCpus", &parts["Cpuset"])]) {
            if is_non_zero(value) && !host.get(name).is_some_and(is_non_zero) {
                host.insert(name.to_owned(), value.clone());
            }
        }
    }
    config["HostConfig"] = host;
    if let Some(networking) = parts.get_mut("NetworkingConfig") {
        config["NetworkingConfig"] = networking.take();
    }
    config
}

const CREATE_PARTS: Schema = Struct(
    "Cpuset",
    &[
        ("HostConfig", &HOST_CONFIG),
        (
            "NetworkingConfig",
            &Struct("", &[("EndpointsConfig", &Map(&ENDPOINT))]),
        ),
    ],
);

const CONFIG: Schema = Struct(
    "ArgsEscaped AttachStderr AttachStdin AttachStdout Domainname Hostname Image MacAddress NetworkDisabled \
     OnBuild OpenStdin StdinOnce StopSignal StopTimeout Tty User WorkingDir",
    &[
        ("Cmd", &Words),
        ("Entrypoint", &Words),
        ("Env", &TEXT_LIST),
        ("ExposedPorts", &SET),
        ("Healthcheck", &HEALTHCHECK),
        ("Labels", &TEXT_MAP),
        ("Shell", &Words),
        ("Volumes", &SET),
    ],
);

const HOST_CONFIG: Schema = Struct(
    "AutoRemove Binds BlkioWeight CgroupParent CgroupnsMode ConsoleSize ContainerIDFile CpuCount CpuPercent \
     CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime CpuShares CpusetCpus CpusetMems DeviceCgroupRules \
     Dns DnsOptions DnsSearch ExtraHosts GroupAdd IOMaximumBandwidth IOMaximumIOps Init IpcMode Isolation \
     KernelMemory KernelMemoryTCP Links MaskedPaths Memory MemoryReservation MemorySwap MemorySwappiness \
     NanoCpus NetworkMode OomKillDisable OomScoreAdj PidMode PidsLimit Privileged PublishAllPorts ReadonlyPaths \
     ReadonlyRootfs Runtime SecurityOpt ShmSize UTSMode UsernsMode VolumeDriver VolumesFrom",
    &[
        ("Annotations", &TEXT_MAP),
        ("BlkioDeviceReadBps", &DEVICE_RATES),
        ("BlkioDeviceReadIOps", &DEVICE_RATES),
        ("BlkioDeviceWriteBps", &DEVICE_RATES),
        ("BlkioDeviceWriteIOps", &DEVICE_RATES),
        ("BlkioWeightDevice", &List(&Struct("Path Weight", &[]))),
        ("CapAdd", &Words),
        ("CapDrop", &Words),
        (
            "DeviceRequests",
            &List(&Struct("Capabilities Count DeviceIDs Driver Options", &[])),
        ),
        (
            "Devices",
            &List(&Struct("CgroupPermissions PathInContainer PathOnHost", &[])),
        ),
        ("LogConfig", &Struct("Type", &[("Config", &TEXT_MAP)])),
        ("Mounts", &MOUNTS),
        ("PortBindings", &Map(&List(&Struct("HostIp HostPort", &[])))),
        ("RestartPolicy", &RESTART_POLICY),
        ("StorageOpt", &TEXT_MAP),
        ("Sysctls", &TEXT_MAP),
        ("Tmpfs", &TEXT_MAP),
        ("Ulimits", &ULIMITS),
    ],
);

/// A Go set: a map whose values are empty structs.
const SET: Schema = Map(&Struct("", &[]));
const DEVICE_RATES: Schema = List(&Struct("Path Rate", &[]));
const RESTART_POLICY: Schema = Struct("MaximumRetryCount Name", &[]);
pub(super) const DRIVER: Schema = Struct("Name", &[("Options", &TEXT_MAP)]);
pub(super) const HEALTHCHECK: Schema = Struct("Interval Retries StartInterval StartPeriod Test Timeout", &[]);
pub(super) const ULIMITS: Schema = List(&Struct("Hard Name Soft", &[]));

pub(super) const MOUNTS: Schema = List(&Struct(
    "Consistency ReadOnly Source Target Type",
    &[
        ("BindOptions", &BIND_OPTIONS),
        ("ImageOptions", &Struct("Subpath", &[])),
        ("TmpfsOptions", &Struct("Mode SizeBytes", &[])),
        ("VolumeOptions", &VOLUME_OPTIONS),
    ],
));

const BIND_OPTIONS: Schema = Struct(
    "CreateMountpoint NonRecursive Propagation ReadOnlyForceRecursive ReadOnlyNonRecursive",
    &[],
);

const VOLUME_OPTIONS: Schema = Struct(
    "NoCopy Subpath",
    &[("DriverConfig", &DRIVER), ("Labels", &TEXT_MAP)],
);

const ENDPOINT: Schema = Struct(
    "Aliases DNSNames EndpointID Gateway GlobalIPv6Address GlobalIPv6PrefixLen IPAddress IPPrefixLen \
     IPv6Gateway Links MacAddress NetworkID",
    &[
        ("DriverOpts", &TEXT_MAP),
        ("IPAMConfig", &Struct("IPv4Address IPv6Address LinkLocalIPs", &[])),
    ],
);

const IPAM: Schema = Struct(
    "Driver",
    &[
        (
            "Config",
            &List(&Struct("AuxiliaryAddresses Gateway IPRange Subnet", &[])),
        ),
        ("Options", &TEXT_MAP),
    ],
);
