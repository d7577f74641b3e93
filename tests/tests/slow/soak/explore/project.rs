//! Generates a compose project, and renders it as files.

use super::{pick, workload};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_tests::Dice;

pub(super) const STACK: &str = "shop";

/// The service whose volume the migration and the scheduled job write to.
pub(super) const DATABASE: &str = "db";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Project {
    pub(super) services: Vec<Service>,
    /// The version of the migration, which `web` waits for.
    pub(super) migration: Option<u32>,
    pub(super) has_job: bool,
    /// The version of a file in the local copy of the data folder.
    pub(super) seed_file: u32,
    /// The service that exits with an error at its start.
    pub(super) broken: Option<&'static str>,
}

/// A web server with a route.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Service {
    /// The name in scripts and in the model, which a rename does not change.
    pub(super) name: &'static str,
    pub(super) is_renamed: bool,
    pub(super) version: Version,
    pub(super) replicas: usize,
    pub(super) bind: Bind,
    pub(super) data: Option<Data>,
    pub(super) policy: Policy,
    pub(super) near: Option<&'static str>,
    /// The update order. Without one, the service has a route's default settings.
    order: Option<&'static str>,
}

/// The versions in a service's environment and in its bound file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Version {
    pub(super) variable: u32,
    pub(super) file: u32,
}

/// How a service mounts the file with its version.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Bind {
    File,
    ReadOnlyFolder,
    WritableFolder,
}

/// Where a service stores its records.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Data {
    Volume,
    Folder,
}

/// The backup policy of a service's data.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Policy {
    Absent,
    OnRequest,
    Scheduled,
    ScheduledWithStop,
}

impl Project {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let mut services = vec![
            Service::generate(dice, "cache", None, &[None]),
            Service::generate(dice, DATABASE, Some(Data::Volume), &[None, None, Some("cache")]),
            Service::generate(dice, "web", None, &[None, None, Some("cache"), Some(DATABASE)]),
        ];
        if dice.roll(3) > 0 {
            let near = [None, None, None, Some("web")];
            services.push(Service::generate(dice, "files", Some(Data::Folder), &near));
        }
        Self {
            services,
            migration: (dice.roll(3) > 0).then_some(1),
            has_job: dice.roll(2) > 0,
            seed_file: 1,
            broken: None,
        }
    }

    pub(super) fn service(&self, name: &str) -> Result<&Service> {
        let found = self.services.iter().find(|service| service.name == name);
        found.with_context(|| format!("the project has no service {name}"))
    }

    pub(super) fn service_mut(&mut self, name: &str) -> Result<&mut Service> {
        let found = self.services.iter_mut().find(|service| service.name == name);
        found.with_context(|| format!("the project has no service {name}"))
    }

    /// Returns the current name of a service or of the migration.
    pub(super) fn compose_name(&self, name: &str) -> String {
        self.service(name)
            .map_or_else(|_| name.to_owned(), Service::compose_name)
    }

    /// Returns whether a scheduled backup may stop a service. The policy for the data folder is the whole stack's default.
    pub(super) fn stops_for_backups(&self, service: &Service) -> bool {
        let mut owners = self
            .services
            .iter()
            .filter(|owner| owner.policy == Policy::ScheduledWithStop);
        owners.any(|owner| match owner.data {
            Some(Data::Volume) => owner.name == service.name,
            Some(Data::Folder) => {
                owner.name == service.name
                    || service.bind == Bind::WritableFolder
                    || (service.data.is_some() && service.policy == Policy::Absent)
            }
            None => false,
        })
    }

    /// Returns the relative path and the content of each file.
    pub(super) fn files(&self) -> Vec<(String, String)> {
        let mut files = vec![
            ("compose.yaml".to_owned(), format!("{:#}\n", self.compose())),
            ("uploads/readme".to_owned(), format!("{}\n", self.seed_file)),
        ];
        files.extend(workload::SCRIPTS.map(|(path, text)| (format!("app/{path}"), text.to_owned())));
        files.extend(self.services.iter().map(|service| {
            let path = format!("{}conf/version", service.name);
            (path, format!("{}\n", service.version.file))
        }));
        files
    }

    /// Returns the compose file as JSON, which is a subset of YAML.
    fn compose(&self) -> Value {
        let mut file = json!({"services": {}, "volumes": {DATABASE: {}}});
        for service in &self.services {
            file["services"][service.compose_name()] = service.compose(self);
            match (service.data, service.policy.compose()) {
                (Some(Data::Volume), Some(policy)) => file["volumes"][DATABASE]["x-shoal"] = policy,
                (Some(Data::Folder), Some(policy)) => file["x-shoal"] = policy,
                _ => {}
            }
        }
        let services = &mut file["services"];
        if let Some(version) = self.migration {
            services["migrate"] = one_off("/app/migrate");
            services["migrate"]["environment"] = json!({"VERSION": version.to_string()});
            services["web"]["depends_on"] =
                json!({"migrate": {"condition": "service_completed_successfully"}});
        }
        if self.has_job {
            services["job"] = one_off("/app/job");
            services["job"]["deploy"] = json!({"mode": "replicated-job"});
            services["job"]["x-shoal"] = json!({"schedule": "*/10 * * * * *"});
        }
        if let Some(name) = self.broken {
            services[self.compose_name(name)]["environment"]["BROKEN"] = json!("yes");
        }
        file
    }
}

impl Service {
    fn generate(
        dice: &mut Dice,
        name: &'static str,
        data: Option<Data>,
        near: &[Option<&'static str>],
    ) -> Self {
        let (replicas, order) = match data {
            Some(_) => (1, "stop-first"),
            None => (
                pick(dice, &[1, 1, 2, 3]),
                pick(dice, &["stop-first", "start-first"]),
            ),
        };
        Self {
            name,
            is_renamed: false,
            version: Version { variable: 1, file: 1 },
            replicas,
            bind: pick(dice, &[Bind::File, Bind::ReadOnlyFolder, Bind::WritableFolder]),
            data,
            policy: pick(dice, &Policy::ALL),
            near: pick(dice, near),
            order: (dice.roll(4) > 0).then_some(order),
        }
    }

    /// Returns the service's name in the compose file and in its route.
    pub(super) fn compose_name(&self) -> String {
        format!("{}{}", if self.is_renamed { "new" } else { "" }, self.name)
    }

    /// Returns the service's name in the cluster.
    pub(super) fn full_name(&self) -> String {
        format!("{STACK}_{}", self.compose_name())
    }

    /// Returns whether a mount ties the service to one node.
    pub(super) fn has_writable_mount(&self) -> bool {
        self.data.is_some() || self.bind == Bind::WritableFolder
    }

    /// Returns the name of the volume with the service's records.
    pub(super) fn volume(&self) -> Option<String> {
        self.data.map(|data| match data {
            Data::Volume => format!("{STACK}_{DATABASE}"),
            Data::Folder => format!("{STACK}_project_uploads"),
        })
    }

    /// Returns the name of the volume with the service's version, if it mounts that folder writable.
    pub(super) fn version_volume(&self) -> Option<String> {
        (self.bind == Bind::WritableFolder).then(|| format!("{STACK}_project_{}conf", self.name))
    }

    fn compose(&self, project: &Project) -> Value {
        let name = self.name;
        let host = format!("{}.{STACK}.test", self.compose_name());
        let mut volumes = vec![
            "./app:/app:ro".to_owned(),
            match self.bind {
                Bind::File => format!("./{name}conf/version:/conf/version"),
                Bind::ReadOnlyFolder => format!("./{name}conf:/conf:ro"),
                Bind::WritableFolder => format!("./{name}conf:/conf"),
            },
        ];
        volumes.extend(self.data.map(|data| match data {
            Data::Volume => format!("{DATABASE}:/data"),
            Data::Folder => "./uploads:/data".to_owned(),
        }));
        let mut service = json!({
            "image": "busybox:1",
            "command": ["/app/serve"],
            "environment": {"VERSION": self.version.variable.to_string()},
            "volumes": volumes,
            "deploy": {"replicas": self.replicas},
            "x-shoal": {
                "health": {"tcp": 8000},
                "routes": [{"host": host, "port": 8000, "tls": "off"}],
            },
        });
        if let Some(order) = self.order {
            service["deploy"]["update_config"] =
                json!({"order": order, "monitor": "1s", "failure_action": "rollback"});
            service["deploy"]["rollback_config"] = json!({"order": order, "monitor": "1s"});
        }
        if let Some(near) = self.near {
            service["x-shoal"]["placement"] = json!({"near": [project.compose_name(near)]});
        }
        service
    }
}

impl Policy {
    const ALL: [Self; 4] = [
        Self::Absent,
        Self::OnRequest,
        Self::Scheduled,
        Self::ScheduledWithStop,
    ];

    pub(super) fn next(self) -> Self {
        Self::ALL[(self as usize + 1) % Self::ALL.len()]
    }

    fn compose(self) -> Option<Value> {
        let backup = match self {
            Self::Absent => return None,
            Self::OnRequest => json!({"to": "far"}),
            Self::Scheduled => json!({"to": "far", "every": "30s", "keep": {"last": 2}}),
            Self::ScheduledWithStop => json!({"to": "far", "every": "1m", "consistency": "stop"}),
        };
        Some(json!({"backup": backup}))
    }
}

/// Returns a service that runs a script on the database's volume.
fn one_off(script: &str) -> Value {
    json!({
        "image": "busybox:1",
        "command": [script],
        "stop_signal": "SIGKILL",
        "volumes": ["./app:/app:ro", format!("{DATABASE}:/data")],
    })
}
