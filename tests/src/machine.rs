//! An emulated Debian server on a test's switch, with its own kernel, systemd, cgroup v2 and disks.
//!
//! Unlike a `Host`, it loses its page cache in a power cut. It needs no KVM, and is slow enough to need optimised programs.

use crate::{Lan, Netns, dist, until};
use anyhow::{Context, Result, ensure};
use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Covers the slowest shutdown in the tests and the next boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Size of `/dev/vdb`, which starts empty, and of `/dev/vdc`, which carries the input of `feed`.
const DATA_DISK_BYTES: u64 = 4 << 30;
/// Enough for a kernel's report of a crash.
const CONSOLE_LINES: usize = 120;

/// The operating system of a machine.
#[derive(Clone, Copy, Debug)]
pub enum System {
    Debian12,
    Debian13,
}

impl System {
    fn codename(self) -> &'static str {
        match self {
            Self::Debian12 => "bookworm",
            Self::Debian13 => "trixie",
        }
    }

    /// Returns the directory of its disk, kernel and SSH key.
    fn image(self) -> PathBuf {
        dist().join("../machine").join(self.codename())
    }
}

#[derive(Debug)]
pub struct Machine {
    pub name: String,
    pub address: String,
    number: u8,
    system: System,
    switch: Netns,
    dir: tempfile::TempDir,
    emulator: Option<Child>,
}

impl Machine {
    /// Creates a machine with Debian 12 and turns it on. `number`, from 11 to 19, is the last byte of its address.
    pub fn start(lan: &Lan, name: &str, number: u8) -> Result<Self> {
        Self::start_with(lan, name, number, System::Debian12)
    }

    pub fn start_with(lan: &Lan, name: &str, number: u8, system: System) -> Result<Self> {
        output(
            Command::new(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/../xtask/scripts/machine-image"
            ))
            .arg(system.image())
            .arg(system.codename()),
        )?;
        let dir = tempfile::Builder::new()
            .prefix("shoal-machine-")
            .tempdir_in("/var/tmp")?;
        output(Command::new("cp").args([system.image().join("disk"), dir.path().join("root")]))?;
        for disk in ["data", "input"] {
            File::create(dir.path().join(disk))?.set_len(DATA_DISK_BYTES)?;
        }
        lan.net.run("ip", &format!("tuntap add tap{number} mode tap"))?;
        lan.net
            .run("ip", &format!("link set tap{number} master lan up"))?;
        let mut machine = Self {
            name: name.to_owned(),
            address: format!("198.51.100.{number}"),
            number,
            system,
            switch: lan.net.try_clone()?,
            dir,
            emulator: None,
        };
        machine.power_on()?;
        Ok(machine)
    }

    /// Returns the private key with which root logs in to every machine with this one's system.
    pub fn ssh_key(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.system.image().join("key"))?)
    }

    pub fn power_on(&mut self) -> Result<()> {
        let name = &self.name;
        let number = self.number;
        let hardware = format!(
            "-nodefaults -display none -accel tcg -cpu Westmere -m 1536 -serial file:console -device virtio-rng-pci \
             -drive if=virtio,format=raw,file=root -drive if=virtio,format=raw,file=data -drive if=virtio,format=raw,file=input \
             -netdev tap,id=lan,ifname=tap{number},script=no,downscript=no \
             -device virtio-net-pci,netdev=lan,romfile=,mac=02:00:00:00:00:{number}"
        );
        let mut command = Command::new("qemu-system-x86_64");
        command
            .current_dir(self.dir.path())
            .args(hardware.split_whitespace());
        command
            .arg("-kernel")
            .arg(self.system.image().join("kernel"))
            .arg("-initrd")
            .arg(self.system.image().join("initrd"));
        command.arg("-append").arg(format!(
            "systemd.hostname={name} root=/dev/vda rw quiet console=ttyS0 mitigations=off"
        ));
        self.emulator = Some(self.switch.inside(|| command.stdin(Stdio::null()).spawn())??);
        Ok(())
    }

    /// Cuts the power. Only writes that have reached a disk survive.
    pub fn power_off(&mut self) -> Result<()> {
        // This fails if there is no shared connection.
        drop(self.ssh().args(["-O", "exit"]).output());
        let mut emulator = self.emulator.take().context("the machine is off")?;
        emulator.kill()?;
        Ok(emulator.wait().map(drop)?)
    }

    /// Plugs the cable in or pulls it.
    pub fn set_linked(&self, is_linked: bool) -> Result<()> {
        let change = if is_linked { "master lan" } else { "nomaster" };
        self.switch
            .run("ip", &format!("link set tap{} {change}", self.number))
            .map(drop)
    }

    /// Suspends or resumes the machine, as a hypervisor can.
    pub fn set_suspended(&self, is_suspended: bool) -> Result<()> {
        let id = self.emulator.as_ref().context("the machine is off")?.id();
        output(Command::new("kill").args([if is_suspended { "-STOP" } else { "-CONT" }, &id.to_string()]))
            .map(drop)
    }

    /// Waits until the machine accepts commands, and returns the id of its boot.
    pub fn wait_booted(&self) -> Result<String> {
        until("the machine to boot", BOOT_TIMEOUT, || {
            self.run("cat /proc/sys/kernel/random/boot_id")
        })
    }

    /// Reboots through systemd, and waits for the next boot.
    pub fn reboot(&self) -> Result<()> {
        let before = self.wait_booted()?;
        // The connection may end before the command does.
        drop(self.run("systemctl reboot"));
        until("the next boot", BOOT_TIMEOUT, || {
            ensure!(self.wait_booted()? != before);
            Ok(())
        })
    }

    /// Returns the last lines of the serial console, where a kernel that has crashed leaves its reason.
    pub fn console(&self) -> String {
        let bytes = std::fs::read(self.dir.path().join("console")).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines = Vec::from_iter(text.lines());
        lines[lines.len().saturating_sub(CONSOLE_LINES)..].join("\n")
    }

    /// Runs a shell script as root, which must succeed, and returns its trimmed output.
    pub fn run(&self, script: &str) -> Result<String> {
        self.run_as("root", script)
    }

    /// Runs a shell script in a login session of a user who has root's SSH key, and returns its trimmed output.
    pub fn run_as(&self, user: &str, script: &str) -> Result<String> {
        let mut command = self.ssh_as(user);
        command.arg(format!("set -e; {script}")).stdin(Stdio::null());
        self.switch
            .inside(|| output(&mut command))?
            .with_context(|| format!("{user}@{}: {script}", self.name))
    }

    /// Runs a script with a file of the test as its input. The file travels on a disk, because emulated ciphers take minutes.
    pub fn feed(&self, script: &str, input: &Path) -> Result<String> {
        let mut file = File::open(input).with_context(|| input.display().to_string())?;
        let bytes = std::io::copy(
            &mut file,
            &mut File::options().write(true).open(self.dir.path().join("input"))?,
        )?;
        self.run(&format!(
            "dd if=/dev/vdc bs=4M iflag=count_bytes count={bytes} status=none | {{ {script}; }}"
        ))
    }

    fn ssh(&self) -> Command {
        self.ssh_as("root")
    }

    fn ssh_as(&self, user: &str) -> Command {
        let options = "BatchMode=yes StrictHostKeyChecking=no UserKnownHostsFile=/dev/null LogLevel=error ConnectTimeout=30 \
                       ServerAliveInterval=10 ControlMaster=auto ControlPersist=600 KexAlgorithms=curve25519-sha256";
        let mut command = Command::new("ssh");
        command.args(options.split_whitespace().flat_map(|option| ["-o", option]));
        command
            .arg("-i")
            .arg(self.system.image().join("key"))
            .arg("-S")
            .arg(self.dir.path().join(format!("ssh-{user}")));
        command.args(["-F", "none", "-l", user, &self.address]);
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The machine may be off already.
        drop(self.power_off());
    }
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{}\n{stdout}{stderr}", output.status);
    Ok(stdout.trim().to_owned())
}
