//! Generates the spec of a container, and its parts.

use super::ValueGen;
use rand::Rng;
use shoal_core::model::{
    BlockIo, Bytes, CdiDevices, CgroupSettings, ConsoleSize, ContainerLifecycle, ContainerSpec, CpuNanos,
    Device, DeviceIo, DnsSpec, GpuChoice, GpuRequest, HealthCheck, HealthTest, Hook, IpcMode, Limits,
    LogSpec, Mount, MountSource, NetworkMode, Propagation, Sandbox, Ulimit, UserNamespace, VolumeDriver,
};

impl ValueGen {
    fn mount(&mut self) -> Mount {
        let source = match self.random.random_range(0..4) {
            0 => MountSource::Bind {
                path: self.text(),
                create: self.flag(),
                propagation: self.pick(&[Propagation::Private, Propagation::Slave, Propagation::Shared]),
                recursive: self.pick(&shoal_core::model::BindRecursive::NAMES).1,
            },
            1 => MountSource::Volume {
                name: self.maybe(Self::text),
                no_copy: self.flag(),
                subpath: self.maybe(Self::text),
                driver: VolumeDriver {
                    name: self.text(),
                    options: self.labels(),
                },
                labels: self.labels(),
            },
            2 => MountSource::Tmpfs {
                size: self.maybe(|d| Bytes(d.number())),
                mode: self.maybe(Self::number_u32),
            },
            _ => MountSource::Image {
                image: self.text(),
                digest: self.maybe(Self::text),
                subpath: self.maybe(Self::text),
            },
        };
        Mount {
            source,
            target: self.text(),
            read_only: self.flag(),
        }
    }

    pub(super) fn hook(&mut self) -> Hook {
        Hook {
            command: self.list(Self::text),
            user: self.maybe(Self::text),
            privileged: self.flag(),
            workdir: self.maybe(Self::text),
            env: self.labels(),
        }
    }

    fn health(&mut self) -> HealthCheck {
        HealthCheck {
            test: self.maybe(|d| match d.random.random_range(0..3) {
                0 => HealthTest::None,
                1 => HealthTest::Cmd(d.list(Self::text)),
                _ => HealthTest::CmdShell(d.text()),
            }),
            interval: self.maybe(Self::duration),
            timeout: self.maybe(Self::duration),
            start_period: self.maybe(Self::duration),
            start_interval: self.maybe(Self::duration),
            retries: self.maybe(Self::number_u32),
        }
    }

    fn cdi(&mut self) -> CdiDevices {
        CdiDevices {
            names: self.list(Self::text),
            gpus: self.list(|d| GpuRequest {
                vendor: d.text(),
                choice: match d.random.random_range(0..3) {
                    0 => GpuChoice::All,
                    1 => GpuChoice::Count(d.number_u32()),
                    _ => GpuChoice::Ids(d.list(Self::text)),
                },
            }),
        }
    }

    pub(super) fn container(&mut self) -> ContainerSpec {
        ContainerSpec {
            image: self.text(),
            image_digest: self.maybe(Self::text),
            command: self.maybe(|d| d.list(Self::text)),
            args: self.maybe(|d| d.list(Self::text)),
            env: self.labels(),
            workdir: self.maybe(Self::text),
            user: self.maybe(Self::text),
            groups: self.list(Self::text),
            hostname: self.maybe(Self::text),
            labels: self.labels(),
            mounts: self.list(Self::mount),
            network: self.pick(&[
                NetworkMode::Networks,
                NetworkMode::Host,
                NetworkMode::None,
                NetworkMode::Service,
            ]),
            network_service: self.maybe(Self::text),
            limits: self.limits(),
            ulimits: self.map(|d| Ulimit {
                soft: d.number(),
                hard: d.number(),
            }),
            sysctls: self.labels(),
            cap_add: self.list(Self::text),
            cap_drop: self.list(Self::text),
            read_only: self.flag(),
            init: self.flag(),
            tty: self.flag(),
            stdin_open: self.flag(),
            no_new_privileges: self.flag(),
            stop_signal: self.maybe(Self::text),
            stop_grace: self.maybe(Self::duration),
            health: self.maybe(Self::health),
            dns: self.dns(),
            extra_hosts: self.list(|d| (d.text(), d.text())),
            oom_score_adj: self.number_i32(),
            shm_size: self.maybe(|d| Bytes(d.number())),
            payloads: self.list(Self::payload_use),
            privileged: self.flag(),
            devices: self.list(|d| Device {
                host_path: d.text(),
                path: d.text(),
                permissions: d.text(),
            }),
            device_rules: self.list(Self::text),
            host_pid: self.flag(),
            ipc: self.pick(&[IpcMode::Private, IpcMode::Host, IpcMode::None]),
            seccomp_unconfined: self.flag(),
            seccomp_profile: self.maybe(Self::text),
            system_paths_unconfined: self.flag(),
            cpuset: self.maybe(Self::text),
            cpu_shares: self.maybe(Self::number),
            cdi: self.cdi(),
            apparmor: self.maybe(Self::text),
            memory_swap: self.maybe(|d| d.number_i32().into()),
            memory_swappiness: self.maybe(|d| d.random.random()),
            oom_kill_disable: self.flag(),
            domainname: self.maybe(Self::text),
            annotations: self.labels(),
            log: self.log(),
            post_start: self.list(Self::hook),
            pre_stop: self.list(Self::hook),
            pid_service: self.maybe(Self::text),
            ipc_service: self.maybe(Self::text),
            block_io: self.block_io(),
            mac_address: self.maybe(Self::mac_address),
            cgroup: self.cgroup(),
            sandbox: self.sandbox(),
            user_namespace: self.maybe(|d| d.pick(&[UserNamespace::Host, UserNamespace::Private])),
            unset_env: self.list(Self::text),
            console_size: self.maybe(Self::console_size),
            literal: self.flag(),
            probe: self.maybe(Self::probe),
            lifecycle: ContainerLifecycle {
                kept_files: self.maybe(Self::text),
                awaits_client: self.flag(),
                ephemeral: self.list(|d| format!("/{}", d.number())).into_iter().collect(),
            },
        }
    }

    fn cgroup(&mut self) -> CgroupSettings {
        CgroupSettings {
            cpu_period: self.maybe(Self::number),
            cpu_quota: self.maybe(|d| d.number_i32().into()),
            cpuset_mems: self.maybe(Self::text),
            memory_reservation: self.maybe(|d| d.number_i32().into()),
        }
    }

    fn sandbox(&mut self) -> Sandbox {
        Sandbox {
            host_uts: self.flag(),
            private_cgroup_namespace: self.maybe(Self::flag),
            masked_paths: self.maybe(|d| d.list(Self::text)),
            read_only_paths: self.maybe(|d| d.list(Self::text)),
        }
    }

    fn console_size(&mut self) -> ConsoleSize {
        ConsoleSize {
            rows: self.random.random(),
            columns: self.random.random(),
        }
    }

    fn limits(&mut self) -> Limits {
        Limits {
            cpu: self.maybe(|d| CpuNanos(d.number())),
            memory: self.maybe(|d| Bytes(d.number())),
            pids: self.maybe(Self::number),
        }
    }

    fn log(&mut self) -> LogSpec {
        LogSpec {
            max_size: self.maybe(|d| Bytes(d.number())),
            max_files: self.maybe(Self::number_u32),
        }
    }

    fn block_io(&mut self) -> BlockIo {
        BlockIo {
            weight: self.maybe(|d| d.random.random()),
            devices: self.map(|d| DeviceIo {
                weight: d.maybe(|d| d.random.random()),
                read_bps: d.maybe(Self::number),
                write_bps: d.maybe(Self::number),
                read_iops: d.maybe(Self::number),
                write_iops: d.maybe(Self::number),
            }),
        }
    }

    fn dns(&mut self) -> DnsSpec {
        DnsSpec {
            servers: self.list(Self::address),
            search: self.list(Self::text),
            options: self.list(Self::text),
        }
    }
}
