//! Builds the releases of an application, each with at most one flaw, and publishes them in a slow registry.

use super::{
    super::{pick, testbed::Testbed},
    probe::Wish,
};
use anyhow::Result;
use serde_json::json;
use shoal_tests::{Dice, Registry};
use std::time::Duration;

pub(super) const FILE: &str = "/srv/shop/compose.yaml";

/// `web` has a route, and `worker` a published port.
pub(super) const SERVERS: [&str; 2] = ["web", "worker"];
pub(super) const WORKER_PORT: u16 = 8081;

/// How long a flawed process serves. The monitor period is twice as long.
pub(super) const CRASH_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    None,
    CrashesLate,
    ExitsWithZero,
    WrongPort,
    ListensLate,
    DownloadsSlowly,
    FailsToMigrate,
}

pub(super) struct Releases<'a> {
    testbed: &'a Testbed,
    _registry: Registry,
    /// The number of releases so far.
    count: usize,
    /// The release that the compose file names.
    version: usize,
    replicas: usize,
    order: &'static str,
    failure_action: &'static str,
}

impl<'a> Releases<'a> {
    pub(super) fn start(testbed: &'a Testbed, dice: &mut Dice) -> Result<Self> {
        let home = &testbed.hosts[0];
        let registry = Registry::start(home)?;
        for host in &testbed.hosts {
            registry.start_slow_proxy_on(host, home)?;
        }
        let releases = Self {
            testbed,
            _registry: registry,
            count: 0,
            version: 0,
            replicas: 1 + dice.roll(2),
            order: pick(dice, &["stop-first", "start-first"]),
            failure_action: pick(dice, &["rollback", "rollback", "pause", "continue"]),
        };
        super::report(&format!(
            "{} replicas, {}, {}",
            releases.replicas, releases.order, releases.failure_action
        ));
        Ok(releases)
    }

    pub(super) fn image(version: usize) -> String {
        format!("127.0.0.1:5001/app:{version}")
    }

    /// Publishes a release in which the service `victim` has the flaw, and returns its number. No node keeps the image.
    pub(super) fn publish(&mut self, flaw: Flaw, victim: &str) -> Result<usize> {
        self.count += 1;
        let version = self.count;
        let serve = "httpd -f -h /www -p";
        let lifetime = CRASH_AFTER.as_secs();
        let flawed = match flaw {
            Flaw::CrashesLate => format!("{serve} 80 & sleep {lifetime}; exit 1"),
            Flaw::ExitsWithZero => format!("{serve} 80 & sleep {lifetime}; exit 0"),
            Flaw::WrongPort => format!("exec {serve} 81"),
            Flaw::ListensLate => format!("sleep 4; exec {serve} 80"),
            Flaw::None | Flaw::DownloadsSlowly | Flaw::FailsToMigrate => format!("exec {serve} 80"),
        };
        let migration_code = u8::from(flaw == Flaw::FailsToMigrate);
        let script = format!(
            "mkdir -p /www; echo {version} $(cat /proc/sys/kernel/random/uuid) >/www/index.html\n\
             case $1 in migrate) exit {migration_code};; {victim}) {flawed};; *) exec {serve} 80;; esac\n"
        );
        let bytes = if flaw == Flaw::DownloadsSlowly { 1 << 20 } else { 0 };
        let home = &self.testbed.hosts[0];
        let mut dice = Dice::new(u64::try_from(version)?);
        let padding = String::from_iter(
            (0..bytes).map(|_| char::from(b'!' + u8::try_from(dice.roll(90)).unwrap_or(0))),
        );
        home.write_file("/srv/app/padding", padding)?;
        home.write_file("/srv/app/start", script)?;
        home.write_file("/srv/app/Dockerfile", "FROM busybox:1\nCOPY start padding /\n")?;
        let name = format!("127.0.0.1:5000/app:{version}");
        home.shoal(&["build", "-t", &name, "/srv/app"])?;
        home.shoal(&["image", "push", &name])?;
        home.shoal(&["image", "rm", &name])?;
        self.testbed
            .note(&format!("# release {version}: {flaw:?} of {victim}"));
        Ok(version)
    }

    pub(super) fn write_file(&mut self, version: usize) -> Result<()> {
        self.version = version;
        let image = Self::image(version);
        let server = |name: &str, replicas: usize| {
            let update = json!({"order": self.order, "monitor": format!("{}s", CRASH_AFTER.as_secs() * 2)});
            let mut deploy = json!({"replicas": replicas, "update_config": update, "rollback_config": update, "restart_policy": {"delay": "100ms"}});
            deploy["update_config"]["failure_action"] = self.failure_action.into();
            json!({
                "image": image,
                "command": ["sh", "/start", name],
                "stop_signal": "SIGKILL",
                "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
                "deploy": deploy,
            })
        };
        let mut web = server("web", self.replicas);
        web["x-shoal"] = json!({"routes": [{"host": "shop.test", "port": 80, "tls": "off"}]});
        let mut worker = server("worker", 1);
        worker["ports"] = json!([format!("{WORKER_PORT}:80")]);
        let migrate = json!({"image": image, "command": ["sh", "/start", "migrate"], "restart": "no"});
        let file = json!({"name": "shop", "services": {"web": web, "worker": worker, "migrate": migrate}});
        self.testbed.client.write_file(FILE, format!("{file:#}\n"))
    }

    /// Returns the results that a deploy of the file asks for.
    pub(super) fn wishes(&self) -> [Wish; 2] {
        [
            Wish::new("web", self.version, self.replicas),
            Wish::new("worker", self.version, 1),
        ]
    }
}
