//! Validates the `local` driver's options as Docker does, and converts them to a mount call.
//!
//! Pure, except that server names must be resolved, because the kernel only accepts addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::VolumeSpec;

/// The built-in driver.
pub(super) const LOCAL: &str = "local";

/// Error from validating a volume's options.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The option is unknown.
    #[error("the local driver has no option {option:?}: expected type, device and o")]
    Unknown { option: String },
    /// A required option is missing.
    #[error(
        "option {missing:?} is missing: a volume with options needs type and device (type=none for o=bind)"
    )]
    Missing { missing: &'static str },
    /// A value contains a control character.
    #[error("option {option:?} has a control character")]
    Character { option: String },
    /// A CIFS password has an escaped comma, which mount(8) would drop.
    #[error(
        "a CIFS password in option \"o\" cannot contain a comma; use credentials=FILE, which needs mount.cifs"
    )]
    PasswordComma,
}

/// Arguments for mount(8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MountCall {
    pub(super) kind: String,
    pub(super) device: String,
    pub(super) options: String,
    /// Whether to skip the helper program `mount.KIND` (`mount -i`).
    pub(super) internal: bool,
}

/// Validates a local volume's options.
pub(super) fn check(spec: &VolumeSpec) -> Result<(), OptionsError> {
    for (option, value) in &spec.options {
        if !["type", "device", "o"].contains(&option.as_str()) {
            return Err(OptionsError::Unknown {
                option: option.clone(),
            });
        }
        if value.chars().any(char::is_control) {
            return Err(OptionsError::Character {
                option: option.clone(),
            });
        }
    }
    let value = |name: &str| spec.options.get(name).map_or("", String::as_str);
    let password = value("o")
        .split_once("password=")
        .and_then(|(_, rest)| rest.split_once(','));
    if matches!(value("type"), "cifs" | "smb3") && password.is_some_and(|(_, rest)| rest.starts_with(',')) {
        return Err(OptionsError::PasswordComma);
    }
    let has = |name: &str| spec.options.get(name).is_some_and(|value| !value.is_empty());
    match ["type", "device"].into_iter().find(|name| !has(name)) {
        Some(missing) if !spec.options.is_empty() => Err(OptionsError::Missing { missing }),
        _ => Ok(()),
    }
}

/// Converts a volume's options to a mount call, or `None` if there are no options. `resolve` looks up a
/// server's address.
///
/// As in Docker, NFS and SMB are mounted directly by the kernel, so nodes need no helper programs.
pub(super) fn mount_call<E>(
    options: &BTreeMap<String, String>,
    resolve: impl Fn(&str) -> Result<IpAddr, E>,
) -> Result<Option<MountCall>, E> {
    let value = |name: &str| options.get(name).cloned().unwrap_or_default();
    if options.is_empty() {
        return Ok(None);
    }
    let mut call = MountCall {
        kind: value("type"),
        device: value("device"),
        options: value("o"),
        internal: false,
    };
    match call.kind.as_str() {
        "nfs" | "nfs4" => prepare_nfs(&mut call, &resolve)?,
        // With a credentials file, leave the mount to `mount.cifs`: the kernel cannot read that file.
        "cifs" | "smb3" if !has_option(&call.options, &["credentials", "cred"]) => {
            prepare_smb(&mut call, &resolve)?;
        }
        _ => {}
    }
    Ok(Some(call))
}

/// Adds the numeric `addr=` option that the kernel's NFS client requires.
fn prepare_nfs<E>(call: &mut MountCall, resolve: &impl Fn(&str) -> Result<IpAddr, E>) -> Result<(), E> {
    call.internal = true;
    let words: Vec<&str> = call.options.split(',').filter(|word| !word.is_empty()).collect();
    let explicit_addr = words.iter().find_map(|word| word.strip_prefix("addr="));
    let device_host = call.device.split_once(":/").map_or("", |(host, _)| host);
    let server = explicit_addr.unwrap_or(device_host);
    if server.is_empty() {
        return Ok(());
    }
    let address = address(server, resolve)?;
    let others = words.iter().filter(|word| !word.starts_with("addr="));
    let mut options: Vec<String> = others.map(|word| (*word).to_owned()).collect();
    options.push(format!("addr={address}"));
    call.options = options.join(",");
    Ok(())
}

/// Gives the kernel's SMB client a numeric address: that of `addr=` or `ip=`, or else of `//SERVER/SHARE`.
fn prepare_smb<E>(call: &mut MountCall, resolve: &impl Fn(&str) -> Result<IpAddr, E>) -> Result<(), E> {
    call.internal = true;
    let server = call
        .device
        .strip_prefix("//")
        .and_then(|rest| rest.split('/').next());
    let mut words: Vec<String> = call.options.split(',').map(str::to_owned).collect();
    if let Some(word) = words.iter_mut().find(|word| has_option(word, &["addr", "ip"])) {
        let server = word.split_once('=').map_or("", |(_, server)| server);
        *word = format!("addr={}", address(server, resolve)?);
        call.options = words.join(",");
    } else if let Some(server) = server.filter(|server| !server.is_empty()) {
        let address = address(server, resolve)?;
        let comma = if call.options.is_empty() { "" } else { "," };
        call.options.push_str(&format!("{comma}addr={address}"));
    }
    Ok(())
}

fn address<E>(server: &str, resolve: &impl Fn(&str) -> Result<IpAddr, E>) -> Result<IpAddr, E> {
    let bare = server.trim_start_matches('[').trim_end_matches(']');
    bare.parse().or_else(|_name| resolve(bare))
}

fn has_option(options: &str, names: &[&str]) -> bool {
    let mut words = options.split(',').filter_map(|word| word.split_once('='));
    words.any(|(name, _)| names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(all: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        all.iter().map(owned).collect()
    }

    #[test]
    fn rejects_invalid_options() {
        let error_text = |driver: &str, all: &[(&str, &str)]| {
            let spec = VolumeSpec {
                driver: driver.to_owned(),
                options: options(all),
                ..VolumeSpec::default()
            };
            check(&spec)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        assert_eq!(error_text("", &[]), "");
        assert_eq!(error_text("local", &[("type", "tmpfs"), ("device", "tmpfs")]), "");
        for (driver, all, words) in [
            ("", &[("size", "1g")][..], "no option \"size\""),
            (
                "",
                &[("o", "bind"), ("device", "/srv")],
                "option \"type\" is missing",
            ),
            ("", &[("type", "nfs")], "option \"device\" is missing"),
            ("", &[("type", "nfs"), ("device", "a\nb")], "control character"),
            (
                "",
                &[("type", "cifs"), ("o", "password=a,,b")],
                "cannot contain a comma",
            ),
        ] {
            let text = error_text(driver, all);
            assert!(text.contains(words), "{text}");
        }
    }

    #[test]
    fn converts_options_to_mount_arguments() {
        let resolve = |name: &str| match name {
            "files.example" => Ok("10.0.0.9".parse().unwrap()),
            other => Err(other.to_owned()),
        };
        let check = |kind: &str, device: &str, o: &str, expect: (&str, &str, bool)| {
            let call = mount_call(&options(&[("type", kind), ("device", device), ("o", o)]), resolve);
            let call = call.unwrap().unwrap();
            let found = (call.device.as_str(), call.options.as_str(), call.internal);
            assert_eq!((found, call.kind.as_str()), (expect, kind));
        };
        check("none", "/srv/data", "bind", ("/srv/data", "bind", false));
        check(
            "tmpfs",
            "tmpfs",
            "size=1m,uid=5",
            ("tmpfs", "size=1m,uid=5", false),
        );
        check("ext4", "/srv/disk.img", "loop", ("/srv/disk.img", "loop", false));
        let by_name = ("addr=files.example,rw,nfsvers=4", "rw,nfsvers=4,addr=10.0.0.9");
        check("nfs", ":/export", by_name.0, (":/export", by_name.1, true));
        check(
            "nfs",
            ":/export",
            "addr=10.0.0.1,ro",
            (":/export", "ro,addr=10.0.0.1", true),
        );
        check(
            "nfs4",
            "files.example:/x",
            "",
            ("files.example:/x", "addr=10.0.0.9", true),
        );
        check("nfs", "[fd00::1]:/x", "", ("[fd00::1]:/x", "addr=fd00::1", true));
        let share = "//files.example/share";
        check(
            "cifs",
            share,
            "username=a,password=b",
            (share, "username=a,password=b,addr=10.0.0.9", true),
        );
        check(
            "cifs",
            share,
            "credentials=/etc/smb",
            (share, "credentials=/etc/smb", false),
        );
        let by_name = ("addr=files.example,password=a", "addr=10.0.0.9,password=a");
        check(
            "cifs",
            "//other/share",
            by_name.0,
            ("//other/share", by_name.1, true),
        );
        assert_eq!(mount_call(&BTreeMap::new(), resolve), Ok(None));
        let unknown = options(&[("type", "nfs"), ("device", ":/x"), ("o", "addr=nowhere")]);
        assert_eq!(mount_call(&unknown, resolve), Err("nowhere".to_owned()));
    }
}
