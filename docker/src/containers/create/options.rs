//! Parsers for `HostConfig` options that have their own syntax.
//!
//! Each function parses one option and names it in its errors. None calls `shoald`.

use crate::error::ApiError;
use shoal_core::model::{BindRecursive, ContainerSpec, CpuNanos, Mount, MountSource, Propagation};
use shoal_core::{
    seccomp::Seccomp,
    syntax::{SecurityOpt, VolumeFields, VolumeOptions, parse_security_opt, tmpfs_mount},
};
use shoal_docker_json::Fields;

/// Docker's default CFS period, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;

/// Parses `SOURCE:TARGET[:OPTIONS]`, where the source is a host path or a volume name.
pub(super) fn bind(text: &str) -> Result<Mount, ApiError> {
    let invalid = || {
        ApiError::bad_request(format!(
            "HostConfig.Binds: expected SOURCE:TARGET[:OPTIONS], found {text:?}"
        ))
    };
    let fields = VolumeFields::split(text).ok_or_else(invalid)?;
    let (Some(source), true) = (fields.source, fields.target.starts_with('/')) else {
        return Err(invalid());
    };
    let options = VolumeOptions::parse(fields.options);
    if let Some(option) = options.unknown.first() {
        return Err(ApiError::unsupported(format!(
            "HostConfig.Binds: the option {option:?}"
        )));
    }
    let mut modes = options.propagation.into_iter();
    let source = match source.starts_with('/') {
        true => MountSource::Bind {
            path: source.to_owned(),
            create: true,
            propagation: modes
                .rfind(|mode| *mode != Propagation::Private)
                .unwrap_or_default(),
            recursive: BindRecursive::Enabled,
        },
        false => MountSource::volume(Some(source.to_owned()), options.no_copy),
    };
    Ok(Mount {
        source,
        target: fields.target.to_owned(),
        read_only: options.read_only,
    })
}

/// Parses tmpfs options such as `size=64m,mode=1777`.
pub(super) fn tmpfs(target: &str, options: &str) -> Result<Mount, ApiError> {
    tmpfs_mount(target, options)
        .map_err(|error| ApiError::unsupported(format!("HostConfig.Tmpfs: the option {:?}", error.0)))
}

/// Parses the CPU limit from `NanoCpus`, or from a CFS quota and period.
pub(super) fn cpus(fields: &mut Fields) -> Result<Option<CpuNanos>, ApiError> {
    let nanos: u64 = fields.take("NanoCpus")?;
    let period: u64 = fields.take("CpuPeriod")?;
    let quota: i64 = fields.take("CpuQuota")?;
    if nanos > 0 {
        return Ok(Some(CpuNanos(nanos)));
    }
    let period = if period == 0 { DEFAULT_CPU_PERIOD } else { period };
    // -1 means no limit.
    let quota = u64::try_from(quota).ok().filter(|quota| *quota > 0);
    Ok(quota.map(|quota| CpuNanos(quota.saturating_mul(1_000_000_000) / period)))
}

/// Parses a namespace mode such as `PidMode`. Returns whether it is `host`, and the name in `container:NAME`.
/// The modes in `private_modes` yield `(false, None)`.
pub(super) fn namespace(
    fields: &mut Fields,
    name: &str,
    private_modes: &[&str],
) -> Result<(bool, Option<String>), ApiError> {
    let mode: String = fields.take(name)?;
    match mode.strip_prefix("container:") {
        Some(other) => Ok((false, Some(other.to_owned()))),
        None if mode == "host" => Ok((true, None)),
        None if mode.is_empty() || private_modes.contains(&mode.as_str()) => Ok((false, None)),
        None => Err(ApiError::unsupported(format!("{} {mode:?}", fields.path(name)))),
    }
}

pub(super) fn security(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), ApiError> {
    for option in fields.take::<Vec<String>>("SecurityOpt")? {
        match parse_security_opt(&option) {
            Some(SecurityOpt::NoNewPrivileges(on)) => container.no_new_privileges |= on,
            Some(SecurityOpt::NoLabel) => {}
            Some(SecurityOpt::SystemPathsUnconfined) => container.system_paths_unconfined = true,
            Some(SecurityOpt::Seccomp(choice)) => container.set_seccomp(choice),
            // Clients send the profile's content, not its path.
            Some(SecurityOpt::SeccompProfile(json)) => {
                let invalid =
                    |error| ApiError::bad_request(format!("{}: {error}", fields.path("SecurityOpt")));
                container.set_seccomp(Seccomp::from_json(json).map_err(invalid)?);
            }
            Some(SecurityOpt::Apparmor(profile)) => container.apparmor = Some(profile.to_owned()),
            Some(SecurityOpt::Label) | None => {
                return Err(ApiError::unsupported(format!(
                    "{} {option:?}",
                    fields.path("SecurityOpt")
                )));
            }
        }
    }
    // The Docker CLI translates `systempaths=unconfined` into two empty lists.
    let paths = ["MaskedPaths", "ReadonlyPaths"].map(|name| fields.take_optional::<Vec<String>>(name));
    let [masked, read_only] = paths;
    match (masked?, read_only?) {
        (None, None) => {}
        (Some(masked), Some(read_only)) if masked.is_empty() && read_only.is_empty() => {
            container.system_paths_unconfined = true;
        }
        _ => return Err(ApiError::unsupported(fields.path("MaskedPaths"))),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::Bytes;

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
        let memory = tmpfs("/t", "rw,size=1k,mode=700").unwrap();
        assert_eq!(
            memory.source,
            MountSource::Tmpfs {
                size: Some(Bytes(1024)),
                mode: Some(0o700)
            }
        );
        assert!(tmpfs("/t", "huge").is_err());
    }

    #[test]
    fn parses_inline_seccomp_profile() {
        let read = |option: String| {
            let body = serde_json::json!({"SecurityOpt": ["seccomp=unconfined", option]});
            let mut container = ContainerSpec::default();
            security(&mut Fields::new("HostConfig", body)?, &mut container)?;
            Ok::<_, ApiError>((container.seccomp_unconfined, container.seccomp_profile))
        };
        let profile = r#"{"defaultAction":"SCMP_ACT_LOG"}"#;
        for separator in ['=', ':'] {
            let found = read(format!("seccomp{separator}{profile}")).unwrap();
            assert_eq!(found, (false, Some(profile.to_owned())));
        }
        assert!(read("seccomp=profile.json".to_owned()).is_err());
    }
}
