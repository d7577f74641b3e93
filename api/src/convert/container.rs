//! Conversions for `ContainerSpec` and its parts.
//!
//! An absent field stays absent and means the image's or Docker's default.

use super::{
    Malformed, nanos, optional, parse_enum, parse_enum_or_default, parse_list, parse_optional, repeated,
    same_variants, to_strings,
};
use crate::v1;
use shoal_core::model::{
    BindRecursive, BlockIo, Bytes, ContainerSpec, CpuNanos, Device, DeviceIo, DnsSpec, HealthCheck,
    HealthTest, Hook, IpcMode, Limits, LogSpec, Mount, MountSource, NetworkMode, Propagation, Ulimit,
    VolumeDriver,
};
use std::time::Duration;

same_variants!(NetworkMode, v1::NetworkMode, Networks, Host, None, Service);
same_variants!(IpcMode, v1::IpcMode, Private, Host);
same_variants!(Propagation, v1::Propagation, Private, Slave, Shared);
same_variants!(
    BindRecursive,
    v1::BindRecursive,
    Enabled,
    Disabled,
    Writable,
    Readonly
);

impl From<ContainerSpec> for v1::ContainerSpec {
    fn from(spec: ContainerSpec) -> Self {
        let extra_host = |(name, address)| v1::ExtraHost { name, address };
        Self {
            image: spec.image,
            image_digest: spec.image_digest,
            command: spec.command.map(|values| v1::StringList { values }),
            args: spec.args.map(|values| v1::StringList { values }),
            env: spec.env,
            workdir: spec.workdir,
            user: spec.user,
            groups: spec.groups,
            hostname: spec.hostname,
            labels: spec.labels,
            mounts: spec.mounts.into_iter().map(Into::into).collect(),
            network: v1::NetworkMode::from(spec.network).into(),
            network_service: spec.network_service,
            limits: Some(spec.limits.into()),
            ulimits: spec
                .ulimits
                .into_iter()
                .map(|(name, limit)| (name, limit.into()))
                .collect(),
            sysctls: spec.sysctls,
            cap_add: spec.cap_add,
            cap_drop: spec.cap_drop,
            read_only: spec.read_only,
            init: spec.init,
            tty: spec.tty,
            stdin_open: spec.stdin_open,
            no_new_privileges: spec.no_new_privileges,
            stop_signal: spec.stop_signal,
            stop_grace_ns: spec.stop_grace.map(nanos),
            health: spec.health.map(Into::into),
            dns: Some(spec.dns.into()),
            extra_hosts: spec.extra_hosts.into_iter().map(extra_host).collect(),
            oom_score_adj: spec.oom_score_adj,
            shm_size_bytes: spec.shm_size.map(|size| size.0),
            payloads: spec.payloads.into_iter().map(Into::into).collect(),
            privileged: spec.privileged,
            devices: spec.devices.into_iter().map(Into::into).collect(),
            device_rules: spec.device_rules,
            host_pid: spec.host_pid,
            ipc: Some(v1::IpcMode::from(spec.ipc).into()),
            seccomp_unconfined: spec.seccomp_unconfined,
            seccomp_profile: spec.seccomp_profile,
            system_paths_unconfined: spec.system_paths_unconfined,
            cpuset: spec.cpuset,
            cpu_shares: spec.cpu_shares,
            cdi: Some(spec.cdi).filter(|cdi| !cdi.is_empty()).map(Into::into),
            apparmor: spec.apparmor,
            memory_swap_bytes: spec.memory_swap,
            memory_swappiness: spec.memory_swappiness.map(Into::into),
            oom_kill_disable: spec.oom_kill_disable,
            domainname: spec.domainname,
            annotations: spec.annotations,
            log: (spec.log != LogSpec::default()).then(|| spec.log.into()),
            post_start: spec.post_start.into_iter().map(Into::into).collect(),
            pre_stop: spec.pre_stop.into_iter().map(Into::into).collect(),
            pid_service: spec.pid_service,
            ipc_service: spec.ipc_service,
            block_io: (spec.block_io != BlockIo::default()).then(|| spec.block_io.into()),
            mac_address: spec.mac_address.map(|address| address.to_string()),
        }
    }
}

impl TryFrom<v1::ContainerSpec> for ContainerSpec {
    type Error = Malformed;

    fn try_from(spec: v1::ContainerSpec) -> Result<Self, Malformed> {
        Ok(Self {
            image: spec.image,
            image_digest: spec.image_digest,
            command: spec.command.map(|list| list.values),
            args: spec.args.map(|list| list.values),
            env: spec.env,
            workdir: spec.workdir,
            user: spec.user,
            groups: spec.groups,
            hostname: spec.hostname,
            labels: spec.labels,
            mounts: repeated(spec.mounts, "mounts")?,
            network: parse_enum::<v1::NetworkMode, _>(spec.network, "network")?,
            network_service: spec.network_service,
            limits: spec.limits.unwrap_or_default().into(),
            ulimits: spec
                .ulimits
                .into_iter()
                .map(|(name, limit)| (name, limit.into()))
                .collect(),
            sysctls: spec.sysctls,
            cap_add: spec.cap_add,
            cap_drop: spec.cap_drop,
            read_only: spec.read_only,
            init: spec.init,
            tty: spec.tty,
            stdin_open: spec.stdin_open,
            no_new_privileges: spec.no_new_privileges,
            stop_signal: spec.stop_signal,
            stop_grace: spec.stop_grace_ns.map(Duration::from_nanos),
            health: optional(spec.health, "health")?,
            dns: optional(spec.dns, "dns")?.unwrap_or_default(),
            extra_hosts: spec
                .extra_hosts
                .into_iter()
                .map(|host| (host.name, host.address))
                .collect(),
            oom_score_adj: spec.oom_score_adj,
            shm_size: spec.shm_size_bytes.map(Bytes),
            payloads: repeated(spec.payloads, "payloads")?,
            privileged: spec.privileged,
            devices: spec.devices.into_iter().map(Into::into).collect(),
            device_rules: spec.device_rules,
            host_pid: spec.host_pid,
            ipc: parse_enum_or_default::<v1::IpcMode, _>(spec.ipc, "ipc")?,
            seccomp_unconfined: spec.seccomp_unconfined,
            seccomp_profile: spec.seccomp_profile,
            system_paths_unconfined: spec.system_paths_unconfined,
            cpuset: spec.cpuset,
            cpu_shares: spec.cpu_shares,
            cdi: optional(spec.cdi, "cdi")?.unwrap_or_default(),
            apparmor: spec.apparmor,
            memory_swap: spec.memory_swap_bytes,
            // Saturate, so that validation rejects the value as too large.
            memory_swappiness: spec
                .memory_swappiness
                .map(|percent| u8::try_from(percent).unwrap_or(u8::MAX)),
            oom_kill_disable: spec.oom_kill_disable,
            domainname: spec.domainname,
            annotations: spec.annotations,
            log: spec.log.unwrap_or_default().into(),
            post_start: spec.post_start.into_iter().map(Into::into).collect(),
            pre_stop: spec.pre_stop.into_iter().map(Into::into).collect(),
            pid_service: spec.pid_service,
            ipc_service: spec.ipc_service,
            block_io: spec.block_io.unwrap_or_default().into(),
            mac_address: parse_optional(spec.mac_address.as_deref(), "mac_address")?,
        })
    }
}

impl From<DnsSpec> for v1::DnsSpec {
    fn from(spec: DnsSpec) -> Self {
        Self {
            servers: to_strings(&spec.servers),
            search: spec.search,
            options: spec.options,
        }
    }
}

impl TryFrom<v1::DnsSpec> for DnsSpec {
    type Error = Malformed;

    fn try_from(spec: v1::DnsSpec) -> Result<Self, Malformed> {
        Ok(Self {
            servers: parse_list(&spec.servers, "servers")?,
            search: spec.search,
            options: spec.options,
        })
    }
}

impl From<Mount> for v1::Mount {
    fn from(mount: Mount) -> Self {
        use v1::mount::Source;
        let source = match mount.source {
            MountSource::Bind {
                path,
                create,
                propagation,
                recursive,
            } => Source::Bind(v1::BindSource {
                path,
                create,
                propagation: Some(v1::Propagation::from(propagation).into()),
                recursive: (recursive != BindRecursive::Enabled)
                    .then(|| v1::BindRecursive::from(recursive).into()),
            }),
            MountSource::Volume {
                name,
                no_copy,
                subpath,
                driver,
                labels,
            } => Source::Volume(v1::VolumeSource {
                name,
                no_copy,
                subpath,
                driver: Some(v1::VolumeDriver {
                    name: driver.name,
                    options: driver.options,
                }),
                labels,
            }),
            MountSource::Tmpfs { size, mode } => Source::Tmpfs(v1::TmpfsSource {
                size_bytes: size.map(|size| size.0),
                mode,
            }),
            MountSource::Image {
                image,
                digest,
                subpath,
            } => Source::Image(v1::ImageSource {
                image,
                digest,
                subpath,
            }),
        };
        Self {
            source: Some(source),
            target: mount.target,
            read_only: mount.read_only,
        }
    }
}

impl TryFrom<v1::Mount> for Mount {
    type Error = Malformed;

    fn try_from(mount: v1::Mount) -> Result<Self, Malformed> {
        use v1::mount::Source;
        let source = match mount.source {
            Some(Source::Bind(bind)) => MountSource::Bind {
                path: bind.path,
                create: bind.create,
                propagation: parse_enum_or_default::<v1::Propagation, _>(bind.propagation, "propagation")?,
                recursive: parse_enum_or_default::<v1::BindRecursive, _>(bind.recursive, "recursive")?,
            },
            Some(Source::Volume(volume)) => MountSource::Volume {
                name: volume.name,
                no_copy: volume.no_copy,
                subpath: volume.subpath,
                driver: volume
                    .driver
                    .map_or_else(VolumeDriver::default, |driver| VolumeDriver {
                        name: driver.name,
                        options: driver.options,
                    }),
                labels: volume.labels,
            },
            Some(Source::Tmpfs(tmpfs)) => MountSource::Tmpfs {
                size: tmpfs.size_bytes.map(Bytes),
                mode: tmpfs.mode,
            },
            Some(Source::Image(image)) => MountSource::Image {
                image: image.image,
                digest: image.digest,
                subpath: image.subpath,
            },
            None => {
                return Err(Malformed::new("source", "is missing or of an unknown kind"));
            }
        };
        Ok(Self {
            source,
            target: mount.target,
            read_only: mount.read_only,
        })
    }
}

impl From<Device> for v1::Device {
    fn from(device: Device) -> Self {
        Self {
            host_path: device.host_path,
            path: device.path,
            permissions: device.permissions,
        }
    }
}

impl From<v1::Device> for Device {
    fn from(device: v1::Device) -> Self {
        Self {
            host_path: device.host_path,
            path: device.path,
            permissions: device.permissions,
        }
    }
}

impl From<Hook> for v1::Hook {
    fn from(hook: Hook) -> Self {
        Self {
            command: hook.command,
            user: hook.user,
            privileged: hook.privileged,
            workdir: hook.workdir,
            env: hook.env,
        }
    }
}

impl From<v1::Hook> for Hook {
    fn from(hook: v1::Hook) -> Self {
        Self {
            command: hook.command,
            user: hook.user,
            privileged: hook.privileged,
            workdir: hook.workdir,
            env: hook.env,
        }
    }
}

impl From<Limits> for v1::Limits {
    fn from(limits: Limits) -> Self {
        Self {
            cpu_nanos: limits.cpu.map(|cpu| cpu.0),
            memory_bytes: limits.memory.map(|memory| memory.0),
            pids: limits.pids,
        }
    }
}

impl From<v1::Limits> for Limits {
    fn from(limits: v1::Limits) -> Self {
        Self {
            cpu: limits.cpu_nanos.map(CpuNanos),
            memory: limits.memory_bytes.map(Bytes),
            pids: limits.pids,
        }
    }
}

impl From<BlockIo> for v1::BlockIo {
    fn from(io: BlockIo) -> Self {
        let device = |device: DeviceIo| v1::DeviceIo {
            weight: device.weight.map(Into::into),
            read_bytes: device.read_bps,
            write_bytes: device.write_bps,
            read_operations: device.read_iops,
            write_operations: device.write_iops,
        };
        let devices = io.devices.into_iter();
        Self {
            weight: io.weight.map(Into::into),
            devices: devices.map(|(path, io)| (path, device(io))).collect(),
        }
    }
}

impl From<v1::BlockIo> for BlockIo {
    fn from(io: v1::BlockIo) -> Self {
        // Saturate, so that validation rejects the value as too large.
        let weight = |weight: Option<u32>| weight.map(|weight| u16::try_from(weight).unwrap_or(u16::MAX));
        let device = |device: v1::DeviceIo| DeviceIo {
            weight: weight(device.weight),
            read_bps: device.read_bytes,
            write_bps: device.write_bytes,
            read_iops: device.read_operations,
            write_iops: device.write_operations,
        };
        let devices = io.devices.into_iter();
        Self {
            weight: weight(io.weight),
            devices: devices.map(|(path, io)| (path, device(io))).collect(),
        }
    }
}

impl From<LogSpec> for v1::LogSpec {
    fn from(log: LogSpec) -> Self {
        Self {
            max_size_bytes: log.max_size.map(|size| size.0),
            max_files: log.max_files,
        }
    }
}

impl From<v1::LogSpec> for LogSpec {
    fn from(log: v1::LogSpec) -> Self {
        Self {
            max_size: log.max_size_bytes.map(Bytes),
            max_files: log.max_files,
        }
    }
}

impl From<Ulimit> for v1::Ulimit {
    fn from(limit: Ulimit) -> Self {
        Self {
            soft: limit.soft,
            hard: limit.hard,
        }
    }
}

impl From<v1::Ulimit> for Ulimit {
    fn from(limit: v1::Ulimit) -> Self {
        Self {
            soft: limit.soft,
            hard: limit.hard,
        }
    }
}

impl From<HealthCheck> for v1::HealthCheck {
    fn from(check: HealthCheck) -> Self {
        use v1::health_test::Test;
        let test = |test| match test {
            HealthTest::None => Test::None(v1::HealthTestNone {}),
            HealthTest::Cmd(values) => Test::Cmd(v1::StringList { values }),
            HealthTest::CmdShell(line) => Test::CmdShell(line),
        };
        Self {
            test: check.test.map(|t| v1::HealthTest { test: Some(test(t)) }),
            interval_ns: check.interval.map(nanos),
            timeout_ns: check.timeout.map(nanos),
            start_period_ns: check.start_period.map(nanos),
            start_interval_ns: check.start_interval.map(nanos),
            retries: check.retries,
        }
    }
}

impl TryFrom<v1::HealthCheck> for HealthCheck {
    type Error = Malformed;

    fn try_from(check: v1::HealthCheck) -> Result<Self, Malformed> {
        Ok(Self {
            test: optional(check.test, "test")?,
            interval: check.interval_ns.map(Duration::from_nanos),
            timeout: check.timeout_ns.map(Duration::from_nanos),
            start_period: check.start_period_ns.map(Duration::from_nanos),
            start_interval: check.start_interval_ns.map(Duration::from_nanos),
            retries: check.retries,
        })
    }
}

impl TryFrom<v1::HealthTest> for HealthTest {
    type Error = Malformed;

    fn try_from(test: v1::HealthTest) -> Result<Self, Malformed> {
        use v1::health_test::Test;
        match test.test {
            Some(Test::None(_)) => Ok(Self::None),
            Some(Test::Cmd(list)) => Ok(Self::Cmd(list.values)),
            Some(Test::CmdShell(line)) => Ok(Self::CmdShell(line)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A spec with the default value must encode as it did before the field existed.
    #[test]
    fn default_bind_recursion_is_not_encoded() {
        let mount = v1::Mount::from(Mount {
            source: MountSource::Bind {
                path: "/a".to_owned(),
                create: false,
                propagation: Propagation::Private,
                recursive: BindRecursive::Enabled,
            },
            target: "/a".to_owned(),
            read_only: true,
        });
        assert!(matches!(mount.source, Some(v1::mount::Source::Bind(bind)) if bind.recursive.is_none()));
    }
}
