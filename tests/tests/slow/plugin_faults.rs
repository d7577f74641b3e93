//! Volume plugins that are killed, hang or send nonsense, and the life cycle of a managed plugin.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{
    Host, HostOptions, Lan, RclonePlugin, Registry, SLEEP, WAIT_TIMEOUT, api_command, cluster_with, finish,
    push_plugin, rclone_plugin, text, until,
};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

fn shoal(host: &Host, line: &str) -> Result<String> {
    host.shoal(&line.split(' ').collect::<Vec<_>>())
}

fn fails(host: &Host, line: &str, expected: &str) -> Result<()> {
    let error = shoal(host, line)
        .err()
        .with_context(|| format!("{line} succeeded"))?;
    ensure!(error.to_string().contains(expected), "{error}");
    Ok(())
}

/// Creates the service `db` with a volume of this remote, writes a file, and returns the task's ID.
fn start_db(host: &Host, driver: &str, remote: &str, flags: &[&str]) -> Result<String> {
    let mount = format!("src=data,dst=/data,volume-driver={driver},volume-opt=remote={remote}");
    host.create("db", &[&["--mount", &mount], flags].concat(), &SLEEP)?;
    host.shoal(&["exec", "db.1", "sh", "-c", "echo rows > /data/table"])?;
    Ok(text(&host.wait_running("db", 1)?[0], "ID"))
}

fn expect_rows(host: &Host) -> Result<()> {
    ensure!(shoal(host, "exec db.1 cat /data/table")? == "rows\n");
    Ok(())
}

#[test]
fn tasks_recover_from_a_killed_plugin_and_a_power_cut() -> Result<()> {
    let mut host = Host::with_busybox("killed")?;
    let store = host.dir().join("store");
    fs::create_dir(&store)?;
    let plugin = RclonePlugin::start(&host)?;
    let task = start_db(&host, "rclone", &store.display().to_string(), &[])?;
    shoal(
        &host,
        "create --name later --volume-driver rclone -v data:/data busybox:1 true",
    )?;

    // A plugin that only pauses loses no task, and does not delay the daemon's start.
    host.signal("-STOP", &plugin.pid())?;
    host.wait_volume_drivers(&[])?;
    let output = api_command(&host, "docker").args(["start", "later"]).output()?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(error.contains("not installed or not responding"), "{error}");
    host.restart_daemon()?;
    ensure!(shoal(&host, "volume ls -q")? == "data\n");
    host.signal("-CONT", &plugin.pid())?;
    host.wait_volume_drivers(&["rclone"])?;
    expect_rows(&host)?;
    ensure!(host.running("db", 1)? == [task.as_str()]);

    drop(plugin);
    let failed = host.wait_ended("db", "Failed")?;
    ensure!(text(&failed, "Error").contains("was lost: plugin"), "{failed}");
    host.wait_volume_drivers(&[])?;
    let plugin = RclonePlugin::start(&host)?;
    let task = host.wait_replaced("db", &task)?;
    expect_rows(&host)?;

    host.power_off()?;
    drop(plugin);
    // rclone 1.73 hangs while it restores mounts from its state. The node's record is enough.
    fs::remove_dir_all(host.dir().join("rclone"))?;
    host.start_daemon()?;
    let plugin = RclonePlugin::start(&host)?;
    host.wait_replaced("db", &task)?;
    expect_rows(&host)?;

    shoal(&host, "service rm --detach=false db")?;
    shoal(&host, "rm later")?;
    drop(plugin);
    until("the removal to fail", WAIT_TIMEOUT, || {
        fails(&host, "volume rm data", "cannot reach plugin")
    })?;
    shoal(&host, "volume rm --force data")?;
    ensure!(store.join("table").exists());
    host.finish()
}

/// The requests that a mock plugin has received, each with its method.
type Requests = Arc<Mutex<Vec<(String, Value)>>>;

/// Starts a plugin on TCP. It never responds to `hangs`, and responds to `garbles` with HTML.
fn start_mock(
    host: &Host,
    (name, port): (&str, u16),
    hangs: &'static str,
    garbles: &'static str,
) -> Result<Requests> {
    let requests = Requests::default();
    let held = Mutex::new(Vec::new());
    let received = Arc::clone(&requests);
    host.net()?
        .listen(&format!("127.0.0.1:{port}"), move |mut stream| {
            let Ok((method, request)) = read_request(&stream) else {
                return;
            };
            received
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((method.clone(), request));
            let body = match method.as_str() {
                method if method == hangs => {
                    return held.lock().unwrap_or_else(PoisonError::into_inner).push(stream);
                }
                method if method == garbles => "<html>",
                _ => r#"{"Implements": ["VolumeDriver"]}"#,
            };
            drop(write!(
                stream,
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ));
        })?;
    host.write_file(
        format!("/etc/docker/plugins/{name}.spec"),
        format!("tcp://127.0.0.1:{port}"),
    )?;
    Ok(requests)
}

fn read_request(stream: &TcpStream) -> Result<(String, Value)> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the request is incomplete");
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.context("no length")?.parse()?];
    reader.read_exact(&mut body)?;
    let method = head.split([' ', '.']).nth(2).context("no method")?;
    Ok((method.to_owned(), serde_json::from_slice(&body)?))
}

#[test]
fn hanging_plugin_blocks_only_its_volumes() -> Result<()> {
    let mut host = Host::with_busybox("hanging")?;
    start_mock(&host, ("mute", 7001), "Activate", "")?;
    start_mock(&host, ("garbled", 7002), "", "Create")?;
    let requests = start_mock(&host, ("stuck", 7003), "Mount", "")?;
    let first = |method: &str| {
        until(method, WAIT_TIMEOUT, || {
            let requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
            let found = requests.iter().find(|(called, _)| called == method);
            found.map(|(_, request)| request.clone()).context("not called")
        })
    };
    host.wait_volume_drivers(&["garbled", "stuck"])?;
    fails(
        &host,
        "volume create -d mute a",
        "did not respond to Plugin.Activate within 10 s",
    )?;
    fails(
        &host,
        "volume create -d garbled a",
        "invalid response to VolumeDriver.Create",
    )?;

    host.create(
        "db",
        &["--detach", "--mount", "src=data,dst=/data,volume-driver=stuck"],
        &SLEEP,
    )?;
    let mount = first("Mount")?;
    host.create("web", &["--mount", "src=plain,dst=/data"], &SLEEP)?;
    ensure!(shoal(&host, "volume ls -q")? == "data\nplain\n");
    shoal(&host, "service rm db")?;
    host.kill_daemon()?;
    let started = Instant::now();
    host.start_daemon()?;
    ensure!(
        started.elapsed() < Duration::from_secs(10),
        "the start waited for a plugin"
    );
    ensure!(first("Unmount")? == mount, "the interrupted mount must be undone");
    host.finish()
}

/// Pushes rclone's plugin, checks what `plugin install` rejects, and installs it as `files`.
fn install(host: &Host, store: &str) -> Result<()> {
    let (config, root) = rclone_plugin(host)?;
    let mut logger = config.clone();
    logger["Interface"]["Types"] = json!(["docker.logdriver/1.0"]);
    let logger = push_plugin(host, "logger", logger, &root.join("lib"))?;
    let plugin = push_plugin(host, "rclone", config, &root)?;
    fails(
        host,
        &format!("plugin install {logger}"),
        "only volume plugins are supported",
    )?;
    fails(
        host,
        "plugin install 127.0.0.1:5000/hello:1",
        "it is not a plugin",
    )?;
    fails(
        host,
        &format!("plugin install {plugin} COLOR=red"),
        "no setting \"COLOR\"",
    )?;
    fails(
        host,
        &format!("plugin install {plugin}"),
        " - capabilities: [CAP_SYS_ADMIN]",
    )?;
    ensure!(shoal(host, "service ls -q")?.is_empty());
    let install = format!("plugin install --grant-all-permissions --alias files {plugin} store={store}");
    shoal(host, &install)?;
    fails(host, &install, "already installed")
}

#[test]
fn managed_plugin_runs_on_every_node_and_recovers() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        daemon_args: Registry::daemon_args(),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &options)?;
    let [one, two] = &mut hosts[..] else {
        unreachable!()
    };
    let registry = Registry::start(one)?;
    let store = one.dir().join("store");
    fs::create_dir(&store)?;
    two.mount_shared(&store)?;
    install(one, &store.display().to_string())?;
    ensure!(shoal(one, "plugin ls --format {{.Name}}:{{.Nodes}}")? == "files:2/2\n");
    let task = start_db(one, "files", "/store", &["--constraint", "node.hostname==two"])?;
    ensure!(fs::read_to_string(store.join("table"))? == "rows\n");
    fails(one, "plugin rm files", "is in use by db")?;

    two.restart_daemon()?;
    two.wait_volume_drivers(&["files"])?;
    until("the volume", WAIT_TIMEOUT, || expect_rows(one))?;
    ensure!(one.running("db", 1)? == [task.as_str()]);

    let containers = two.containers()?;
    let plugin = containers
        .iter()
        .find(|row| row.to_string().contains("plugin-files"));
    two.signal("-KILL", &text(plugin.context("no plugin container")?, "Pid"))?;
    let task = one.wait_replaced("db", &task)?;
    expect_rows(one)?;

    shoal(one, "plugin set files RCLONE_VERBOSE=1")?;
    shoal(one, "plugin upgrade --grant-all-permissions files")?;
    let settings = one.inspect("plugin", "files")?["Settings"].clone();
    ensure!(
        settings == json!([format!("store={}", store.display()), "RCLONE_VERBOSE=1"]),
        "{settings}"
    );
    let task = one.wait_replaced("db", &task)?;
    expect_rows(one)?;

    shoal(
        one,
        "service update --detach --constraint-rm node.hostname==two db",
    )?;
    shoal(one, "node update --availability drain two")?;
    one.wait_replaced("db", &task)?;
    expect_rows(one)?;
    shoal(one, "plugin rm --force files")?;
    one.wait_ended("db", "Failed")?;
    one.wait_volume_drivers(&[])?;
    ensure!(store.join("table").exists());
    drop(registry);
    finish(hosts)
}
