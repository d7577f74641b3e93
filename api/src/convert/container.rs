//! Conversions for `ContainerSpec` and its parts.
//!
//! An absent field stays absent and means the image's or Docker's default.

use super::{
    Malformed, Wire,
    codecs::{OmitDefault, OrDefault, Saturating},
    decode,
};
use crate::v1;
use shoal_core::model::{
    BindRecursive, BlockIo, CgroupSettings, ConsoleSize, ContainerSpec, Device, DeviceIo, DnsSpec,
    HealthCheck, HealthTest, Hook, IpcMode, Limits, LiveLimits, LogSpec, Mount, MountSource, NetworkMode,
    Propagation, Sandbox, Ulimit, UserNamespace, VolumeDriver,
};

same_variants!(NetworkMode, v1::NetworkMode, Networks, Host, None, Service);
same_variants!(IpcMode, v1::IpcMode, Private, Host, None);
same_variants!(UserNamespace, v1::UserNamespace, Host, Private);
same_variants!(Propagation, v1::Propagation, Private, Slave, Shared);
same_variants!(
    BindRecursive,
    v1::BindRecursive,
    Enabled,
    Disabled,
    Writable,
    Readonly
);

wire_struct!(ContainerSpec <=> v1::ContainerSpec {
    image,
    image_digest,
    command,
    args,
    env,
    workdir,
    user,
    groups,
    hostname,
    labels,
    mounts,
    network,
    network_service,
    limits with OrDefault,
    ulimits,
    sysctls,
    cap_add,
    cap_drop,
    read_only,
    init,
    tty,
    stdin_open,
    no_new_privileges,
    stop_signal,
    stop_grace <=> stop_grace_ns,
    health,
    dns with OrDefault,
    extra_hosts,
    oom_score_adj,
    shm_size <=> shm_size_bytes,
    payloads,
    privileged,
    devices,
    cdi with OmitDefault,
    device_rules,
    host_pid,
    ipc with OrDefault,
    seccomp_unconfined,
    system_paths_unconfined,
    apparmor,
    cpuset,
    cpu_shares,
    memory_swap <=> memory_swap_bytes,
    memory_swappiness with Saturating(u8::MAX),
    oom_kill_disable,
    domainname,
    annotations,
    log with OmitDefault,
    post_start,
    pre_stop,
    pid_service,
    ipc_service,
    block_io with OmitDefault,
    mac_address,
    seccomp_profile,
    cgroup with OmitDefault,
    sandbox with OmitDefault,
    unset_env,
    console_size,
    literal,
    probe,
    user_namespace,
} with InLabels for lifecycle);

wire_struct!(CgroupSettings <=> v1::CgroupSettings {
    cpu_period <=> cpu_period_us,
    cpu_quota <=> cpu_quota_us,
    cpuset_mems,
    memory_reservation <=> memory_reservation_bytes,
});

wire_struct!(Sandbox <=> v1::Sandbox {
    host_uts,
    private_cgroup_namespace,
    masked_paths,
    read_only_paths,
});

wire_struct!(ConsoleSize <=> v1::ConsoleSize {
    rows,
    columns,
});

/// Implements the conversions of a request that carries `LiveLimits` among other fields.
macro_rules! carries_live_limits {
    ($request:ty) => {
        impl $request {
            /// Returns the request with these limits.
            pub fn with_live_limits(self, limits: LiveLimits) -> Self {
                Self {
                    limits: Some(limits.limits.into()),
                    memory_swap: limits.memory_swap,
                    cpu_shares: limits.cpu_shares,
                    cpuset: limits.cpuset,
                    cgroup: OmitDefault.encode(limits.cgroup),
                    io_weight: Saturating(u16::MAX).encode(limits.io_weight),
                    ..self
                }
            }

            pub fn live_limits(&self) -> Result<LiveLimits, Malformed> {
                Ok(LiveLimits {
                    limits: self.limits.unwrap_or_default().into(),
                    memory_swap: self.memory_swap,
                    cpu_shares: self.cpu_shares,
                    cpuset: self.cpuset.clone(),
                    cgroup: OmitDefault.decode(self.cgroup.clone())?,
                    io_weight: Saturating(u16::MAX).decode(self.io_weight)?,
                })
            }
        }
    };
}

carries_live_limits!(v1::UpdateContainerRequest);
carries_live_limits!(v1::ContainerLimitRequest);

wire_tuple!(v1::StringList { values } <=> Vec<String>);
wire_tuple!(v1::ExtraHost { name, address } <=> (String, String));

wire_struct!(DnsSpec <=> v1::DnsSpec {
    servers,
    search,
    options,
});

wire_struct!(Device <=> v1::Device {
    host_path,
    path,
    permissions,
});

wire_struct!(Hook <=> v1::Hook {
    command,
    user,
    privileged,
    workdir,
    env,
});

wire_struct!(infallible Limits <=> v1::Limits {
    cpu <=> cpu_nanos,
    memory <=> memory_bytes,
    pids,
});

wire_struct!(BlockIo <=> v1::BlockIo {
    weight with Saturating(u16::MAX),
    devices,
});

wire_struct!(DeviceIo <=> v1::DeviceIo {
    weight with Saturating(u16::MAX),
    read_bps <=> read_bytes,
    write_bps <=> write_bytes,
    read_iops <=> read_operations,
    write_iops <=> write_operations,
});

wire_struct!(LogSpec <=> v1::LogSpec {
    max_size <=> max_size_bytes,
    max_files,
});

wire_struct!(Ulimit <=> v1::Ulimit {
    soft,
    hard,
});

wire_struct!(HealthCheck <=> v1::HealthCheck {
    test,
    interval <=> interval_ns,
    timeout <=> timeout_ns,
    start_period <=> start_period_ns,
    start_interval <=> start_interval_ns,
    retries,
});

wire_message!(HealthTest <=> v1::HealthTest);

impl Wire<v1::HealthTest> for HealthTest {
    type Error = Malformed;

    fn into_wire(self) -> v1::HealthTest {
        use v1::health_test::Test;
        let test = match self {
            Self::None => Test::None(v1::HealthTestNone {}),
            Self::Cmd(values) => Test::Cmd(v1::StringList { values }),
            Self::CmdShell(line) => Test::CmdShell(line),
        };
        v1::HealthTest { test: Some(test) }
    }

    fn from_wire(wire: v1::HealthTest) -> Result<Self, Malformed> {
        use v1::health_test::Test;
        match wire.test {
            Some(Test::None(_)) => Ok(Self::None),
            Some(Test::Cmd(list)) => Ok(Self::Cmd(list.values)),
            Some(Test::CmdShell(line)) => Ok(Self::CmdShell(line)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

wire_struct!(Mount <=> v1::Mount {
    source,
    target,
    read_only,
});

wire_struct!(VolumeDriver <=> v1::VolumeDriver {
    name,
    options,
});

impl Wire<Option<v1::mount::Source>> for MountSource {
    type Error = Malformed;

    fn into_wire(self) -> Option<v1::mount::Source> {
        use v1::mount::Source;
        Some(match self {
            Self::Bind {
                path,
                create,
                propagation,
                recursive,
            } => Source::Bind(v1::BindSource {
                path,
                create,
                propagation: OrDefault.encode(propagation),
                recursive: OmitDefault.encode(recursive),
            }),
            Self::Volume {
                name,
                no_copy,
                subpath,
                driver,
                labels,
            } => Source::Volume(v1::VolumeSource {
                name,
                no_copy,
                subpath,
                driver: OrDefault.encode(driver),
                labels,
            }),
            Self::Tmpfs { size, mode } => Source::Tmpfs(v1::TmpfsSource {
                size_bytes: size.into_wire(),
                mode,
            }),
            Self::Image {
                image,
                digest,
                subpath,
            } => Source::Image(v1::ImageSource {
                image,
                digest,
                subpath,
            }),
        })
    }

    fn from_wire(wire: Option<v1::mount::Source>) -> Result<Self, Malformed> {
        use v1::mount::Source;
        Ok(match wire {
            Some(Source::Bind(bind)) => Self::Bind {
                path: bind.path,
                create: bind.create,
                propagation: decode::<Option<_>, _>(bind.propagation, "propagation")?.unwrap_or_default(),
                recursive: decode::<Option<_>, _>(bind.recursive, "recursive")?.unwrap_or_default(),
            },
            Some(Source::Volume(volume)) => Self::Volume {
                name: volume.name,
                no_copy: volume.no_copy,
                subpath: volume.subpath,
                driver: OrDefault.decode(volume.driver)?,
                labels: volume.labels,
            },
            Some(Source::Tmpfs(tmpfs)) => Self::Tmpfs {
                size: decode(tmpfs.size_bytes, "size_bytes")?,
                mode: tmpfs.mode,
            },
            Some(Source::Image(image)) => Self::Image {
                image: image.image,
                digest: image.digest,
                subpath: image.subpath,
            },
            None => return Err(Malformed::new("", "is missing or of an unknown kind")),
        })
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
