//! `docker events`: actions and their order on a new node, across restarts and on a worker.

use super::{docker, docker_command, docker_with, inspected};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, busybox_root, cluster, finish, json_lines, until};
use std::{fs, path::PathBuf, process::Child};

/// A running `docker events` that writes to a file.
struct Watcher {
    client: Child,
    file: PathBuf,
    /// The number of events that earlier calls of `expect` have consumed.
    seen: usize,
}

impl Watcher {
    fn start(host: &Host) -> Result<Self> {
        let file = host.dir().join("events.json");
        // Start in the past, so that it does not matter when the client connects.
        let mut command = docker_command(host, &["events", "--since", "1", "--format", "{{json .}}"]);
        let client = command.stdout(fs::File::create(&file)?).spawn()?;
        Ok(Self {
            client,
            file,
            seen: 0,
        })
    }

    /// Waits until the next events are exactly `actions`, and returns them. Events that are not about
    /// containers are written as `TYPE/ACTION`.
    fn expect(&mut self, actions: &str) -> Result<Vec<Value>> {
        let events = until("the events to arrive", WAIT_TIMEOUT, || {
            let new = json_lines(&fs::read_to_string(&self.file)?)?.split_off(self.seen);
            ensure!(
                describe(&new) == actions,
                "expected {actions}, found {}",
                describe(&new)
            );
            Ok(new)
        })?;
        self.seen += events.len();
        Ok(events)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.client.kill());
        drop(self.client.wait());
    }
}

fn describe(events: &[Value]) -> String {
    let name = |event: &Value| {
        let action = event["Action"].as_str().unwrap_or_default();
        match event["Type"].as_str().unwrap_or_default() {
            "container" => action.to_owned(),
            kind => format!("{kind}/{action}"),
        }
    };
    events.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn run(host: &Host, line: &str) -> Result<String> {
    docker(host, &line.split(' ').collect::<Vec<_>>())
}

/// Returns the events up to now that match the filter.
fn history(host: &Host, filter: &str) -> Result<Vec<Value>> {
    // The client would round a relative time down to a whole second.
    let now = format!("{:.9}", std::time::UNIX_EPOCH.elapsed()?.as_secs_f64());
    let args = ["events", "--until", &now, "-f", filter, "--format", "{{json .}}"];
    json_lines(&docker(host, &args)?)
}

const START: &str = "network/connect, volume/mount, start";
const EXIT: &str = "network/disconnect, volume/unmount, die";

/// Creates the container `web`, and leaves it running under the name `app`.
fn run_through_life_cycle(host: &Host, watcher: &mut Watcher) -> Result<()> {
    let stopped = "kill, network/disconnect, volume/unmount, stop, die";
    for (line, actions) in [
        ("network create back", "network/create"),
        ("volume create data", "volume/create"),
        (
            "create --name web --init -l tier=front -v data:/data busybox:1 sleep 1000",
            "create",
        ),
        ("start web", START),
        (
            "exec web echo hi",
            "exec_create: echo hi, exec_start: echo hi, exec_die",
        ),
        ("pause web", "pause"),
        ("unpause web", "unpause"),
        ("commit web", "pause, commit, unpause"),
        ("commit --pause=false web", "commit"),
        ("image prune -f", "image/delete, image/delete, image/prune"),
        ("network connect back web", "network/connect"),
        ("network disconnect back web", "network/disconnect"),
        ("update --restart on-failure web", "update"),
        ("update --restart no web", "update"),
        ("restart web", &format!("{stopped}, {START}, restart")),
        ("stop web", stopped),
        ("rename web app", "rename"),
        ("restart app", &format!("{START}, restart")),
    ] {
        run(host, line)?;
        watcher.expect(actions).context(line.to_owned())?;
    }
    Ok(())
}

#[test]
fn one_stream_follows_a_new_node_through_a_restart() -> Result<()> {
    let bare = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new("journal", bare)?;
    host.start_daemon()?;
    let mut watcher = Watcher::start(&host)?;
    docker_with(&host, &["import", "-", "busybox:1"], &busybox_root()?)?;
    watcher.expect("image/tag, image/import")?;
    run_through_life_cycle(&host, &mut watcher)?;
    let app = inspected(&host, "container", "app")?;
    host.kill_daemon()?;
    host.signal("-KILL", &app["State"]["Pid"].to_string())?;
    host.start_daemon()?;
    let die = watcher.expect(EXIT)?.remove(2);
    let attributes = &die["Actor"]["Attributes"];
    ensure!(die["id"] == app["Id"] && die["from"] == "busybox:1", "{die}");
    ensure!(
        attributes["exitCode"] == "137" && attributes["tier"] == "front",
        "{die}"
    );
    ensure!(inspected(&host, "container", "app")?["State"]["Running"] == false);
    for (line, actions) in [
        ("start app", START),
        ("rm -f app", &format!("kill, {EXIT}, destroy")),
        (
            "run --rm -v data:/data busybox:1 true",
            &format!("create, attach, {START}, {EXIT}, destroy"),
        ),
        ("network prune -f", "network/destroy, network/prune"),
        ("volume rm data", "volume/destroy"),
        ("rmi busybox:1", "image/untag, image/delete"),
    ] {
        run(&host, line)?;
        watcher.expect(actions).context(line.to_owned())?;
    }
    drop(watcher);
    host.finish()
}

#[test]
fn each_node_reports_its_own_containers() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    let worker = &hosts[1];
    let create = "service create -d --name web --init --constraint node.role==worker busybox:1 sleep 1000";
    run(manager, create)?;
    manager.wait_running("web", 1)?;
    run(manager, "service rm web")?;
    let events = until("the task's container to be removed", WAIT_TIMEOUT, || {
        let events = history(worker, "label=com.docker.swarm.service.name=web")?;
        ensure!(
            describe(&events) == "create, start, kill, stop, die, destroy",
            "{}",
            describe(&events)
        );
        Ok(events)
    })?;
    ensure!(
        events.iter().all(|event| event["id"] == events[0]["id"]),
        "{events:?}"
    );
    let services = describe(&history(manager, "type=service")?);
    ensure!(services == "service/create, service/remove", "{services}");
    for (host, filter) in [(manager, "type=container"), (worker, "scope=swarm")] {
        let foreign = history(host, filter)?;
        ensure!(foreign.is_empty(), "{foreign:?}");
    }
    finish(hosts)
}
