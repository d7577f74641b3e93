//! An ordinary user's cluster on an emulated Debian machine with systemd and cgroup v2.

use super::programs;
use crate::applications::laptop;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, Machine, System, USER_VAR, busybox_archive, dist, until};
use std::{fs, path::Path, process::Command, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(400);

/// The host tests that run inside the machine. The others with volumes need tools that it lacks.
const INNER_TESTS: &str = "projects::compose:: backups::missing:: cluster::volumes:: services::volumes_ \
    --skip the_manuals_job --skip a_database_returns";

const USER: &str = "useradd -m me; install -d -o me ~me/.ssh; install -o me .ssh/authorized_keys ~me/.ssh";

/// Starts a machine whose `/usr/local/bin` has the programs.
fn start(lan: &Lan) -> Result<Machine> {
    let machine = Machine::start_with(lan, "laptop", 11, System::Debian13)?;
    machine.wait_booted()?;
    copy(&machine, &programs(), &["."], "/usr/local/bin")?;
    Ok(machine)
}

/// Copies files from a directory of the test to one of the machine.
fn copy(machine: &Machine, from: &Path, names: &[&str], to: &str) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut tar = Command::new("tar");
    let status = tar
        .arg("-cf")
        .arg(archive.path())
        .arg("-C")
        .arg(from)
        .args(names)
        .status()?;
    ensure!(status.success(), "tar: {status}");
    machine
        .feed(&format!("mkdir -p {to}; tar -x -C {to}"), archive.path())
        .map(drop)
}

fn expect(machine: &Machine, script: &str, expected: &str) -> Result<()> {
    let output = machine.run_as("me", &format!("exec 2>&1; {script}"))?;
    ensure!(
        output.contains(expected),
        "{script}: expected {expected:?}, found {output}"
    );
    Ok(())
}

#[test]
fn limits_apply_and_the_user_unit_brings_containers_back() -> Result<()> {
    let lan = Lan::new()?;
    let machine = start(&lan)?;
    let dir = tempfile::tempdir()?;
    machine.run(USER)?;
    fs::write(dir.path().join("busybox.tar"), busybox_archive("amd64")?)?;
    machine.feed("cat >/srv/busybox.tar", &dir.path().join("busybox.tar"))?;
    let server =
        "trap \"touch /data/stopped; exit\" TERM; echo up >/data/index.html; httpd -f -h /data & wait";
    let create = format!(
        "shoal service create -q --name web --limit-memory 32M --limit-cpu 0.5 --limit-pids 40 -p 8080:80 \
         --mount src=data,dst=/data busybox:1 sh -c '{server}'"
    );
    let limits = "shoal exec web.1 sh -c 'cd /sys/fs/cgroup; cat memory.max cpu.max pids.max' | xargs";
    let pid = "shoal ps --format '{{.Pid}}'";
    for (script, expected) in [
        (
            "shoal dev up --detach; shoal image load -i /srv/busybox.tar",
            "The cluster is up",
        ),
        (&create, ""),
        (limits, "33554432 50000 100000 40"),
        (
            "shoal run --rm --memory 16M busybox:1 tail /dev/zero || echo code $?",
            "code 137",
        ),
        (
            "shoal pause web.1; shoal unpause web.1; shoal status",
            "No problems",
        ),
        (
            "shoal exec web.1 nc -w 5 198.51.100.11 22; shoal run --rm --network host busybox:1 true",
            "SSH",
        ),
        (
            &format!("{pid} >pid; shoal dev install; {pid} | cmp - pid; {limits}"),
            "33554432",
        ),
        (
            "systemctl --user restart shoal-dev; shoal run --rm --memory 16M busybox:1 cat /sys/fs/cgroup/memory.max",
            "16777216",
        ),
        (&format!("{pid} | cmp - pid; curl -sS localhost:8080"), "up"),
    ] {
        expect(&machine, script, expected)?;
    }
    machine.reboot()?;
    until("the container", TIMEOUT, || {
        expect(&machine, "sleep 2; shoal exec web.1 ls /data", "index.html")
    })?;
    expect(&machine, "shoal exec web.1 ls /data", "stopped")?;
    expect(
        &machine,
        "shoal dev down; shoal dev up --detach; systemctl --user is-active shoal-dev",
        "\nactive",
    )?;
    expect(
        &machine,
        "shoal dev uninstall; shoal dev down --purge; echo left: $(ls .local/share).",
        "left: .",
    )?;
    until("all processes to end", TIMEOUT, || {
        expect(
            &machine,
            "! pgrep -a 'shoal|pas|httpd' && ! systemctl --user list-units --type scope | grep Shoal",
            "",
        )
    })?;
    check_private_user_namespace(&machine)
}

/// Checks a container with a user namespace in root's cluster, on cgroup v2.
fn check_private_user_namespace(machine: &Machine) -> Result<()> {
    let script = "shoal dev up --detach; shoal image load -q -i /srv/busybox.tar >/dev/null
        shoal run -d --name box --userns private --memory 32M -v data:/data busybox:1 sleep 999 >/dev/null
        shoal exec box sh -c 'touch /data/file; cat /proc/self/uid_map /sys/fs/cgroup/memory.max'
        stat -c %u /var/lib/shoal-dev/volumes/data/_data/file; cat /sys/fs/cgroup/shoal-*/pids.max";
    let output = machine.run(script)?;
    let words = Vec::from_iter(output.split_whitespace());
    ensure!(
        words.starts_with(&["0", "1879048192", "65536", "33554432", "0"]) && !words.contains(&"max"),
        "{output}"
    );
    Ok(())
}

#[test]
fn the_examples_keep_their_data_across_a_reboot() -> Result<()> {
    let lan = Lan::new()?;
    let machine = start(&lan)?;
    machine.run(USER)?;
    copy(
        &machine,
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../compose-examples"),
        &["alembic", "wordpress"],
        "/srv",
    )?;
    let archives = laptop::IMAGES.map(|image| format!("{image}.tar"));
    copy(
        &machine,
        &dist(),
        &archives.each_ref().map(String::as_str),
        "/srv",
    )?;
    let shell = |script: &str| machine.run_as("me", script);
    shell(
        "cp -r /srv/alembic /srv/wordpress .; shoal dev install; for image in /srv/*.tar; do shoal image load -i $image; done",
    )?;
    laptop::deploy_and_write(&shell)?;
    laptop::read(&shell)?;
    machine.reboot()?;
    until("the cluster", TIMEOUT, || shell("sleep 2; shoal node ls"))?;
    shell("for example in alembic wordpress; do (cd $example; shoal compose up --wait); done")?;
    laptop::read(&shell)
}

#[test]
fn the_tests_of_compose_and_of_volumes_pass() -> Result<()> {
    let lan = Lan::new()?;
    let machine = start(&lan)?;
    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    copy(
        &machine,
        &tree,
        &["xtask/scripts", "tests/Cargo.toml"],
        &tree.display().to_string(),
    )?;
    machine.feed("install /dev/stdin /srv/tests", &regular_tests()?)?;
    let output = machine.run(&format!(
        "mkdir /opt/dist; cp -a /usr/local/bin /opt/dist/dev; modprobe -a overlay tun veth nf_tables nft_nat nft_masq nft_ct loop
        SHOAL_DIST=/opt/dist {USER_VAR}=delegated /srv/tests --test-threads 1 {INNER_TESTS}"
    ))?;
    println!("{output}");
    ensure!(output.contains("test projects::compose::"), "{output}");
    Ok(())
}

/// Returns the program of the regular host tests.
fn regular_tests() -> Result<std::path::PathBuf> {
    let mut cargo = Command::new(env!("CARGO"));
    // With the features of all other test builds, nothing is compiled again.
    let output = cargo
        .args([
            "test",
            "--workspace",
            "--features",
            "shoal-node/crash-points,shoal-sim/planted-bugs",
        ])
        .args("--test regular --no-run --message-format json".split(' '))
        .output()?;
    let messages = shoal_tests::json_lines(str::from_utf8(&output.stdout)?)?;
    let program = messages
        .iter()
        .rev()
        .find_map(|message| message["executable"].as_str());
    Ok(program
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?
        .into())
}
