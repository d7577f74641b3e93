//! Lists the mounts that may hold an application's data, and determines where their files are.

use super::{Survey, SurveyedPath};
use crate::{
    data::volumes::is_node_local,
    model::{Mount, MountSource, Service, VolumeDriver},
};
use std::path::Path;

/// Folders that belong to the host, but may contain an application's folders.
const SYSTEM_FOLDERS: [&str; 10] = [
    "/",
    "/etc",
    "/run",
    "/tmp",
    "/usr",
    "/var",
    "/var/lib",
    "/var/lib/docker",
    "/var/run",
    "/var/tmp",
];

/// Folders that belong to the host with everything in them.
const SYSTEM_TREES: [&str; 16] = [
    "/boot",
    "/dev",
    "/etc/ssl",
    "/lib",
    "/proc",
    "/run/dbus",
    "/run/systemd",
    "/run/udev",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/lib",
    "/usr/share/zoneinfo",
    "/var/cache",
    "/var/lib/docker/containers",
    "/var/log",
    "/var/run/dbus",
];

/// Returns whether the folder belongs to the host, and is therefore no application's data.
pub fn is_system_folder(path: &Path) -> bool {
    SYSTEM_FOLDERS.iter().any(|folder| path == Path::new(folder))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
}

/// A mount of a named volume or a host folder.
pub(super) struct DataMount<'a> {
    pub(super) service: &'a Service,
    pub(super) mount: &'a Mount,
    /// The volume's name or the folder's path, with templates unexpanded.
    pub(super) name: &'a str,
    /// The folder that a volume with `o: bind` mounts, or else `name`.
    pub(super) location: &'a str,
    /// The reason why the files are not on a node's disk, if they are not.
    pub(super) external: Option<String>,
}

impl<'a> DataMount<'a> {
    pub(super) fn all(services: &[&'a Service], survey: &'a Survey) -> Vec<Self> {
        let of_service = |service: &'a Service| {
            let mounts = service.spec.task.container.mounts.iter();
            mounts.filter_map(move |mount| Self::new(service, mount, survey))
        };
        services.iter().copied().flat_map(of_service).collect()
    }

    fn new(service: &'a Service, mount: &'a Mount, survey: &'a Survey) -> Option<Self> {
        let (name, location, external) = match &mount.source {
            MountSource::Volume {
                name: Some(name),
                driver,
                ..
            } => {
                // A mount without options uses an existing volume as it is.
                let existing = survey.nodes.values().find_map(|node| node.drivers.get(name));
                let driver = match existing {
                    Some(existing) if is_node_local(driver) && driver.options.is_empty() => existing,
                    _ => driver,
                };
                (
                    name,
                    VolumeDriver::bound_dir(&driver.options).unwrap_or(name),
                    external_driver(driver),
                )
            }
            MountSource::Bind { path, .. } if !is_system(path) => (path, path, None),
            _ => return None,
        };
        let found: Vec<&SurveyedPath> = survey
            .nodes
            .values()
            .filter_map(|it| it.paths.get(location))
            .collect();
        let on_network = found.iter().any(|it| it.on_network);
        let external = external.or_else(|| on_network.then(|| "it is on a network file system".to_owned()));
        found.iter().all(|it| !it.is_file).then_some(Self {
            service,
            mount,
            name,
            location,
            external,
        })
    }
}

/// Returns the reason why the files of a volume with this driver are not on a node's disk, if they are not.
pub(super) fn external_driver(driver: &VolumeDriver) -> Option<String> {
    (!is_node_local(driver)).then(|| match (driver.name.as_str(), driver.options.get("type")) {
        ("" | "local", Some(kind)) => format!("it mounts a file system ({kind})"),
        ("" | "local", None) => "it mounts a file system".to_owned(),
        (plugin, _) => format!("it belongs to the plugin {plugin}"),
    })
}

/// Recognises sockets by name too, because a node substitutes its own for a missing `docker.sock`.
pub(crate) fn is_system(path: &str) -> bool {
    let path = Path::new(path);
    is_system_folder(path) || path.extension().is_some_and(|it| it == "sock")
}
