//! A compose project whose structure changes, while each mount is meant to keep its data.

use crate::soak::explore::testbed::NODES;
use serde_json::{Value, json};
use shoal_tests::Dice;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// A mount's index identifies it in the model.
    pub(super) mounts: Vec<Mount>,
    /// The nodes in the constraints, by service.
    pub(super) nodes: BTreeMap<String, &'static str>,
    /// Whether the compose file is in a subfolder.
    pub(super) is_nested: bool,
    pub(super) keeps_backups: bool,
    /// The content of a file in the built image.
    pub(super) version: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Mount {
    pub(super) service: String,
    /// The name of a volume, or of a folder at the top of the project.
    pub(super) source: String,
    pub(super) is_folder: bool,
    pub(super) target: String,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Edit {
    RenameService,
    MergeServices,
    SplitService,
    RenameVolume,
    MoveMount,
    MoveComposeFile,
    Constraint,
    Retention,
}

impl Edit {
    pub(super) const ALL: [Self; 8] = [
        Self::RenameService,
        Self::MergeServices,
        Self::SplitService,
        Self::RenameVolume,
        Self::MoveMount,
        Self::MoveComposeFile,
        Self::Constraint,
        Self::Retention,
    ];
}

impl Layout {
    pub(super) fn new() -> Self {
        let mounts =
            [("db", "tables"), ("web", "uploads"), ("worker", "reports")].map(|(service, source)| Mount {
                service: service.to_owned(),
                source: source.to_owned(),
                is_folder: source == "uploads",
                target: format!("/{source}"),
            });
        Self {
            mounts: mounts.into(),
            nodes: BTreeMap::new(),
            is_nested: false,
            keeps_backups: true,
            version: 0,
        }
    }

    /// Applies an edit to a random mount or its service. New names end with the version.
    pub(super) fn edit(&mut self, edit: Edit, dice: &mut Dice) {
        let index = dice.roll(self.mounts.len());
        let version = self.version;
        let service = self.mounts[index].service.clone();
        match edit {
            Edit::RenameService => self.reassign(&service, &format!("service{version}")),
            Edit::MergeServices => self.reassign(
                &service,
                &self.mounts[(index + 1) % self.mounts.len()].service.clone(),
            ),
            Edit::SplitService => self.mounts[index].service = format!("part{version}"),
            Edit::RenameVolume => self.mounts[index].source = format!("data{version}-{index}"),
            Edit::MoveMount => self.mounts[index].target = format!("/path{version}-{index}"),
            Edit::MoveComposeFile => self.is_nested ^= true,
            Edit::Constraint => self.nodes = [(service, NODES[dice.roll(NODES.len())])].into(),
            Edit::Retention => self.keeps_backups ^= true,
        }
    }

    /// Returns the names of the named volumes in the cluster, with the indexes of their mounts.
    pub(super) fn volumes(&self) -> impl Iterator<Item = (usize, String)> {
        let named = self
            .mounts
            .iter()
            .enumerate()
            .filter(|(_, mount)| !mount.is_folder);
        named.map(|(index, mount)| (index, format!("shop_{}", mount.source)))
    }

    /// Returns the compose file's path in the project, and its content. Its migration never changes, and reaches all data
    /// through its dependencies.
    pub(super) fn compose(&self) -> (&'static str, Value) {
        let (path, top) = if self.is_nested {
            ("deploy/compose.yaml", "..")
        } else {
            ("compose.yaml", ".")
        };
        let mut file = stack("shop", if self.keeps_backups { 1000 } else { 2 });
        let mut services = BTreeMap::<_, Vec<_>>::new();
        for Mount {
            service,
            source,
            is_folder,
            target,
        } in &self.mounts
        {
            let prefix = if *is_folder {
                format!("{top}/")
            } else {
                String::new()
            };
            services
                .entry(service)
                .or_default()
                .push(format!("{prefix}{source}:{target}"));
            if !is_folder {
                file["volumes"][source] = json!({});
            }
        }
        let owners = Vec::from_iter(services.keys());
        file["services"]["migrate"] =
            json!({"image": "busybox:1", "command": ["true"], "restart": "no", "depends_on": owners});
        file["services"]["site"] = service(&[]);
        file["services"]["site"]["image"] = json!("busybox:1");
        file["services"]["site"]["depends_on"] =
            json!({"migrate": {"condition": "service_completed_successfully"}});
        for (name, mounts) in services {
            let mut spec = service(&mounts);
            spec["build"] = json!(format!("{top}/image"));
            if let Some(node) = self.nodes.get(name) {
                spec["deploy"]["placement"] = json!({"constraints": [format!("node.hostname=={node}")]});
            }
            file["services"][name] = spec;
        }
        (path, file)
    }

    /// Returns a second stack that reads each named volume at `/INDEX`, and keeps one backup.
    pub(super) fn reader(&self, count: usize) -> Value {
        let mut file = stack("archive", 1);
        let mut mounts = Vec::new();
        for (index, name) in self.volumes().take(count) {
            mounts.push(format!("{name}:/{index}:ro"));
            file["volumes"][name] = json!({"external": true});
        }
        file["services"]["reader"] = service(&mounts);
        file["services"]["reader"]["image"] = json!("busybox:1");
        file
    }

    fn reassign(&mut self, from: &str, to: &str) {
        for mount in self.mounts.iter_mut().filter(|mount| mount.service == from) {
            to.clone_into(&mut mount.service);
        }
    }
}

fn stack(name: &str, kept: u32) -> Value {
    json!({"name": name, "x-shoal": {"backup": {"to": "far", "every": "15s", "consistency": "live", "keep": {"last": kept}}}})
}

fn service(mounts: &[String]) -> Value {
    json!({"command": ["sleep", "100000"], "stop_signal": "SIGKILL", "volumes": mounts, "deploy": {"update_config": {"monitor": "1ms"}}})
}
