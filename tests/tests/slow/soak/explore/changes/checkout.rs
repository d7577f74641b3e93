//! A working copy of the project, and the edits that its owner makes between commands.

use anyhow::Result;
use serde_json::{Value, json};
use shoal_tests::{Dice, Host};
use std::collections::BTreeSet;

pub(super) const VOLUME: &str = "shop_tables";

/// The client's address. Every other visitor is an outsider.
const OFFICE: &str = "198.51.100.14/32";

/// Answers every path with the service's name, and logs a line that identifies this start of the container.
const SERVE: &str = "cut -c-8 /proc/sys/kernel/random/uuid >/dev/shm/instance; echo started $$(cat /dev/shm/instance); \
                     mkdir -p /www/admin; echo $$NAME | tee /www/index.html >/www/admin/index.html; exec httpd -f -p 80 -h /www";

const CONTENTS: [&str; 5] = ["image/version", "site/page", "key", "note", ".env.prod"];

/// A part of the compose file that an edit adds or removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Admin,
    /// Puts `admin` in a profile that is never active.
    AdminProfile,
    AllowList,
    LoopbackPort,
    PublishFrom,
    Schedule,
    BackupPolicy,
    SecondReplica,
}

const PARTS: [Part; 8] = [
    Part::Admin,
    Part::AdminProfile,
    Part::AllowList,
    Part::LoopbackPort,
    Part::PublishFrom,
    Part::Schedule,
    Part::BackupPolicy,
    Part::SecondReplica,
];

pub(super) struct Checkout {
    pub(super) folder: &'static str,
    parts: BTreeSet<Part>,
    /// The version of each of `CONTENTS`.
    versions: [usize; CONTENTS.len()],
}

impl Checkout {
    pub(super) fn released() -> Self {
        let parts = PARTS
            .into_iter()
            .filter(|part| *part != Part::AdminProfile)
            .collect();
        Self {
            folder: "/srv/released/shop",
            parts,
            versions: [100; CONTENTS.len()],
        }
    }

    /// Returns a colleague's checkout, in which every file has another content.
    pub(super) fn in_progress() -> Self {
        Self {
            folder: "/srv/work/shop",
            versions: [500; CONTENTS.len()],
            ..Self::released()
        }
    }

    /// Makes one edit, and describes it.
    pub(super) fn edit(&mut self, dice: &mut Dice) -> String {
        let choice = dice.roll(PARTS.len() + CONTENTS.len());
        let Some(part) = PARTS.get(choice) else {
            self.versions[choice - PARTS.len()] += 1;
            return format!("edits {}", CONTENTS[choice - PARTS.len()]);
        };
        if self.parts.remove(part) {
            return format!("removes {part:?}");
        }
        self.parts.insert(*part);
        format!("adds {part:?}")
    }

    pub(super) fn write(&self, client: &Host) -> Result<()> {
        let write =
            |path: &str, content: String| client.write_file(format!("{}/{path}", self.folder), content);
        for (path, version) in CONTENTS.iter().zip(self.versions) {
            write(path, format!("MODE={version}\n"))?;
        }
        write("image/Dockerfile", "FROM busybox:1\nCOPY version /\n".to_owned())?;
        write("compose.yaml", format!("{:#}\n", self.compose()))
    }

    fn compose(&self) -> Value {
        let has = |part| self.parts.contains(&part);
        let mut web = server(
            "web",
            if has(Part::SecondReplica) { 2 } else { 1 },
            json!({
                "build": "image",
                "image": "shop-app",
                "volumes": ["./site:/site:ro"],
                "secrets": ["key"],
                "configs": ["note"],
                "ports": ["8080:80"],
                "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
                "x-shoal": {"routes": [{"host": "shop.test", "port": 80, "tls": "off"}]},
            }),
        );
        web["environment"]["MODE"] = "${MODE}".into();
        if has(Part::PublishFrom) {
            web["x-shoal"]["publish_from"] = json!([OFFICE]);
        }
        let port = if has(Part::LoopbackPort) {
            "127.0.0.1:5432:80"
        } else {
            "5432:80"
        };
        let mut file = json!({
            "name": "shop",
            "x-shoal": {"targets": {"prod": {"context": "admin", "env_file": ".env.prod"}}},
            "services": {
                "web": web,
                "db": server("db", 1, json!({"image": "busybox:1", "volumes": ["tables:/data"], "secrets": ["key"], "ports": [port]})),
                "migrate": {
                    "build": "image",
                    "image": "shop-app",
                    "command": ["sh", "-c", "cat /version >>/data/migrations"],
                    "volumes": ["tables:/data"],
                    "secrets": ["key"],
                    "depends_on": ["db"],
                },
                "purge": {
                    "image": "busybox:1",
                    "command": ["sh", "-c", "echo ran >>/data/purges"],
                    "volumes": ["tables:/data"],
                    "configs": ["note"],
                    "deploy": {"mode": "replicated-job"},
                },
            },
            "volumes": {"tables": {}},
            "secrets": {"key": {"file": "key"}},
            "configs": {"note": {"file": "note"}},
        });
        if has(Part::Admin) {
            let mut route = json!({"host": "shop.test", "path": "/admin", "port": 80, "tls": "off"});
            if has(Part::AllowList) {
                route["allow"] = json!([OFFICE]);
            }
            let profiles = Vec::from_iter(has(Part::AdminProfile).then_some("tools"));
            file["services"]["admin"] = server(
                "admin",
                1,
                json!({"image": "busybox:1", "profiles": profiles, "x-shoal": {"routes": [route]}}),
            );
        }
        if has(Part::Schedule) {
            file["services"]["purge"]["x-shoal"] = json!({"schedule": "0 3 29 2 *"});
        }
        if has(Part::BackupPolicy) {
            file["volumes"]["tables"] = json!({"x-shoal": {"backup": {"to": "far"}}});
        }
        file
    }
}

fn server(name: &str, replicas: usize, mut service: Value) -> Value {
    service["command"] = json!(["sh", "-c", SERVE]);
    service["environment"] = json!({"NAME": name});
    service["stop_signal"] = "SIGKILL".into();
    service["deploy"] = json!({"replicas": replicas, "update_config": {"monitor": "1ms"}, "restart_policy": {"delay": "10ms"}});
    service
}
