//! Volumes of a plugin that runs on the hosts, with `rclone serve docker`.

use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, RclonePlugin, SLEEP, WAIT_TIMEOUT, api_command, cluster, finish, text, until};
use std::fs;

fn shoal(host: &Host, line: &str) -> Result<String> {
    host.shoal(&line.split(' ').collect::<Vec<_>>())
}

fn docker(host: &Host, line: &str) -> Result<String> {
    let output = api_command(host, "docker").args(line.split(' ')).output()?;
    ensure!(output.status.success(), "docker {line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn wait_unmounted(host: &Host) -> Result<()> {
    until("the plugin to unmount", WAIT_TIMEOUT, || {
        let mounts = host.run("cat", "/proc/mounts")?;
        ensure!(!mounts.contains("/run/rclone"), "{mounts}");
        Ok(())
    })
}

#[test]
fn containers_use_plugin_volumes() -> Result<()> {
    let host = Host::with_busybox("plugin")?;
    let store = host.dir().join("store");
    fs::create_dir(&store)?;
    let create = format!("volume create -d rclone -o remote={} files", store.display());
    let error = shoal(&host, &create).unwrap_err().to_string();
    ensure!(
        error.contains("volume driver \"rclone\" is not on this node"),
        "{error}"
    );
    let plugin = RclonePlugin::start(&host)?;
    let error = shoal(&host, "volume create -d rclone bare")
        .unwrap_err()
        .to_string();
    ensure!(
        error.contains("rejected VolumeDriver.Create: volume must have"),
        "{error}"
    );
    shoal(&host, &create)?;
    shoal(&host, &create)?;
    ensure!(docker(&host, "volume ls --format {{.Driver}}:{{.Name}}")? == "rclone:files\n");

    // An empty volume gets the image's files.
    let passwd = shoal(
        &host,
        "run --rm --network none -v files:/etc busybox:1 cat /etc/passwd",
    )?;
    ensure!(passwd.contains("root") && fs::read_to_string(store.join("passwd"))? == passwd);
    docker(
        &host,
        "run --name kept --network none --volume-driver rclone -v files:/data busybox:1 touch /data/new",
    )?;
    ensure!(store.join("new").exists());
    ensure!(docker(&host, "inspect -f {{range.Mounts}}{{.Driver}}{{end}} kept")? == "rclone\n");
    wait_unmounted(&host)?;
    ensure!(docker(&host, "cp kept:/data/passwd -")?.contains(&passwd));
    docker(&host, "rm kept")?;

    shoal(&host, "volume create plain")?;
    let conflict = shoal(
        &host,
        "run --rm --network none --volume-driver rclone -v plain:/data busybox:1 true",
    );
    let error = conflict.unwrap_err().to_string();
    ensure!(
        error.contains("exists with driver \"local\", not \"rclone\""),
        "{error}"
    );
    let absent = docker(
        &host,
        "run --rm --volume-driver absent -v other:/data busybox:1 true",
    );
    let error = absent.unwrap_err().to_string();
    ensure!(
        error.contains("absent") && error.contains("is not on this node"),
        "{error}"
    );

    shoal(&host, "volume prune --all --force")?;
    ensure!(shoal(&host, "volume ls -q")? == "files\n");
    shoal(&host, "volume rm files")?;
    wait_unmounted(&host)?;
    ensure!(shoal(&host, "volume ls -q")?.is_empty() && store.join("new").exists());
    drop(plugin);
    host.finish()
}

#[test]
fn tasks_run_where_the_plugin_is_and_move_with_their_data() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    let store = one.dir().join("store");
    fs::create_dir(&store)?;
    two.mount_shared(&store)?;
    let file = one.dir().join("compose.yaml");
    let compose = format!(
        "services:
  db: {{ image: 'busybox:1', command: [sleep, '1000'], stop_signal: KILL, network_mode: none, volumes: ['data:/data'] }}
volumes:
  data: {{ driver: 'rclone:latest', driver_opts: {{ remote: '{}' }} }}",
        store.display()
    );
    fs::write(&file, compose)?;
    shoal(one, &format!("stack deploy --detach -c {} app", file.display()))?;
    let mount = format!(
        "src=all,dst=/data,volume-driver=rclone,volume-opt=remote={}",
        store.display()
    );
    one.create(
        "agent",
        &["--detach", "--mode", "global", "--mount", &mount],
        &SLEEP,
    )?;
    for service in ["app_db", "agent"] {
        until("the reason", WAIT_TIMEOUT, || {
            let why = String::from_utf8(one.shoal_output(&["service", "why", service])?.stdout)?;
            ensure!(
                why.contains("volume plugin not installed or not responding (rclone)"),
                "{why}"
            );
            Ok(())
        })?;
    }

    let second = RclonePlugin::start(two)?;
    let task = one.wait_running("app_db", 1)?.remove(0);
    ensure!(text(&task, "Node") == "two" && text(&one.wait_running("agent", 1)?[0], "Node") == "two");
    one.shoal(&["exec", "app_db.1", "sh", "-c", "echo rows > /data/table"])?;
    let first = RclonePlugin::start(one)?;
    one.wait_running("agent", 2)?;
    ensure!(shoal(one, "plugin ls --format {{.Name}}:{{.Nodes}}")? == "rclone:2\n");

    shoal(one, "node update --availability drain two")?;
    one.wait_replaced("app_db", &text(&task, "ID"))?;
    ensure!(shoal(one, "exec app_db.1 cat /data/table")? == "rows\n");
    wait_unmounted(two)?;
    shoal(one, "service rm app_db agent")?;
    wait_unmounted(one)?;
    drop((first, second));
    finish(hosts)?;
    Ok(())
}
