//! The package under systemd: install, restart, upgrade, stop, power cycle and removal.
//!
//! `boot.sh` starts the machine with the test's directory at `/mnt`.

use super::{SCRIPT, run};
use anyhow::{Context, Result, ensure};
use shoal_tests::{WAIT_TIMEOUT, busybox_root, dist, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow/release/package/boot.sh");

const SERVICE: &str = "shoal service create --name web --publish 8080:80 --mount type=bind,src=/mnt,dst=/mnt \
    busybox:1 sh /mnt/program";

/// Serves a page until SIGTERM, which it records in a file.
const PROGRAM: &str = "trap 'echo $(hostname) >>/mnt/ended; exit' TERM; mkdir /www; echo served >/www/index.html; \
    httpd -p 80 -h /www; while :; do sleep 1000 & wait; done";

#[test]
fn containers_survive_the_service_and_stop_with_the_machine() -> Result<()> {
    let dir = tempfile::Builder::new()
        .prefix("shoal-machine-")
        .tempdir_in("/var/tmp")?;
    run(Command::new(SCRIPT)
        .arg("--trial")
        .arg(dist().join("dev"))
        .arg(dir.path()))?;
    fs::write(dir.path().join("image.tar"), busybox_root()?)?;
    fs::write(dir.path().join("program"), PROGRAM)?;
    let install = format!("dpkg --install /mnt/{}", super::deb_name());

    let machine = Machine::boot(dir.path())?;
    machine.run(&install)?;
    machine.expect_state("active")?;
    machine.run("shoal cluster init")?;
    machine.run("shoal image import /mnt/image.tar busybox:1")?;
    machine.run(SERVICE)?;
    let pid = machine.container_pid()?;

    machine.run("systemctl restart shoald")?;
    machine.expect_running(&pid).context("after a restart")?;
    machine.run(&install)?;
    machine.expect_running(&pid).context("after an upgrade")?;
    machine.run("systemctl stop shoald")?;
    machine.expect_state("inactive")?;
    machine
        .run("curl -sf localhost:8080")
        .context("without the daemon")?;
    machine.run("systemctl start shoald")?;
    machine.expect_running(&pid).context("after a stop")?;
    ensure!(
        !dir.path().join("ended").exists(),
        "the container received SIGTERM"
    );

    machine.power_off()?;
    let ended =
        fs::read_to_string(dir.path().join("ended")).context("the container did not receive SIGTERM")?;
    ensure!(ended.lines().count() == 1, "{ended}");
    let machine = Machine::boot(dir.path())?;
    machine.expect_state("active")?;
    machine.container_pid().context("after a boot")?;

    machine.run("dpkg --remove shoal")?;
    let left = machine.run("ps -eo args=")?;
    ensure!(!left.contains("shoal") && !left.contains("httpd"), "{left}");
    machine.run("dpkg --purge shoal")?;
    let left = machine.run("ls /var/lib")?;
    ensure!(!left.contains("shoal"), "{left}");
    check_tarball_install(&machine, dir.path())?;
    machine.power_off()
}

/// Runs the two command blocks of the tarball's `INSTALL` file.
fn check_tarball_install(machine: &Machine, dir: &Path) -> Result<()> {
    let name = format!(
        "shoal-{}-linux-{}",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH
    );
    machine.run(&format!("tar -C /mnt -xf /mnt/{name}.tar.gz"))?;
    let text = fs::read_to_string(dir.join(&name).join("INSTALL"))?;
    let blocks: Vec<_> = text
        .split("\n\n")
        .filter(|block| block.starts_with("    "))
        .collect();
    ensure!(blocks.len() == 2, "{blocks:?}");
    let run_block = |block: &str| {
        fs::write(dir.join("typed"), format!("cd /mnt/{name}\n{block}"))?;
        machine.run("sh -e /mnt/typed")
    };
    run_block(blocks[0])?;
    machine.expect_state("active")?;
    machine.run("shoal cluster init")?;
    machine.run("shoal image import /mnt/image.tar busybox:1")?;
    machine.run(SERVICE)?;
    machine.container_pid()?;
    run_block(blocks[1])?;
    for command in ["ps -eo args=", "ls /var/lib /usr/bin /usr/libexec"] {
        let left = machine.run(command)?;
        ensure!(!left.contains("shoal"), "{command}: {left}");
    }
    Ok(())
}

struct Machine {
    boot: Child,
    /// Pid of the machine's init process, as seen from outside.
    init_pid: String,
}

impl Machine {
    /// Boots with the files of the previous boot, if there was one.
    fn boot(dir: &Path) -> Result<Self> {
        let name = format!("shoal-machine-{}", std::process::id());
        let mut boot = Command::new(BOOT)
            .arg(name)
            .arg(dir)
            .stdout(Stdio::piped())
            .spawn()
            .context(BOOT)?;
        let mut init_pid = String::new();
        let output = boot.stdout.take().context("no output")?;
        BufReader::new(output).read_line(&mut init_pid)?;
        let log = || fs::read_to_string(dir.join("boot.log")).unwrap_or_default();
        ensure!(!init_pid.is_empty(), "the machine did not start: {}", log());
        let machine = Self {
            boot,
            init_pid: init_pid.trim().to_owned(),
        };
        until("the machine to run", WAIT_TIMEOUT, || {
            let state = machine.run("systemctl is-system-running")?;
            ensure!(state.trim() == "running", "{state}");
            Ok(())
        })
        .with_context(log)?;
        Ok(machine)
    }

    /// Runs a command on the machine and returns its standard output.
    fn run(&self, command: &str) -> Result<String> {
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--all", "--target", &self.init_pid, "--"]);
        run(nsenter.args(command.split_whitespace()).stdin(Stdio::null()))
    }

    fn expect_state(&self, expected: &str) -> Result<()> {
        let output = self.run("systemctl show --property=ActiveState shoald")?;
        ensure!(output.trim() == format!("ActiveState={expected}"), "{output}");
        Ok(())
    }

    /// Waits until the service's page is served, and returns the pid of its container.
    fn container_pid(&self) -> Result<String> {
        until("the page", WAIT_TIMEOUT, || {
            let page = self.run("curl -sf localhost:8080")?;
            ensure!(page == "served\n", "{page}");
            self.run("shoal ps --format {{.Pid}}")
        })
    }

    fn expect_running(&self, expected: &str) -> Result<()> {
        self.expect_state("active")?;
        let pid = self.container_pid()?;
        ensure!(
            pid == expected,
            "expected the container's pid {expected}, found {pid}"
        );
        Ok(())
    }

    fn power_off(mut self) -> Result<()> {
        self.run("systemctl poweroff")?;
        until("the machine to be off", WAIT_TIMEOUT, || {
            let status = self.boot.try_wait()?.context("still running")?;
            ensure!(status.success(), "{status}");
            Ok(())
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Only a failed test leaves the machine running.
        if let Ok(None) = self.boot.try_wait() {
            drop(Command::new("kill").args(["-KILL", &self.init_pid]).status());
            drop(self.boot.wait());
        }
    }
}
