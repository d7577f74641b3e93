//! The package under systemd: the service is installed, restarted, upgraded, stopped and removed, and the machine is switched
//! off and on again.
//!
//! `boot.sh` starts the machine, with the test's folder at `/mnt`.

use super::{SCRIPT, run};
use anyhow::{Context, Result, ensure};
use shoal_tests::{PATIENCE, busybox_root, dist, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/package/boot.sh");

const SERVICE: &str = "shoal service create --name web --publish 8080:80 --mount type=bind,src=/mnt,dst=/mnt \
    busybox:1 sh /mnt/program";

/// Serves a page until SIGTERM, which it records in a file.
const PROGRAM: &str = "trap 'echo $(hostname) >>/mnt/ended; exit' TERM; mkdir /www; echo served >/www/index.html; \
    httpd -p 80 -h /www; while :; do sleep 1000 & wait; done";

#[test]
fn containers_survive_the_service_and_stop_with_the_machine() -> Result<()> {
    let folder = tempfile::Builder::new()
        .prefix("shoal-machine-")
        .tempdir_in("/var/tmp")?;
    run(Command::new(SCRIPT)
        .arg("--trial")
        .arg(dist().join("dev"))
        .arg(folder.path()))?;
    fs::write(folder.path().join("image.tar"), busybox_root()?)?;
    fs::write(folder.path().join("program"), PROGRAM)?;
    let install = format!(
        "dpkg --install /mnt/shoal_{}_amd64.deb",
        env!("CARGO_PKG_VERSION")
    );

    let machine = Machine::boot(folder.path())?;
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
        !folder.path().join("ended").exists(),
        "the container was asked to end"
    );

    machine.power_off()?;
    let ended =
        fs::read_to_string(folder.path().join("ended")).context("the container was not asked to end")?;
    ensure!(ended.lines().count() == 1, "{ended}");
    let machine = Machine::boot(folder.path())?;
    machine.expect_state("active")?;
    machine.container_pid().context("after a boot")?;

    machine.run("dpkg --remove shoal")?;
    let left = machine.run("ps -eo args=")?;
    ensure!(!left.contains("shoal") && !left.contains("httpd"), "{left}");
    machine.run("dpkg --purge shoal")?;
    let left = machine.run("ls /var/lib")?;
    ensure!(!left.contains("shoal"), "{left}");
    the_tarball_works_as_its_file_says(&machine, folder.path())?;
    machine.power_off()
}

/// Types the two blocks of commands in its file `INSTALL`.
fn the_tarball_works_as_its_file_says(machine: &Machine, folder: &Path) -> Result<()> {
    let name = format!("shoal-{}-linux-x86_64", env!("CARGO_PKG_VERSION"));
    machine.run(&format!("tar -C /mnt -xf /mnt/{name}.tar.gz"))?;
    let text = fs::read_to_string(folder.join(&name).join("INSTALL"))?;
    let blocks: Vec<_> = text
        .split("\n\n")
        .filter(|block| block.starts_with("    "))
        .collect();
    ensure!(blocks.len() == 2, "{blocks:?}");
    let type_in = |block: &str| {
        fs::write(folder.join("typed"), format!("cd /mnt/{name}\n{block}"))?;
        machine.run("sh -e /mnt/typed")
    };
    type_in(blocks[0])?;
    machine.expect_state("active")?;
    machine.run("shoal cluster init")?;
    machine.run("shoal image import /mnt/image.tar busybox:1")?;
    machine.run(SERVICE)?;
    machine.container_pid()?;
    type_in(blocks[1])?;
    for look in ["ps -eo args=", "ls /var/lib /usr/bin /usr/libexec"] {
        let left = machine.run(look)?;
        ensure!(!left.contains("shoal"), "{look}: {left}");
    }
    Ok(())
}

struct Machine {
    boot: Child,
    /// The host's pid of its process 1.
    init_pid: String,
}

impl Machine {
    /// Boots with the files of the previous boot, if there was one.
    fn boot(folder: &Path) -> Result<Self> {
        let name = format!("shoal-machine-{}", std::process::id());
        let mut boot = Command::new(BOOT)
            .arg(name)
            .arg(folder)
            .stdout(Stdio::piped())
            .spawn()
            .context(BOOT)?;
        let mut init_pid = String::new();
        let output = boot.stdout.take().context("no output")?;
        BufReader::new(output).read_line(&mut init_pid)?;
        let log = || fs::read_to_string(folder.join("boot.log")).unwrap_or_default();
        ensure!(!init_pid.is_empty(), "the machine did not start: {}", log());
        let machine = Self {
            boot,
            init_pid: init_pid.trim().to_owned(),
        };
        until("the machine to run", PATIENCE, || {
            let state = machine.run("systemctl is-system-running")?;
            ensure!(state.trim() == "running", "{state}");
            Ok(())
        })
        .with_context(log)?;
        Ok(machine)
    }

    /// Runs a command on the machine and returns its standard output.
    fn run(&self, command: &str) -> Result<String> {
        let mut entering = Command::new("nsenter");
        entering.args(["--all", "--target", &self.init_pid, "--"]);
        run(entering.args(command.split_whitespace()).stdin(Stdio::null()))
    }

    fn expect_state(&self, expected: &str) -> Result<()> {
        let said = self.run("systemctl show --property=ActiveState shoald")?;
        ensure!(said.trim() == format!("ActiveState={expected}"), "{said}");
        Ok(())
    }

    /// Waits until the service's page is served, and returns the pid of its container.
    fn container_pid(&self) -> Result<String> {
        until("the page", PATIENCE, || {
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
        until("the machine to be off", PATIENCE, || {
            let status = self.boot.try_wait()?.context("it runs")?;
            ensure!(status.success(), "{status}");
            Ok(())
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Only a test that failed leaves it running.
        if let Ok(None) = self.boot.try_wait() {
            drop(Command::new("kill").args(["-KILL", &self.init_pid]).status());
            drop(self.boot.wait());
        }
    }
}
