//! Records all that a user can observe of the cluster, once it has come to rest.

use super::{
    super::{
        checks::RECOVERY_TIMEOUT,
        testbed::{NODES, Testbed, address},
    },
    checkout::VOLUME,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, Netns, json_lines, text, until};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

/// How long an observation must stay the same. A task that is waiting may be about to start, so that takes longer.
const REST: Duration = Duration::from_millis(300);
const REST_WHILE_WAITING: Duration = Duration::from_secs(4);

/// A firewall drops the packets of a client that it does not admit.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// A paused container never responds, and the proxy holds a request while its service has no task.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// What each replica serves, with the shell's expression for it.
const ASPECTS: [(Aspect, &str); 7] = [
    (Aspect::Code, "$(cat /version)"),
    (Aspect::Files, "$(cat /site/page)"),
    (Aspect::Secret, "$(cat /run/secrets/key)"),
    (Aspect::Config, "$(cat /note)"),
    (Aspect::Variable, "$MODE"),
    (Aspect::Copy, "$(cat /copied)"),
    (Aspect::Instance, "$(cat /dev/shm/instance)"),
];

/// Each listing has the kind of its objects, its command, the columns of an object's name, and those of its state.
#[rustfmt::skip]
const LISTINGS: [(&str, &str, &[&str], &[&str]); 16] = [
    ("secret", "secret ls", &["Name"], &["ID"]),
    ("config", "config ls", &["Name"], &["ID"]),
    ("network", "network ls", &["Name"], &["ID"]),
    ("node", "node ls", &["Hostname"], &["Availability", "ManagerStatus"]),
    ("user", "user ls", &["Name"], &["Role", "Certificates"]),
    ("alert", "alert ls", &["Name"], &["Host"]),
    ("address", "address ls", &["Address"], &[]),
    ("quota", "stack quota ls", &["Stack"], &[]),
    ("backup-store", "backup store ls", &["Name"], &["URL"]),
    ("volume", "volume ls --cluster", &["Name"], &["Node"]),
    ("image", "image ls", &["Repository", "Tag"], &["ImageID"]),
    ("schedule", "job ls", &["Name"], &["Schedule", "Next"]),
    ("stack", "stack ls", &["Name"], &[]),
    ("service", "service ls", &["Name"], &["ID"]),
    ("container", "ps --all", &["Names"], &["State"]),
    ("backup", "backup ls shop_tables", &["ID"], &["Notes"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Aspect {
    Code,
    Files,
    Secret,
    Config,
    Variable,
    /// The file of `compose cp`.
    Copy,
    /// Identifies one start of a container.
    Instance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Visitor {
    Office,
    Outsider,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    /// The number of a service's running replicas.
    Replicas(String),
    /// What a service's replicas serve.
    Served(String, Aspect),
    /// The answers of the nodes to a visitor of a port and a path: the name of a service, or a status code.
    Reach(Visitor, u16, &'static str),
    /// A file in the volume, to which the job of that name appends in each run.
    Runs(&'static str),
    /// The stack's current revision.
    Revision,
    /// A line in the stack's logs.
    Logged(String),
    /// An object of a kind, by its name.
    Listed(&'static str, String),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Observation(pub(super) BTreeMap<Fact, String>);

#[derive(Debug)]
pub(super) struct Difference {
    pub(super) fact: Fact,
    pub(super) before: Option<String>,
    pub(super) after: Option<String>,
}

impl Observation {
    pub(super) fn at_rest(testbed: &Testbed) -> Result<Self> {
        let mut last: Option<(Self, Instant)> = None;
        until("the cluster to come to rest", RECOVERY_TIMEOUT, || {
            let earlier = last.take();
            let started = Instant::now();
            let (now, is_waiting) = Self::take(testbed)?;
            let changes = earlier.as_ref().map(|(old, _)| old.differences(&now));
            let since = earlier
                .filter(|(old, _)| *old == now)
                .map_or_else(Instant::now, |(_, since)| since);
            last = Some((now.clone(), since));
            let rest = if is_waiting { REST_WHILE_WAITING } else { REST };
            ensure!(
                started.saturating_duration_since(since) >= rest,
                "the last changes: {changes:#?}"
            );
            Ok(now)
        })
    }

    /// Returns whether the stack has running replicas of `web`.
    pub(super) fn is_serving(&self) -> bool {
        self.0.contains_key(&Fact::Replicas("shop_web".to_owned()))
    }

    pub(super) fn has_backup(&self) -> bool {
        self.0
            .keys()
            .any(|fact| matches!(fact, Fact::Listed("backup", _)))
    }

    pub(super) fn differences(&self, later: &Self) -> Vec<Difference> {
        let facts = BTreeSet::from_iter(self.0.keys().chain(later.0.keys()));
        let all = facts.into_iter().map(|fact| Difference {
            fact: fact.clone(),
            before: self.0.get(fact).cloned(),
            after: later.0.get(fact).cloned(),
        });
        all.filter(|it| it.before != it.after).collect()
    }

    /// Returns an observation, and whether a task is waiting. Fails while a task is starting or stopping.
    fn take(testbed: &Testbed) -> Result<(Self, bool)> {
        let client = &testbed.client;
        let outside = &testbed.lan.net;
        let mut facts = Self::default();
        let mut listed = Self::default();
        let mut reach = Self::default();
        let is_waiting = std::thread::scope(|scope| {
            let others = [
                scope.spawn(|| listed.add_listings(client)),
                scope.spawn(|| reach.add_reach(client, outside)),
            ];
            let is_waiting = facts.add_replicas(client);
            for other in others {
                other.join().ok().context("an observer has panicked")??;
            }
            is_waiting
        })?;
        facts.0.extend(listed.0.into_iter().chain(reach.0));
        let revisions = list(client, "stack history shop").unwrap_or_default();
        facts.0.extend((!revisions.is_empty()).then(|| {
            (
                Fact::Revision,
                Vec::from_iter(revisions.iter().map(|row| text(row, "Revision"))).join(" "),
            )
        }));
        facts.add_runs(testbed)?;
        let logs = client
            .shoal_output(&["--context", "admin", "stack", "logs", "shop"])?
            .stdout;
        let logs = String::from_utf8(logs)?;
        let instances = logs
            .lines()
            .filter_map(|line| Some(line.split_once("started ")?.1));
        facts
            .0
            .extend(instances.map(|instance| (Fact::Logged(instance.to_owned()), String::new())));
        Ok((facts, is_waiting))
    }

    fn add_listings(&mut self, client: &Host) -> Result<()> {
        for (kind, line, name, state) in LISTINGS {
            // A volume without backups has no listing of them.
            let rows = if kind == "backup" {
                list(client, line).unwrap_or_default()
            } else {
                list(client, line)?
            };
            let join = |row: &Value, columns: &[&str]| {
                Vec::from_iter(columns.iter().map(|column| text(row, column))).join(":")
            };
            let is_object = |row: &&Value| match kind {
                "image" => text(row, "Tag") != "<none>",
                "volume" => text(row, "Status") != "removed",
                // `add_replicas` has the containers of tasks.
                "container" => !text(row, "Names").contains('.'),
                _ => true,
            };
            for row in rows.iter().filter(is_object) {
                *self.0.entry(Fact::Listed(kind, join(row, name))).or_default() += &join(row, state);
            }
        }
        Ok(())
    }

    fn add_replicas(&mut self, client: &Host) -> Result<bool> {
        let script = String::from_iter(
            ASPECTS
                .iter()
                .map(|(_, expression)| format!("echo {expression}; ")),
        );
        let mut served = BTreeMap::<_, BTreeSet<_>>::new();
        let mut replicas = BTreeMap::<_, usize>::new();
        let mut is_waiting = false;
        for task in list(client, "stack ps shop").unwrap_or_default() {
            let name = text(&task, "Name");
            let state = text(&task, "CurrentState");
            match state.split(' ').next().unwrap_or_default() {
                "Complete" | "Shutdown" | "Failed" | "Rejected" => continue,
                "Pending" | "New" | "Ready" => {
                    is_waiting = true;
                    continue;
                }
                _ => ensure!(
                    state.starts_with("Running") && text(&task, "DesiredState") == "Running",
                    "{task}"
                ),
            }
            let service = name.split('.').next().context("no name")?.to_owned();
            let output = client.shoal_output(&["--context", "admin", "exec", &name, "sh", "-c", &script])?;
            if String::from_utf8_lossy(&output.stderr).contains("paused") {
                continue;
            }
            let lines = String::from_utf8(output.stdout)?;
            ensure!(
                output.status.success() && lines.lines().last().is_some_and(|instance| !instance.is_empty()),
                "{name} is not ready"
            );
            for ((aspect, _), value) in ASPECTS.iter().zip(lines.lines()) {
                served
                    .entry(Fact::Served(service.clone(), *aspect))
                    .or_default()
                    .insert(value.to_owned());
            }
            *replicas.entry(service).or_default() += 1;
        }
        self.0.extend(
            served
                .into_iter()
                .map(|(fact, values)| (fact, Vec::from_iter(values).join(" "))),
        );
        self.0.extend(
            replicas
                .into_iter()
                .map(|(service, count)| (Fact::Replicas(service), count.to_string())),
        );
        Ok(is_waiting)
    }

    fn add_runs(&mut self, testbed: &Testbed) -> Result<()> {
        let home = self.0.get(&Fact::Listed("volume", VOLUME.to_owned())).cloned();
        let Some((host, _)) = testbed
            .hosts
            .iter()
            .zip(NODES)
            .find(|(_, name)| home.as_deref() == Some(*name))
        else {
            return Ok(());
        };
        let folder = host.shoal(&["volume", "inspect", "--format", "{{.Mountpoint}}", VOLUME])?;
        for (job, file) in [("shop_migrate", "migrations"), ("shop_purge", "purges")] {
            let content = host.read_file(format!("{}/{file}", folder.trim())).ok();
            self.0.extend(content.map(|content| (Fact::Runs(job), content)));
        }
        Ok(())
    }

    fn add_reach(&mut self, client: &Host, outside: &Netns) -> Result<()> {
        let office = client.net()?;
        let visitors = [(Visitor::Office, &office), (Visitor::Outsider, outside)];
        let places = [(80, "/"), (80, "/admin/"), (8080, "/"), (5432, "/")];
        std::thread::scope(|scope| {
            let visits = visitors.into_iter().flat_map(|(visitor, net)| {
                places.map(|(port, path)| {
                    (
                        Fact::Reach(visitor, port, path),
                        scope.spawn(move || visit(net, port, path)),
                    )
                })
            });
            for (fact, visit) in Vec::from_iter(visits) {
                let answer = visit.join().ok().context("a visitor has panicked")??;
                self.0.extend(answer.map(|answer| (fact, answer)));
            }
            Ok(())
        })
    }
}

/// Like `Testbed::list`, but without a deadline, which makes the many calls of an observation much cheaper.
fn list(client: &Host, line: &str) -> Result<Vec<Value>> {
    let line = format!("--context admin {line} --format json");
    json_lines(&client.shoal(&Vec::from_iter(line.split(' ')))?)
}

/// Returns the name of the service that answers through the first node, or the proxy's status code.
fn visit(net: &Netns, port: u16, path: &str) -> Result<Option<String>> {
    let to = SocketAddr::new(address(0).parse()?, port);
    let Ok(mut stream) = net.inside(|| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT))? else {
        return Ok(None);
    };
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: shop.test\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    if stream.read_to_string(&mut response).is_err() || response.is_empty() {
        return Ok(Some("no response".to_owned()));
    }
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    let status = head.split(' ').nth(1).context("no status")?;
    Ok(Some(if status == "200" {
        format!("shop_{}", body.trim())
    } else {
        status.to_owned()
    }))
}
