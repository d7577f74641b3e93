//! Options of `HostConfig` that are texts with a form of their own.
//!
//! Each function reads one of them and names it in what it refuses; none asks shoald anything.

use crate::{fields::Fields, refusal::Refusal};
use shoal_core::model::{
    BindRecursive, BlockIo, Bytes, ContainerSpec, CpuNanos, Device, DeviceIo, GpuChoice, GpuRequest, Labels,
    Mount, MountSource, Propagation, VolumeDriver,
};
use shoal_core::seccomp::Seccomp;

/// Docker's period where a quota has none, in microseconds.
const PERIOD: u64 = 100_000;

/// `SOURCE:TARGET[:OPTIONS]`: a path of the host, or a volume.
pub(super) fn bind(text: &str) -> Result<Mount, Refusal> {
    let refusal = || {
        Refusal::bad(format!(
            "HostConfig.Binds: expected SOURCE:TARGET[:OPTIONS], found {text:?}"
        ))
    };
    let mut parts = text.split(':');
    let (Some(source), Some(target), options, None) = (
        parts.next(),
        parts.next(),
        parts.next().unwrap_or_default(),
        parts.next(),
    ) else {
        return Err(refusal());
    };
    if source.is_empty() || !target.starts_with('/') {
        return Err(refusal());
    }
    let (mut read_only, mut no_copy, mut propagation) = (false, false, Propagation::Private);
    for option in options.split(',') {
        match option {
            // Labels are for SELinux, which Shoal leaves alone.
            "" | "rw" | "z" | "Z" | "private" | "rprivate" => {}
            "ro" => read_only = true,
            "nocopy" => no_copy = true,
            "slave" | "rslave" => propagation = Propagation::Slave,
            "shared" | "rshared" => propagation = Propagation::Shared,
            other => {
                return Err(Refusal::unsupported(format!(
                    "HostConfig.Binds: the option {other:?}"
                )));
            }
        }
    }
    let source = match source.starts_with('/') {
        true => MountSource::Bind {
            path: source.to_owned(),
            create: true,
            propagation,
            recursive: BindRecursive::Enabled,
        },
        false => MountSource::Volume {
            name: Some(source.to_owned()),
            no_copy,
            subpath: None,
            driver: VolumeDriver::default(),
            labels: Labels::new(),
        },
    };
    Ok(Mount {
        source,
        target: target.to_owned(),
        read_only,
    })
}

/// `size=64m,mode=1777`; options of mount(8) that say what is so anyway are passed over.
pub(super) fn tmpfs(target: String, options: &str) -> Result<Mount, Refusal> {
    let (mut size, mut mode, mut read_only) = (None, None, false);
    for option in options.split(',') {
        let refusal = || Refusal::unsupported(format!("HostConfig.Tmpfs: the option {option:?}"));
        match option.split_once('=') {
            Some(("size", text)) => size = Some(text.parse::<Bytes>().or(Err(refusal()))?),
            Some(("mode", text)) => mode = Some(u32::from_str_radix(text, 8).or(Err(refusal()))?),
            None if option == "ro" => read_only = true,
            None if matches!(option, "" | "rw" | "noexec" | "nosuid" | "nodev") => {}
            _ => return Err(refusal()),
        }
    }
    Ok(Mount {
        source: MountSource::Tmpfs { size, mode },
        target,
        read_only,
    })
}

/// A number of cpus, or a quota of time in each period.
pub(super) fn cpus(fields: &mut Fields) -> Result<Option<CpuNanos>, Refusal> {
    let nanos: u64 = fields.take("NanoCpus")?;
    let period: u64 = fields.take("CpuPeriod")?;
    let quota: i64 = fields.take("CpuQuota")?;
    if nanos > 0 {
        return Ok(Some(CpuNanos(nanos)));
    }
    let period = if period == 0 { PERIOD } else { period };
    // -1 is no limit.
    let quota = u64::try_from(quota).ok().filter(|quota| *quota > 0);
    Ok(quota.map(|quota| CpuNanos(quota.saturating_mul(1_000_000_000) / period)))
}

/// Whose namespace a container has: the host's, or that of another container.
pub(super) fn namespace(
    fields: &mut Fields,
    name: &str,
    own: &[&str],
) -> Result<(bool, Option<String>), Refusal> {
    let mode: String = fields.take(name)?;
    match mode.strip_prefix("container:") {
        Some(other) => Ok((false, Some(other.to_owned()))),
        None if mode == "host" => Ok((true, None)),
        None if mode.is_empty() || own.contains(&mode.as_str()) => Ok((false, None)),
        None => Err(Refusal::unsupported(format!("{} {mode:?}", fields.path(name)))),
    }
}

pub(super) fn security(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), Refusal> {
    for option in fields.take::<Vec<String>>("SecurityOpt")? {
        let pair = option.split_once(['=', ':']);
        match pair.unwrap_or((&option, "")) {
            ("no-new-privileges", "" | "true") => container.no_new_privileges = true,
            ("no-new-privileges", "false") | ("label", "disable") => {}
            ("seccomp", "unconfined") => container.set_seccomp(Seccomp::Unconfined),
            ("systempaths", "unconfined") => container.system_paths_unconfined = true,
            ("seccomp", "builtin") => container.set_seccomp(Seccomp::Builtin),
            // Clients send the content of the file.
            ("seccomp", json) => {
                let refusal = |error| Refusal::bad(format!("{}: {error}", fields.path("SecurityOpt")));
                container.set_seccomp(Seccomp::from_json(json).map_err(refusal)?);
            }
            ("apparmor", profile) if !profile.is_empty() => container.apparmor = Some(profile.to_owned()),
            _ => {
                return Err(Refusal::unsupported(format!(
                    "{} {option:?}",
                    fields.path("SecurityOpt")
                )));
            }
        }
    }
    // What Docker's client makes of `systempaths=unconfined`.
    let paths = ["MaskedPaths", "ReadonlyPaths"].map(|name| fields.take_optional::<Vec<String>>(name));
    let [masked, read_only] = paths;
    match (masked?, read_only?) {
        (None, None) => {}
        (Some(masked), Some(read_only)) if masked.is_empty() && read_only.is_empty() => {
            container.system_paths_unconfined = true;
        }
        _ => return Err(Refusal::unsupported(fields.path("MaskedPaths"))),
    }
    Ok(())
}

pub(super) fn devices(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), Refusal> {
    for mut device in fields.objects("Devices")? {
        let path: String = device.take("PathOnHost")?;
        let inside: String = device.take("PathInContainer")?;
        let permissions: String = device.take("CgroupPermissions")?;
        device.finish()?;
        container.devices.push(Device {
            path: if inside.is_empty() { path.clone() } else { inside },
            host_path: path,
            permissions: if permissions.is_empty() {
                "rwm".to_owned()
            } else {
                permissions
            },
        });
    }
    container.device_rules = fields.take("DeviceCgroupRules")?;
    for mut request in fields.objects("DeviceRequests")? {
        let (vendor, count): (String, i64) = (request.take("Driver")?, request.take("Count")?);
        let ids: Vec<String> = request.take("DeviceIDs")?;
        if vendor == "cdi" {
            container.cdi.names.extend(ids);
        } else {
            let choice = match u32::try_from(count) {
                _ if !ids.is_empty() => GpuChoice::Ids(ids),
                Ok(count) => GpuChoice::Count(count),
                // -1 is all.
                Err(_) => GpuChoice::All,
            };
            container.cdi.gpus.push(GpuRequest { vendor, choice });
        }
        let capabilities: Vec<Vec<String>> = request.take("Capabilities")?;
        let is_gpu = |all: &Vec<String>| all.iter().any(|one| one == "gpu");
        if !capabilities.is_empty() && !capabilities.iter().any(is_gpu) {
            return Err(Refusal::unsupported(format!(
                "{} {capabilities:?}",
                request.path("Capabilities")
            )));
        }
        request.finish()?;
    }
    Ok(())
}

/// Weights and limits of block devices.
pub(super) fn device_io(fields: &mut Fields) -> Result<BlockIo, Refusal> {
    let weight: u16 = fields.take("BlkioWeight")?;
    let mut io = BlockIo {
        weight: (weight > 0).then_some(weight),
        ..BlockIo::default()
    };
    type Put = fn(&mut DeviceIo, u64);
    let lists: [(&str, &str, Put); 5] = [
        ("BlkioWeightDevice", "Weight", |io, value| {
            io.weight = u16::try_from(value).ok();
        }),
        ("BlkioDeviceReadBps", "Rate", |io, value| {
            io.read_bps = Some(value);
        }),
        ("BlkioDeviceWriteBps", "Rate", |io, value| {
            io.write_bps = Some(value);
        }),
        ("BlkioDeviceReadIOps", "Rate", |io, value| {
            io.read_iops = Some(value);
        }),
        ("BlkioDeviceWriteIOps", "Rate", |io, value| {
            io.write_iops = Some(value);
        }),
    ];
    for (list, name, put) in lists {
        for mut device in fields.objects(list)? {
            let place = io.devices.entry(device.take("Path")?).or_default();
            put(place, device.take(name)?);
            device.finish()?;
        }
    }
    Ok(io)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binds_are_paths_or_volumes() {
        let volume = bind("data:/data:ro,nocopy").unwrap();
        assert!(volume.read_only && matches!(volume.source, MountSource::Volume { no_copy: true, .. }));
        let path = bind("/a:/b:rslave").unwrap();
        assert!(matches!(
            path.source,
            MountSource::Bind {
                create: true,
                propagation: Propagation::Slave,
                ..
            }
        ));
        for wrong in ["/a", "/a:b", ":/b", "/a:/b:odd", "/a:/b:ro:x"] {
            assert!(bind(wrong).is_err(), "{wrong}");
        }
        let memory = tmpfs("/t".to_owned(), "rw,size=1k,mode=700").unwrap();
        assert_eq!(
            memory.source,
            MountSource::Tmpfs {
                size: Some(Bytes(1024)),
                mode: Some(0o700)
            }
        );
        assert!(tmpfs("/t".to_owned(), "uid=7").is_err());
    }

    #[test]
    fn a_seccomp_profile_is_json_in_the_option() {
        let read = |option: String| {
            let body = serde_json::json!({"SecurityOpt": ["seccomp=unconfined", option]});
            let mut container = ContainerSpec::default();
            security(&mut Fields::of("HostConfig", body)?, &mut container)?;
            Ok::<_, Refusal>((container.seccomp_unconfined, container.seccomp_profile))
        };
        let profile = r#"{"defaultAction":"SCMP_ACT_LOG"}"#;
        for separator in ['=', ':'] {
            let found = read(format!("seccomp{separator}{profile}")).unwrap();
            assert_eq!(found, (false, Some(profile.to_owned())));
        }
        assert!(read("seccomp=profile.json".to_owned()).is_err());
    }
}
