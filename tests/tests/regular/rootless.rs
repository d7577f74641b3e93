//! The laptop's cluster as an ordinary user.

use anyhow::{Result, ensure};
use shoal_tests::{
    HOST_V4, Host, HostOptions, OUTSIDE_V4, Outside, USER_HOME, USER_ID, USER_VAR, User, WAIT_TIMEOUT,
    busybox_root, dist, until,
};
use std::process::Command;

/// The tests that run once more with an ordinary user's cluster.
const REPEATED: [&str; 12] = [
    "backups::missing::",
    "backups::restores::",
    "backups::schedules::",
    "builds::",
    "cluster::volumes::",
    "containers::container_has_dns_name_port_and_volume",
    "docker::volumes::",
    "kept_data::sqlite::the_logs_lie",
    "projects::compose::",
    "run::files_of_the_host_and_volumes",
    "run::tmpfs_inherits_mode",
    "services::volumes_",
];

const PROJECT: &str = r#"
name: shop
services:
  web:
    image: busybox:1
    init: true
    command: sh -c 'echo served >/data/index.html; exec httpd -f -h /data'
    ports: ['127.0.0.1:8080:80', '8081:80']
    volumes: ['data:/data', '.:/src']
    healthcheck: {test: 'wget -qO- 127.0.0.1', interval: 200ms}
    x-shoal: {routes: ['shop.localhost:80']}
  client: {image: 'busybox:1', init: true, command: sleep 999, mem_limit: 64m}
volumes: {data: {}}
"#;

const RUN_DIR: &str = "/run/user/4321/shoal-dev";

/// Creates a laptop whose user has a project, and has never run Shoal.
fn laptop() -> Result<Host> {
    let options = HostOptions {
        user: Some(User::Plain),
        ..HostOptions::default()
    };
    let host = Host::new("laptop", options)?;
    // The host's root file system is an overlay, which cannot hold layers.
    host.write_file(host.dir().join("data/shoal-dev/.keep"), "")?;
    host.write_file(format!("{USER_HOME}/shop/compose.yaml"), PROJECT)?;
    host.write_file(format!("{USER_HOME}/busybox.tar"), busybox_root()?)?;
    Ok(host)
}

/// Runs a script as the user, which must succeed and print `expected`.
fn expect(host: &Host, script: &str, expected: &str) -> Result<()> {
    let script = format!(
        "exec 2>&1; PATH={}/dev:$PATH; cd ~/shop; {script}",
        dist().canonicalize()?.display()
    );
    let mut command = host.command("sh");
    command
        .env_remove("SHOAL_HOST")
        .env("XDG_DATA_HOME", host.dir().join("data"));
    let output = command.args(["-ec", &script]).output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() && text.contains(expected),
        "{script}: expected {expected:?}, found {}:\n{text}",
        output.status
    );
    Ok(())
}

fn expect_soon(host: &Host, script: &str, expected: &str) -> Result<()> {
    until(script, WAIT_TIMEOUT, || expect(host, script, expected))
}

/// Starts the cluster with `shoal up`, which fails for lack of the image, and deploys the project.
fn start(host: &Host) -> Result<()> {
    expect(
        host,
        "! shoal up --wait --pull never",
        "Starting the local cluster",
    )?;
    expect(
        host,
        "shoal image import ../busybox.tar busybox:1; shoal up --wait",
        "not enforced",
    )
}

fn finish(host: Host) -> Result<()> {
    let purge = format!(
        "shoal dev down --purge; echo left: $(ls -A $XDG_DATA_HOME; ls -A {RUN_DIR}/.. 2>/dev/null)."
    );
    expect(&host, &purge, "left: .")?;
    host.finish_bare()
}

#[test]
fn the_tests_of_compose_and_of_volumes_pass() -> Result<()> {
    let mut tests = Command::new(std::env::current_exe()?);
    let output = tests
        .env(USER_VAR, "delegated")
        .arg("--test-threads=2")
        .args(REPEATED)
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{text}");
    for prefix in REPEATED {
        ensure!(
            text.contains(&format!("test {prefix}")),
            "no test begins with {prefix}"
        );
    }
    Ok(())
}

#[test]
fn a_project_runs_and_survives_a_crash_and_a_reboot() -> Result<()> {
    let mut host = laptop()?;
    start(&host)?;
    let page = "curl -sS 127.0.0.1:8080";
    let pid = "shoal ps --format '{{.Pid}}' | sort";
    for (script, expected) in [
        ("shoal exec client wget -qO- web", "served"),
        (page, "served"),
        (
            "shoal run --rm --network host busybox:1 wget -qO- 127.0.0.1:8080",
            "served",
        ),
        (
            "shoal exec web touch /src/made; stat -c owner=%u made",
            &*format!("owner={USER_ID}"),
        ),
        (
            "shoal exec web sh -c 'touch /data/kept; chown 33 /data/kept'; shoal compose top web",
            "httpd",
        ),
        ("! shoal compose pause web", "needs a cgroup"),
        ("shoal stats --no-stream", "shop"),
        (
            &format!("{pid} >../pids; kill -9 $(cat {RUN_DIR}/shoald.pid); {page}"),
            "served",
        ),
        (
            &format!("shoal dev up --detach; {pid} | cmp - ../pids; shoal exec web cat /data/index.html"),
            "served",
        ),
        // Without the holder, the daemon finds the namespaces through a shim.
        (
            &format!("kill -9 $(cat {RUN_DIR}/shoald.pid) -$(cat {RUN_DIR}/rootless/holder.lock)"),
            "",
        ),
        (
            &format!("shoal dev up --detach; {pid} | cmp - ../pids; shoal run --rm busybox:1 echo joined"),
            "joined",
        ),
    ] {
        expect(&host, script, expected)?;
    }
    expect_soon(
        &host,
        "curl -sS -H 'Host: shop.localhost' 127.0.0.1:8880",
        "served",
    )?;
    host.power_off()?;
    host.power_on()?;
    expect(
        &host,
        "shoal up --wait; shoal exec web stat -c owner=%u /data/kept",
        "owner=33",
    )?;
    let replace = "cd $XDG_DATA_HOME/shoal-dev/volumes/shop_data; mv _data _old; mkdir _data";
    expect(
        &host,
        &format!("shoal compose stop; ({replace}); ! shoal up --wait"),
        "volume shop_data",
    )?;
    finish(host)
}

#[test]
fn a_cleared_run_directory_leaves_no_process_behind() -> Result<()> {
    let host = laptop()?;
    start(&host)?;
    let clear = format!(
        "shoal ps --format '{{{{.Pid}}}}' >../pids; cat {RUN_DIR}/shoald.pid >>../pids; rm -r {RUN_DIR}"
    );
    let survivors =
        "echo left: $(for pid in $(cat ../pids); do cat /proc/$pid/cmdline 2>/dev/null || true; done).";
    for command in ["shoal up --wait; curl -sS 127.0.0.1:8080", "shoal dev down"] {
        expect(&host, &format!("{clear}; {command}; {survivors}"), "left: .")?;
    }
    host.run("sed", "-i s/200000/300000/ /etc/subuid")?;
    expect(&host, "! shoal up --wait", "subordinate IDs me:200000:65536, but")?;
    host.run("sed", "-i s/300000/200000/ /etc/subuid")?;
    expect(&host, "shoal up --wait; curl -sS 127.0.0.1:8080", "served")?;
    finish(host)
}

#[test]
fn down_spares_the_users_cluster_while_commands_reach_that_of_root() -> Result<()> {
    let host = laptop()?;
    expect(&host, "shoal dev up --detach; shoal dev down", "is down")?;
    host.run(
        "install",
        &format!("-D -o {USER_ID} /dev/null /run/shoal-dev/shoal.sock"),
    )?;
    let purge = "! shoal dev down --purge; test -d $XDG_DATA_HOME/shoal-dev/raft";
    expect(&host, purge, "sudo shoal dev down")?;
    host.run("rm", "-r /run/shoal-dev")?;
    finish(host)
}

#[test]
fn ports_listen_only_where_the_file_says_and_both_uplinks_work() -> Result<()> {
    for hidden in ["pasta", "slirp4netns"] {
        let host = laptop()?;
        let outside = Outside::new(&host)?;
        outside.serve(80)?;
        host.net()?.serve_client_address(9000)?;
        host.net()?.listen("127.0.0.1:9001", drop)?;
        host.run("rm", &format!("/usr/bin/{hidden}"))?;
        start(&host)?;
        assert_eq!(outside.net.get(&format!("{HOST_V4}:8081"))?, "served");
        let listening = host.run("ss", "-Hlntu")?;
        let addresses = listening
            .lines()
            .filter_map(|line| line.split_whitespace().nth(4));
        let mut public = Vec::from_iter(
            addresses
                .filter(|it| !it.starts_with("127."))
                .filter_map(|it| it.rsplit(':').next()),
        );
        public.retain(|port| !["8081", "8880", "8843", "9000"].contains(port));
        assert!(public.is_empty(), "{listening}");
        expect(
            &host,
            &format!("shoal exec client wget -qO- {OUTSIDE_V4}"),
            HOST_V4,
        )?;
        expect(
            &host,
            "shoal exec client wget -qO- host.docker.internal:9000",
            HOST_V4,
        )?;
        expect(&host, "! shoal exec client nc -w 2 198.19.253.2 9001", "")?;
        finish(host)?;
    }
    Ok(())
}

#[test]
fn what_needs_root_is_refused_with_a_remedy() -> Result<()> {
    let host = laptop()?;
    // Only the owner of a sticky directory may set its attributes.
    host.run("mkdir", "-m 1777 /srv/shared")?;
    let up = "! shoal dev up --detach";
    expect(
        &host,
        &format!("{up} --open-host-port 80"),
        "--open-host-port needs root",
    )?;
    expect(&host, &format!("{up} --state-dir /var/lib/mine"), "/var/lib/mine")?;
    for (files, expected) in [
        (&["/etc/subuid"][..], "sudo usermod --add-subuids"),
        (&["/usr/bin/newuidmap"], "install the package uidmap"),
        (
            &["/usr/bin/pasta", "/usr/bin/slirp4netns"],
            "install the package passt",
        ),
    ] {
        files
            .iter()
            .try_for_each(|file| host.run("mv", &format!("{file} {file}.away")).map(drop))?;
        expect(&host, up, expected)?;
        files
            .iter()
            .try_for_each(|file| host.run("mv", &format!("{file}.away {file}")).map(drop))?;
    }
    expect(
        &host,
        "shoal dev up --detach; shoal image import ../busybox.tar busybox:1",
        "",
    )?;
    for (flags, expected) in [
        ("--privileged", "runs without root; add only the capabilities"),
        ("--pid host", "sudo shoal dev up"),
    ] {
        expect(
            &host,
            &format!("! shoal run --rm {flags} busybox:1 true"),
            expected,
        )?;
    }
    let unmarked =
        "sed 's,data:/data,/srv/shared:/data,' compose.yaml >other.yaml; ! shoal up --wait -f other.yaml";
    expect(&host, unmarked, "cannot mark /srv/shared")?;
    expect(
        &host,
        "sed -i s/8081:80/81:80/ compose.yaml; ! shoal up --wait",
        "ip_unprivileged_port_start=81",
    )?;
    finish(host)
}
