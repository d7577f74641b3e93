//! Parses a service's `ContainerSpec` from Docker's JSON.
//!
//! Standalone containers reuse the parsers for mounts, environment, health checks and ulimits.

use super::{duration, take_enum};
use crate::{error::ApiError, fields::Fields, images::split};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use shoal_core::model::{
    BindRecursive, Bytes, ContainerSpec, DnsSpec, HealthCheck, HealthTest, Labels, Mount, MountSource,
    PayloadKind, PayloadUse, Propagation, Ulimit, VolumeDriver,
};
use shoal_core::seccomp::Seccomp;
use std::collections::BTreeMap;

/// Base directories of relative secret and config targets.
const SECRETS_DIR: &str = "/run/secrets/";
const CONFIGS_DIR: &str = "/";
/// Default file mode: read-only for all users in the container.
const DEFAULT_MODE: u32 = 0o444;

pub(super) fn container(mut fields: Fields) -> Result<ContainerSpec, ApiError> {
    let (image, image_digest) = image(fields.take("Image")?);
    let mut dns = fields.object("DNSConfig")?;
    let mut payloads = Vec::new();
    for (list, kind) in [("Secrets", PayloadKind::Secret), ("Configs", PayloadKind::Config)] {
        for used in fields.objects(list)? {
            payloads.push(payload(used, kind)?);
        }
    }
    fields.expect("Isolation", &["default"])?;
    let mut container = ContainerSpec {
        image,
        image_digest,
        command: take_args(&mut fields, "Command")?,
        args: take_args(&mut fields, "Args")?,
        env: environment(fields.take("Env")?),
        workdir: text(&mut fields, "Dir")?,
        user: text(&mut fields, "User")?,
        groups: fields.take("Groups")?,
        hostname: text(&mut fields, "Hostname")?,
        labels: fields.take("Labels")?,
        mounts: fields
            .objects("Mounts")?
            .into_iter()
            .map(mount)
            .collect::<Result<_, _>>()?,
        ulimits: fields
            .objects("Ulimits")?
            .into_iter()
            .map(ulimit)
            .collect::<Result<_, _>>()?,
        sysctls: fields.take("Sysctls")?,
        cap_add: fields.take("CapabilityAdd")?,
        cap_drop: fields.take("CapabilityDrop")?,
        read_only: fields.take("ReadOnly")?,
        init: fields.take("Init")?,
        tty: fields.take("TTY")?,
        stdin_open: fields.take("OpenStdin")?,
        stop_signal: text(&mut fields, "StopSignal")?,
        stop_grace: duration(&mut fields, "StopGracePeriod")?,
        health: health(&mut fields)?,
        dns: DnsSpec {
            servers: dns.take("Nameservers")?,
            search: dns.take("Search")?,
            options: dns.take("Options")?,
        },
        extra_hosts: hosts(fields.take("Hosts")?)?,
        oom_score_adj: fields.take("OomScoreAdj")?,
        payloads,
        ..ContainerSpec::default()
    };
    privileges(&mut container, fields.object("Privileges")?)?;
    dns.finish()?;
    fields.finish()?;
    Ok(container)
}

/// Splits a pinned image such as `nginx:1.27@sha256:…` into name and digest.
fn image(pinned: String) -> (String, Option<String>) {
    match pinned.split_once('@') {
        Some((name, digest)) if split(name).1.is_some() => (name.to_owned(), Some(digest.to_owned())),
        _ => (pinned, None),
    }
}

fn text(fields: &mut Fields, name: &str) -> Result<Option<String>, ApiError> {
    let text: String = fields.take(name)?;
    Ok((!text.is_empty()).then_some(text))
}

fn take_args(fields: &mut Fields, name: &str) -> Result<Option<Vec<String>>, ApiError> {
    let words: Vec<String> = fields.take(name)?;
    Ok((!words.is_empty()).then_some(words))
}

/// Parses `NAME=VALUE` pairs. A bare name is skipped: it is unset in the client's environment.
pub(crate) fn environment(pairs: Vec<String>) -> BTreeMap<String, String> {
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Parses `ADDRESS NAME…` lines, as in /etc/hosts.
fn hosts(lines: Vec<String>) -> Result<Vec<(String, String)>, ApiError> {
    let mut hosts = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace().map(str::to_owned);
        let address = words.next().unwrap_or_default();
        let before = hosts.len();
        hosts.extend(words.map(|name| (name, address.clone())));
        if hosts.len() == before {
            return Err(ApiError::bad_request(format!(
                "Hosts: expected an address and names, found {line:?}"
            )));
        }
    }
    Ok(hosts)
}

fn payload(mut fields: Fields, kind: PayloadKind) -> Result<PayloadUse, ApiError> {
    let (name, id, root) = match kind {
        PayloadKind::Secret => ("SecretName", "SecretID", SECRETS_DIR),
        PayloadKind::Config => ("ConfigName", "ConfigID", CONFIGS_DIR),
    };
    let source: String = fields.take(name)?;
    let id: String = fields.take(id)?;
    let source = if source.is_empty() { id } else { source };
    let mut file = fields.object("File")?;
    let target: String = file.take("Name")?;
    let target = if target.is_empty() { source.clone() } else { target };
    let number = |text: String| match text.as_str() {
        "" => Ok(0),
        text => text.parse::<u32>().map_err(|_error| {
            ApiError::bad_request(format!("File.UID, File.GID: expected a number, found {text:?}"))
        }),
    };
    let used = PayloadUse {
        kind,
        source,
        target: if target.starts_with('/') {
            target
        } else {
            format!("{root}{target}")
        },
        uid: number(file.take("UID")?)?,
        gid: number(file.take("GID")?)?,
        mode: file.take_optional("Mode")?.unwrap_or(DEFAULT_MODE),
    };
    file.finish()?;
    fields.finish()?;
    Ok(used)
}

pub(crate) fn ulimit(mut fields: Fields) -> Result<(String, Ulimit), ApiError> {
    // -1 means no limit.
    let number = |number: i64| u64::try_from(number).unwrap_or(u64::MAX);
    let limit = Ulimit {
        soft: number(fields.take("Soft")?),
        hard: number(fields.take("Hard")?),
    };
    let name = fields.take("Name")?;
    fields.finish()?;
    Ok((name, limit))
}

pub(crate) fn health(fields: &mut Fields) -> Result<Option<HealthCheck>, ApiError> {
    if !fields.has("Healthcheck") {
        return Ok(None);
    }
    let mut fields = fields.object("Healthcheck")?;
    let mut test: Vec<String> = fields.take("Test")?;
    let kind = if test.is_empty() {
        String::new()
    } else {
        test.remove(0)
    };
    let test = match kind.as_str() {
        "" => None,
        "NONE" => Some(HealthTest::None),
        "CMD" => Some(HealthTest::Cmd(test)),
        "CMD-SHELL" => Some(HealthTest::CmdShell(test.join(" "))),
        other => {
            let path = fields.path("Test");
            return Err(ApiError::bad_request(format!(
                "{path}: expected NONE, CMD or CMD-SHELL first, found {other:?}"
            )));
        }
    };
    // Zero means the image's value or Docker's default.
    let mut time = |name| Ok::<_, ApiError>(duration(&mut fields, name)?.filter(|time| !time.is_zero()));
    let check = HealthCheck {
        test,
        interval: time("Interval")?,
        timeout: time("Timeout")?,
        start_period: time("StartPeriod")?,
        start_interval: time("StartInterval")?,
        retries: None,
    };
    let retries = fields.take_optional("Retries")?.filter(|retries| *retries > 0);
    fields.finish()?;
    Ok(Some(HealthCheck { retries, ..check }))
}

fn privileges(container: &mut ContainerSpec, mut fields: Fields) -> Result<(), ApiError> {
    container.no_new_privileges = fields.take("NoNewPrivileges")?;
    let mut seccomp = fields.object("Seccomp")?;
    container.set_seccomp(seccomp_choice(&mut seccomp)?);
    let mut labels = fields.object("SELinuxContext")?;
    // Shoal never sets SELinux labels.
    labels.ignore(&["Disable"]);
    let mut apparmor = fields.object("AppArmor")?;
    let modes = [("default", None), ("disabled", Some("unconfined"))];
    let mode = take_enum(&mut apparmor, "Mode", &modes)?.flatten();
    container.apparmor = mode.map(str::to_owned);
    for part in [seccomp, labels, apparmor, fields] {
        part.finish()?;
    }
    Ok(())
}

fn seccomp_choice(fields: &mut Fields) -> Result<Seccomp, ApiError> {
    let modes = ["default", "unconfined", "custom"].map(|mode| (mode, mode));
    match take_enum(fields, "Mode", &modes)? {
        Some("custom") => {}
        Some("unconfined") => return Ok(Seccomp::Unconfined),
        _ => return Ok(Seccomp::Builtin),
    }
    let encoded: String = fields.take("Profile")?;
    let invalid = |reason: String| ApiError::bad_request(format!("{}: {reason}", fields.path("Profile")));
    let json = STANDARD
        .decode(encoded)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    let json = json.ok_or_else(|| invalid("expected JSON in base64".to_owned()))?;
    Seccomp::from_json(&json).map_err(|error| invalid(error.to_string()))
}

pub(crate) fn mount(mut fields: Fields) -> Result<Mount, ApiError> {
    let kind: String = fields.take("Type")?;
    let origin: String = fields.take("Source")?;
    fields.expect("Consistency", &["default", "consistent", "cached", "delegated"])?;
    let source = match kind.as_str() {
        "bind" => bind(&mut fields, origin)?,
        "" | "volume" => volume(&mut fields, origin)?,
        "tmpfs" => {
            let mut options = fields.object("TmpfsOptions")?;
            let size: u64 = options.take("SizeBytes")?;
            let mode: u32 = options.take("Mode")?;
            options.finish()?;
            MountSource::Tmpfs {
                size: (size > 0).then_some(Bytes(size)),
                mode: (mode > 0).then_some(mode),
            }
        }
        "image" => {
            let mut options = fields.object("ImageOptions")?;
            let subpath = text(&mut options, "Subpath")?;
            options.finish()?;
            let (image, digest) = image(origin);
            MountSource::Image {
                image,
                digest,
                subpath,
            }
        }
        other => {
            return Err(ApiError::unsupported(format!(
                "{} {other:?}",
                fields.path("Type")
            )));
        }
    };
    let mount = Mount {
        source,
        target: fields.take("Target")?,
        read_only: fields.take("ReadOnly")?,
    };
    fields.finish()?;
    Ok(mount)
}

fn bind(fields: &mut Fields, path: String) -> Result<MountSource, ApiError> {
    let mut options = fields.object("BindOptions")?;
    let modes = [
        ("private", Propagation::Private),
        ("rprivate", Propagation::Private),
        ("rslave", Propagation::Slave),
        ("slave", Propagation::Slave),
        ("rshared", Propagation::Shared),
        ("shared", Propagation::Shared),
    ];
    let propagation = take_enum(&mut options, "Propagation", &modes)?.unwrap_or_default();
    let create = options.take("CreateMountpoint")?;
    let recursive = recursive(&mut options)?;
    options.finish()?;
    Ok(MountSource::Bind {
        path,
        create,
        propagation,
        recursive,
    })
}

fn recursive(options: &mut Fields) -> Result<BindRecursive, ApiError> {
    let disabled: bool = options.take("NonRecursive")?;
    let writable: bool = options.take("ReadOnlyNonRecursive")?;
    let readonly: bool = options.take("ReadOnlyForceRecursive")?;
    match (disabled, writable, readonly) {
        (_, true, true) => Err(ApiError::bad_request(format!(
            "{}: expected this or ReadOnlyNonRecursive, found both",
            options.path("ReadOnlyForceRecursive")
        ))),
        (true, _, _) => Ok(BindRecursive::Disabled),
        (false, true, false) => Ok(BindRecursive::Writable),
        (false, false, true) => Ok(BindRecursive::Readonly),
        (false, false, false) => Ok(BindRecursive::Enabled),
    }
}

fn volume(fields: &mut Fields, name: String) -> Result<MountSource, ApiError> {
    let mut options = fields.object("VolumeOptions")?;
    let mut driver = options.object("DriverConfig")?;
    let source = MountSource::Volume {
        name: (!name.is_empty()).then_some(name),
        no_copy: options.take("NoCopy")?,
        subpath: text(&mut options, "Subpath")?,
        driver: VolumeDriver {
            name: driver.take("Name")?,
            options: driver.take("Options")?,
        },
        labels: options.take::<Labels>("Labels")?,
    };
    driver.finish()?;
    options.finish()?;
    Ok(source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(body: serde_json::Value) -> ContainerSpec {
        container(Fields::new("ContainerSpec", body).unwrap()).unwrap()
    }

    #[test]
    fn splits_pinned_images() {
        for (pinned, expect) in [
            ("a:1@sha256:00", ("a:1", Some("sha256:00"))),
            ("a@sha256:00", ("a@sha256:00", None)),
            ("host:5000/a", ("host:5000/a", None)),
        ] {
            let (image, digest) = image(pinned.to_owned());
            assert_eq!((image.as_str(), digest.as_deref()), expect);
        }
    }

    #[test]
    fn parses_payloads_hosts_and_health_check() {
        let container = read(json!({
            "Secrets": [{"File": {"Name": "s1", "UID": "7", "GID": "0", "Mode": 292}, "SecretID": "id", "SecretName": "st_s1"}],
            "Configs": [{"File": {"Name": "c1"}, "ConfigID": "id", "ConfigName": "c1"}],
            "Hosts": ["10.0.0.1 a b"],
            "Env": ["A=b=c", "HOME"],
            "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 1_000_000_000, "Timeout": 0, "Retries": 2},
            "Ulimits": [{"Name": "nofile", "Soft": 5, "Hard": -1}],
        }));
        let targets: Vec<&str> = container
            .payloads
            .iter()
            .map(|used| used.target.as_str())
            .collect();
        assert_eq!(targets, ["/run/secrets/s1", "/c1"]);
        assert_eq!(
            (container.payloads[0].uid, container.payloads[1].mode),
            (7, 0o444)
        );
        assert_eq!(container.extra_hosts.len(), 2);
        assert_eq!(
            container.env,
            BTreeMap::from([("A".to_owned(), "b=c".to_owned())])
        );
        let health = container.health.unwrap();
        assert_eq!(health.test, Some(HealthTest::CmdShell("true".to_owned())));
        assert_eq!((health.timeout, health.retries), (None, Some(2)));
        assert_eq!(container.ulimits["nofile"].hard, u64::MAX);
    }

    #[test]
    fn mounts_of_every_kind() {
        for (body, expect) in [
            (
                json!({"Type": "bind", "Source": "/a", "Target": "/b"}),
                MountSource::bind("/a", false),
            ),
            (
                json!({"Type": "volume", "Source": "v", "Target": "/b"}),
                MountSource::volume(Some("v".to_owned()), false),
            ),
            (
                json!({"Type": "tmpfs", "Target": "/b"}),
                MountSource::Tmpfs {
                    size: None,
                    mode: None,
                },
            ),
        ] {
            let mount = mount(Fields::new("", body).unwrap()).unwrap();
            assert_eq!((mount.source, mount.target.as_str()), (expect, "/b"));
        }
        let invalid = mount(Fields::new("", json!({"Type": "npipe"})).unwrap()).unwrap_err();
        assert_eq!(invalid.message, "Type \"npipe\" is not supported by Shoal");
    }
}
