//! Parsers for `--mount` and `-v`, Docker's long and short mount syntax.
//!
//! clap calls them, so an invalid value is a usage error before the daemon is contacted.

use super::values::{Pair, parse_pair, split_csv};
use shoal_core::model::syntax::{VolumeFields, VolumeOptions};
use shoal_core::model::{BindRecursive, Bytes, Labels, Mount, MountSource, Propagation, VolumeDriver};
use std::path::{Component, PathBuf};

/// Parses `type=bind|volume|tmpfs|image,source=…,target=…,readonly,…`. The default type is `volume`.
pub(super) fn parse_mount(text: &str) -> Result<Mount, String> {
    let mut parts = MountOptions::default();
    for part in split_csv(text)? {
        let (key, value) = part.split_once('=').unwrap_or((&part, "true"));
        parts.set(&key.to_ascii_lowercase(), value, &part)?;
    }
    let target = parts
        .target
        .take()
        .ok_or_else(|| format!("expected target=PATH in {text:?}"))?;
    if !target.starts_with('/') {
        return Err(format!("expected an absolute target, found {target:?}"));
    }
    let read_only = parts.read_only;
    let source = parts.into_source()?;
    Ok(Mount {
        // Image mounts are always read-only.
        read_only: read_only || matches!(source, MountSource::Image { .. }),
        source,
        target,
    })
}

/// Parses `SOURCE:TARGET[:OPTIONS]`, or just a target for an anonymous volume, as `docker run -v` does.
pub(crate) fn parse_volume(text: &str) -> Result<Mount, String> {
    let fail = || format!("expected SOURCE:TARGET[:ro], found {text:?}");
    let fields = VolumeFields::split(text).ok_or_else(fail)?;
    let (source, target, options) = match (fields.source, fields.target, fields.options) {
        // An anonymous volume with options: `/data:ro`.
        (Some(target), options, "") if options.starts_with(char::is_alphabetic) => (None, target, options),
        other => other,
    };
    let options = VolumeOptions::parse(options);
    if !target.starts_with('/') || !options.unknown.is_empty() {
        return Err(fail());
    }
    let propagation = options.propagation.first().copied().unwrap_or_default();
    let source = match source {
        // As in Docker, a missing host directory is created.
        Some(path) if path.starts_with(['/', '.']) => MountSource::Bind {
            path: host_path(path)?,
            create: true,
            propagation,
            recursive: BindRecursive::Enabled,
        },
        _ if propagation != Propagation::Private => {
            return Err(format!(
                "only a bind mount can be shared or slave, found {text:?}"
            ));
        }
        name => MountSource::volume(name.map(str::to_owned), options.no_copy),
    };
    Ok(Mount {
        source,
        target: target.to_owned(),
        read_only: options.read_only,
    })
}

/// Resolves `path` against the working directory and removes `.` and `..`.
fn host_path(path: &str) -> Result<String, String> {
    let absolute = std::path::absolute(path).map_err(|error| format!("{path:?}: {error}"))?;
    let mut clean = PathBuf::new();
    for part in absolute.components() {
        match part {
            Component::ParentDir => {
                clean.pop();
            }
            part => clean.push(part),
        }
    }
    Ok(clean.display().to_string())
}

/// Mount types that have their own options, which are prefixed with the type.
const TYPES: [&str; 4] = ["bind", "volume", "tmpfs", "image"];

#[derive(Default)]
struct MountOptions {
    kind: Option<String>,
    source: Option<String>,
    target: Option<String>,
    read_only: bool,
    /// The mount types for which a prefixed option was given, such as `bind` for `bind-propagation`.
    option_types: Vec<&'static str>,
    create: bool,
    propagation: Propagation,
    recursive: BindRecursive,
    no_copy: bool,
    subpath: Option<String>,
    driver: VolumeDriver,
    labels: Labels,
    size: Option<Bytes>,
    mode: Option<u32>,
}

impl MountOptions {
    fn set(&mut self, key: &str, value: &str, part: &str) -> Result<(), String> {
        let parse_bool = || match value {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(format!("expected true or false in {part:?}")),
        };
        let owner = key.split_once('-').map(|(owner, _)| owner);
        self.option_types
            .extend(TYPES.into_iter().filter(|kind| owner == Some(kind)));
        match key {
            "type" => self.kind = Some(value.to_ascii_lowercase()),
            "source" | "src" => self.source = Some(value.to_owned()),
            "target" | "destination" | "dst" => self.target = Some(value.to_owned()),
            "readonly" | "ro" => self.read_only = parse_bool()?,
            "bind-create-src" => self.create = parse_bool()?,
            "bind-propagation" => {
                let fail = || format!("expected private, slave or shared (or rprivate, …) in {part:?}");
                self.propagation = Propagation::from_name(value).ok_or_else(fail)?;
            }
            "volume-nocopy" => self.no_copy = parse_bool()?,
            "volume-subpath" => self.subpath = Some(value.to_owned()),
            "image-subpath" => {
                let inside = value.trim_start_matches('/');
                self.subpath = (!inside.is_empty()).then(|| inside.to_owned());
            }
            // The model represents the `local` driver as an empty name.
            "volume-driver" if value == "local" => {}
            "volume-driver" => value.clone_into(&mut self.driver.name),
            "volume-opt" => {
                let Pair { key, value } = parse_pair(value)?;
                self.driver.options.insert(key, value.unwrap_or_default());
            }
            "volume-label" => {
                let Pair { key, value } = parse_pair(value)?;
                self.labels.insert(key, value.unwrap_or_default());
            }
            "tmpfs-size" => self.size = Some(value.parse::<Bytes>().map_err(|error| error.to_string())?),
            "tmpfs-mode" => {
                let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                self.mode = Some(mode.ok_or_else(|| format!("expected an octal mode in {part:?}"))?);
            }
            "consistency" => {}
            "bind-recursive" => {
                let fail = || format!("expected enabled, disabled, writable or readonly in {part:?}");
                self.recursive = BindRecursive::from_name(value).ok_or_else(fail)?;
            }
            "bind-nonrecursive" if parse_bool()? => self.recursive = BindRecursive::Disabled,
            "bind-nonrecursive" => self.recursive = BindRecursive::Enabled,
            _ => return Err(format!("unknown option {part:?} of a mount")),
        }
        Ok(())
    }

    fn into_source(self) -> Result<MountSource, String> {
        let kind = self.kind.as_deref().unwrap_or("volume");
        let foreign = self.option_types.iter().find(|owner| **owner != kind);
        if let Some(foreign) = foreign
            && TYPES.contains(&kind)
        {
            return Err(format!(
                "options that begin with {foreign}- are for mounts of type {foreign}, not {kind}"
            ));
        }
        if matches!(self.recursive, BindRecursive::Writable | BindRecursive::Readonly) && !self.read_only {
            return Err(
                "bind-recursive=writable and bind-recursive=readonly need the option readonly".to_owned(),
            );
        }
        match (kind, self.source) {
            ("bind", Some(path)) if path.starts_with(['/', '.']) => Ok(MountSource::Bind {
                path: host_path(&path)?,
                create: self.create,
                propagation: self.propagation,
                recursive: self.recursive,
            }),
            ("bind", Some(path)) => Err(format!(
                "expected an absolute source for a bind, or one that starts with ./, found {path:?}"
            )),
            ("bind", None) => Err("expected source=PATH for a bind".to_owned()),
            ("volume", name) => Ok(MountSource::Volume {
                name,
                no_copy: self.no_copy,
                subpath: self.subpath,
                driver: self.driver,
                labels: self.labels,
            }),
            ("tmpfs", None) => Ok(MountSource::Tmpfs {
                size: self.size,
                mode: self.mode,
            }),
            ("tmpfs", Some(_)) => Err("a tmpfs has no source".to_owned()),
            ("image", Some(image)) => Ok(MountSource::Image {
                image,
                digest: None,
                subpath: self.subpath,
            }),
            ("image", None) => Err("expected source=IMAGE for the type image".to_owned()),
            (kind @ ("cluster" | "npipe"), _) => Err(format!("mounts of type {kind} are not built yet")),
            (kind, _) => Err(format!(
                "expected the type bind, volume, tmpfs or image, found {kind:?}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_sources_resolve_against_working_directory() {
        let here = std::env::current_dir().unwrap();
        let inside = |name: &str| here.join(name).display().to_string();
        let beside = here.parent().unwrap().join("app.conf").display().to_string();
        for (source, expect) in [
            ("/srv/app.conf", "/srv/app.conf".to_owned()),
            ("/srv/../app.conf", "/app.conf".to_owned()),
            ("./app.conf", inside("app.conf")),
            ("../app.conf", beside),
        ] {
            let bind = |create| MountSource::bind(expect.clone(), create);
            let short = parse_volume(&format!("{source}:/etc/app.conf:ro")).unwrap();
            assert_eq!((short.source, short.read_only), (bind(true), true), "{source}");
            let long = parse_mount(&format!("type=bind,source={source},target=/etc/app.conf")).unwrap();
            assert_eq!((long.source, long.read_only), (bind(false), false), "{source}");
        }
        let error = parse_mount("type=bind,source=app.conf,target=/x").unwrap_err();
        assert!(error.contains("starts with ./"), "{error}");
    }

    #[test]
    fn parses_docker_volume_options() {
        let kept = |no_copy| MountSource::volume(Some("kept".to_owned()), no_copy);
        for (text, read_only, no_copy) in [
            ("kept:/x", false, false),
            ("kept:/x:rw,z", false, false),
            ("kept:/x:nocopy,ro", true, true),
        ] {
            let volume = parse_volume(text).unwrap();
            assert_eq!(
                (volume.source, volume.read_only),
                (kept(no_copy), read_only),
                "{text}"
            );
        }
        for (text, expect) in [
            ("kept:/x:ro,shiny", "SOURCE:TARGET"),
            ("kept:/x:rshared", "only a bind mount"),
        ] {
            let error = parse_volume(text).unwrap_err();
            assert!(error.contains(expect), "{text}: {error}");
        }
    }

    #[test]
    fn parses_bind_propagation() {
        for (word, expect) in [
            ("private", Propagation::Private),
            ("rprivate", Propagation::Private),
            ("slave", Propagation::Slave),
            ("rslave", Propagation::Slave),
            ("shared", Propagation::Shared),
            ("rshared", Propagation::Shared),
        ] {
            for mount in [
                parse_volume(&format!("/srv:/x:{word}")),
                parse_mount(&format!("type=bind,src=/srv,dst=/x,bind-propagation={word}")),
            ] {
                let MountSource::Bind { propagation, .. } = mount.unwrap().source else {
                    panic!("{word}: not a bind");
                };
                assert_eq!(propagation, expect, "{word}");
            }
        }
    }

    #[test]
    fn parses_bind_recursive() {
        for (options, expect) in [
            ("bind-recursive=enabled", Ok(BindRecursive::Enabled)),
            ("bind-recursive=disabled", Ok(BindRecursive::Disabled)),
            ("bind-nonrecursive", Ok(BindRecursive::Disabled)),
            ("bind-nonrecursive=false", Ok(BindRecursive::Enabled)),
            ("bind-recursive=writable,ro", Ok(BindRecursive::Writable)),
            ("ro,bind-recursive=readonly", Ok(BindRecursive::Readonly)),
            ("bind-recursive=writable", Err("need the option readonly")),
            ("bind-recursive", Err("expected enabled, disabled")),
        ] {
            let found = parse_mount(&format!("type=bind,src=/a,dst=/b,{options}"));
            match (found.map(|mount| mount.source), expect) {
                (Ok(MountSource::Bind { recursive, .. }), Ok(expect)) => assert_eq!(recursive, expect),
                (Err(error), Err(expect)) => assert!(error.contains(expect), "{options}: {error}"),
                (found, _) => panic!("{options}: {found:?}"),
            }
        }
    }

    #[test]
    fn parses_volume_driver_options_and_labels() {
        let mounted = parse_mount(
            "type=volume,src=data,dst=/data,volume-subpath=a/b,volume-driver=local,volume-label=team=a,\
             volume-opt=type=nfs,volume-opt=device=:/srv,\"volume-opt=o=addr=192.0.2.1,rw\"",
        );
        let pairs = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter();
            pairs
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        let expect = MountSource::Volume {
            name: Some("data".to_owned()),
            no_copy: false,
            subpath: Some("a/b".to_owned()),
            driver: VolumeDriver {
                name: String::new(),
                options: pairs(&[("type", "nfs"), ("device", ":/srv"), ("o", "addr=192.0.2.1,rw")]),
            },
            labels: pairs(&[("team", "a")]),
        };
        assert_eq!(mounted.unwrap().source, expect);
    }

    #[test]
    fn images_are_mounted_read_only() {
        for (text, subpath) in [
            ("type=image,src=site:1,dst=/srv", None),
            (
                "type=image,src=site:1,dst=/srv,image-subpath=/html/a",
                Some("html/a"),
            ),
        ] {
            let mounted = parse_mount(text).unwrap();
            let expect = MountSource::Image {
                image: "site:1".to_owned(),
                digest: None,
                subpath: subpath.map(str::to_owned),
            };
            assert_eq!((mounted.source, mounted.read_only), (expect, true), "{text}");
        }
    }

    #[test]
    fn rejects_options_of_other_types() {
        for (text, expect) in [
            (
                "dst=/x,bind-propagation=shared",
                "for mounts of type bind, not volume",
            ),
            (
                "type=bind,src=/a,dst=/x,volume-nocopy",
                "for mounts of type volume, not bind",
            ),
            (
                "type=tmpfs,dst=/x,volume-opt=a=b",
                "for mounts of type volume, not tmpfs",
            ),
            (
                "type=bind,src=/a,dst=/x,bind-propagation=loud",
                "expected private",
            ),
            ("type=image,dst=/x", "expected source=IMAGE"),
            (
                "type=image,src=a,dst=/x,volume-subpath=b",
                "for mounts of type volume, not image",
            ),
            ("type=cluster,dst=/x", "not built yet"),
        ] {
            let error = parse_mount(text).unwrap_err();
            assert!(error.contains(expect), "{text}: {error}");
        }
    }
}
