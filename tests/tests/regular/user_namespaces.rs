//! Services with `userns_mode`: their processes are unprivileged on the host, and their files keep their owners.

use anyhow::{Result, ensure};
use shoal_tests::{Host, Postgres, WAIT_TIMEOUT, dist, until};
use std::fs;

const PROJECT: &str = r#"
name: shop
x-box: &box {image: 'busybox:1', init: true, userns_mode: '${USERNS:-auto}'}
services:
  web:
    <<: *box
    command: sh -c 'echo reopened >/dev/stdout; exec httpd -f -h /etc'
    ports: ['8080:80']
    volumes: ['data:/data', './out:/out', '/etc/shadow:/shadow:ro', {type: image, source: 'busybox:1', target: /image}]
    secrets: [{source: key, uid: '7', mode: 0400}]
    ulimits: {core: 12345}
    sysctls: {net.ipv4.ping_group_range: 0 2147483647}
    mem_limit: 64m
    post_start: [{command: "sh -c 'cat /proc/self/uid_map >/data/hook'"}]
    healthcheck: {test: 'cat /proc/self/uid_map >/data/check', interval: 200ms}
  beside: {<<: *box, command: sleep 999, network_mode: 'service:web', ipc: 'service:web', pid: 'service:web', user: '5'}
  other: {<<: *box, command: sleep 999, volumes: ['data:/data'], read_only: true, tty: true}
secrets: {key: {file: key}}
volumes: {data: {}}
"#;

fn script(host: &Host, script: &str) -> Result<String> {
    let script = format!(
        "exec 2>&1; PATH={}/dev:$PATH; cd /srv/shop; {script}",
        dist().display()
    );
    let output = host.command("sh").args(["-ec", &script]).output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{script}: {text}");
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Returns the host's UIDs and GIDs of all processes in the PID namespace of a service's task.
fn host_ids(host: &Host, service: &str) -> Result<Vec<u32>> {
    let pid = host.task_pid(&host.running(service, 1)?[0])?;
    let namespace = fs::read_link(format!("/proc/{pid}/ns/pid"))?;
    let mut ids = Vec::new();
    for process in fs::read_dir("/proc")?.flatten().map(|entry| entry.path()) {
        let status = fs::read_to_string(process.join("status")).unwrap_or_default();
        // A health check is the host's root until `shoal-spawn` has confined it.
        let is_program = ["sleep", "httpd"]
            .iter()
            .any(|name| status.starts_with(&format!("Name:\t{name}\n")));
        if is_program && fs::read_link(process.join("ns/pid")).is_ok_and(|found| found == namespace) {
            let lines = status.lines().filter_map(|line| {
                ["Uid:", "Gid:", "Groups:"]
                    .iter()
                    .find_map(|key| line.strip_prefix(key))
            });
            ids.extend(lines.flat_map(str::split_whitespace).flat_map(str::parse::<u32>));
        }
    }
    Ok(ids)
}

/// Checks what the project's containers see, and the owners of what they write. `map` is the UID map of `web`.
fn check_commands(host: &Host, map: &str) -> Result<()> {
    let write = "for dir in /data /out /tmp; do touch $dir/a $dir/b; chown 33:44 $dir/b; done";
    for (command, expected) in [
        (
            "shoal exec web cat /data/hook /data/check",
            &*format!("{map} {map}"),
        ),
        ("shoal exec beside cat /proc/self/uid_map", map),
        ("shoal logs web | grep -o reopened", "reopened"),
        (
            "shoal exec web sh -c 'stat -c %u /run/secrets/key /image/bin /etc/hosts /shadow'",
            "7 0 0 65534",
        ),
        (
            "shoal exec web sh -c 'cat /shadow || true'",
            "cat: can't open '/shadow': Permission denied",
        ),
        ("shoal exec -u 9 web sh -c 'echo piped >/dev/stdout'", "piped"),
        ("shoal exec -t -u 9 web sh -c 'stat -c %u $(tty)'", "9"),
        (
            "shoal exec web grep -o '12345 *12345' /proc/1/limits",
            "12345 12345",
        ),
        (
            "shoal exec other wget -qO- http://web/group | grep -c ^root:",
            "1",
        ),
        ("curl -sS http://127.0.0.1:8080/group | grep -c ^root:", "1"),
        (
            &format!("shoal exec web sh -c '{write}'; stat -c %u:%g out/a out/b"),
            "0:0 33:44",
        ),
        ("shoal exec other stat -c %u:%g /data/a /data/b", "0:0 33:44"),
        (
            "cd $(shoal volume inspect -f '{{.Mountpoint}}' shop_data); stat -c %u:%g a b",
            "0:0 33:44",
        ),
        (
            "shoal compose cp web:/tmp/b - | tar -tv --numeric-owner | cut -d' ' -f2",
            "33/44",
        ),
        (
            "for to in /tmp /data; do shoal compose cp key web:$to/c >/dev/null 2>&1; shoal exec web stat -c %u $to/c; done",
            "0 0",
        ),
        (
            "shoal commit $(shoal compose ps -q web) kept:1 >/dev/null; shoal run --rm kept:1 stat -c %u:%g /tmp/a /tmp/b",
            "0:0 33:44",
        ),
    ] {
        assert_eq!(script(host, command)?, expected, "{command}");
    }
    Ok(())
}

#[test]
fn no_process_is_the_hosts_root_and_files_keep_their_owners() -> Result<()> {
    let mut host = Host::with_busybox("userns")?;
    host.write_file("/srv/shop/compose.yaml", PROJECT)?;
    host.write_file("/srv/shop/key", "secret")?;
    script(
        &host,
        "shoal up --wait; shoal exec -d web sleep 888; shoal exec -d -u 9 web sleep 888",
    )?;
    let map = script(&host, "shoal exec web cat /proc/self/uid_map")?;
    let first: u32 = map.split(' ').nth(1).unwrap_or_default().parse()?;
    until("the processes", WAIT_TIMEOUT, || {
        let ids = host_ids(&host, "shop_web")?;
        ensure!(
            [first, first + 5, first + 9].iter().all(|id| ids.contains(id)),
            "{ids:?}"
        );
        ensure!(ids.iter().all(|id| *id >= first) && first > 65_535, "{ids:?}");
        Ok(())
    })?;
    assert_ne!(script(&host, "shoal exec other cat /proc/self/uid_map")?, map);
    host.restart_daemon()?;
    check_commands(&host, &map)?;
    script(&host, "USERNS=host shoal up --wait")?;
    assert_eq!(
        script(
            &host,
            "shoal exec web stat -c %u:%g /data/b /out/b /shadow | head -2"
        )?,
        "33:44 33:44"
    );
    assert!(host_ids(&host, "shop_web")?.contains(&0));
    host.finish()
}

#[test]
fn a_database_survives_turning_the_user_namespace_on_and_off() -> Result<()> {
    let host = Host::with_cluster("userns-db")?;
    host.load_postgres()?;
    let project = format!(
        "{{name: shop, volumes: {{data: }}, services: {{db: {{image: '{}', userns_mode: $USERNS, volumes: ['data:{}']}}}}}}",
        Postgres::IMAGE,
        Postgres::DATA
    );
    host.write_file("/srv/shop/compose.yaml", project)?;
    for (round, mode) in ["private", "host", "private"].into_iter().enumerate() {
        script(&host, &format!("USERNS={mode} shoal up --wait"))?;
        let database = Postgres::connect(&host, "shop_db.1")?;
        database.query(&format!(
            "create table if not exists t (n int); insert into t values ({round})"
        ))?;
        assert_eq!(database.query("select count(*) from t")?, (round + 1).to_string());
        let map = host.shoal(&["exec", "shop_db.1", "cat", "/proc/1/uid_map"])?;
        assert_eq!(map.contains("4294967295"), mode == "host", "{map}");
    }
    host.finish()
}

#[test]
fn what_cannot_be_mapped_is_refused() -> Result<()> {
    let host = Host::with_busybox("userns-refused")?;
    host.run("mkdir", "/srv/ram")?;
    host.run("mount", "-t ramfs ram /srv/ram")?;
    for (flags, expected) in [
        (
            ["--volume", "/srv/ram:/data"],
            "/data is on a file system without idmapped mounts",
        ),
        (["--user", "70000"], "expected IDs below 65536"),
    ] {
        let args = [
            &["run", "--rm", "--userns", "private"],
            &flags[..],
            &["busybox:1", "true"],
        ]
        .concat();
        let message = host.shoal_fails(125, &args)?;
        assert!(message.contains(expected), "{message}");
    }
    host.finish()
}
