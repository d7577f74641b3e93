//! `cargo xtask vm`: runs the demo and a smoke test in an emulated machine, on Debian's kernel with only
//! cgroup v2.
//!
//! The machine boots from one archive with the eight programs, parts of Debian and the scripts of `tests/vm`. Their
//! console output decides the result. A machine of another architecture runs the programs that go into the packages.
//! `SHOAL_VM_ONLY=shares` runs only the checks of NFS and CIFS volumes.

mod initramfs;

use crate::{
    arch::Arch,
    build::{self, BuildArgs},
    command::{root, run as run_command},
    image,
    sysroot::Sysroot,
};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// Target duration of the emulation, for it to stay among the pre-merge tests. Exceeding it is reported but
/// does not fail, because emulation speed depends on the host.
const GOAL: Duration = Duration::from_secs(300);
/// Timeout after which the machine is assumed to hang and is killed.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// The machine's packages besides the kernel.
const PACKAGES: [&str; 12] = [
    "apparmor",
    "bash",
    "busybox-static",
    "coreutils",
    "iproute2",
    "libgcc-s1",
    "libseccomp2",
    "mount",
    "nfs-kernel-server",
    "procps",
    "rpcbind",
    "samba",
];

const PASSED: &str = "vm: passed";

#[derive(Args)]
pub(crate) struct VmArgs {
    /// Use the unoptimized programs of `cargo xtask build --dev`.
    #[arg(long)]
    pub(crate) dev: bool,
    /// Architecture of the machine.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) arch: Arch,
}

pub(crate) fn run(args: &VmArgs) -> Result<()> {
    let arch = args.arch;
    let dist = build::run(&BuildArgs {
        dev: args.dev,
        portable: arch != Arch::HOST,
        arch,
        quick: false,
    })?;
    let hello = image::demo(arch)?;
    let kernel_package = format!("linux-image-cloud-{}", arch.name());
    let debian = Sysroot::fetch("vm", arch, &[&PACKAGES[..], &[&kernel_package]].concat())?;
    let dir = root().join("target/vm").join(arch.name());
    let initramfs = initramfs::create(&dir, &debian, &dist, &hello)?;
    let kernel = find_by_prefix(&debian.find("boot")?, "vmlinuz-")?;
    boot(&dir, qemu_command(arch, &kernel, &initramfs))
}

/// Returns the first entry in `dir` whose name starts with `prefix`.
fn find_by_prefix(dir: &Path, prefix: &str) -> Result<PathBuf> {
    let begins = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(prefix);
    fs::read_dir(dir)?
        .filter_map(Result::ok)
        .find(begins)
        .map(|entry| entry.path())
        .with_context(|| format!("there is no {prefix}* in {}", dir.display()))
}

fn boot(dir: &Path, mut qemu: Command) -> Result<()> {
    let log = dir.join("console.log");
    qemu.stdin(Stdio::null()).stdout(File::create(&log)?);
    let start = Instant::now();
    let result = run_command(qemu);
    let took = start.elapsed();
    let console_output = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    let lines: Vec<&str> = console_output
        .lines()
        .map(|line| line.trim_end_matches('\r'))
        .collect();
    for line in lines.iter().filter(|line| line.contains(": ")) {
        println!("{line}");
    }
    let all = format!("see {} for the full console output", log.display());
    let last = lines.last().context("the machine produced no output")?;
    ensure!(
        took < TIMEOUT,
        "the machine was killed after {} s; its last line was {last:?}; {all}",
        TIMEOUT.as_secs()
    );
    result?;
    ensure!(lines.contains(&PASSED), "the smoke test did not pass: {all}");
    println!(
        "vm: {:.0} s from power-on to power-off, {} the goal of {} s",
        took.as_secs_f64(),
        if took < GOAL { "within" } else { "MORE than" },
        GOAL.as_secs()
    );
    Ok(())
}

/// Returns the QEMU command. It uses emulation, so the host needs no virtualization support.
fn qemu_command(arch: Arch, kernel: &Path, initramfs: &Path) -> Command {
    let only_shares = std::env::var("SHOAL_VM_ONLY").is_ok_and(|part| part == "shares");
    let (board, cpu, console) = match arch {
        // Disable the fast string instructions, with which the kernel would copy byte by byte at one emulator
        // step each. Five-level paging would add a step for each page.
        Arch::Amd64 => ("q35", "max,-erms,-fsrm,-la57", "ttyS0"),
        // The CPU of a Raspberry Pi 4. It has only ARMv8.0, so a program that needs later instructions fails.
        Arch::Arm64 => ("virt", "cortex-a72", "ttyAMA0"),
    };
    let mut machine = Command::new("timeout");
    machine
        .arg(TIMEOUT.as_secs().to_string())
        .arg(format!("qemu-system-{}", arch.machine()));
    machine.args([
        "-M", board, "-cpu", cpu, "-accel", "tcg", "-smp", "2", "-m", "2500",
    ]);
    machine.args(["-nographic", "-no-reboot", "-nic", "none"]);
    // Disable address randomization, because the emulator translates code once per load address. The kernel
    // passes unknown parameters to the scripts as variables.
    machine.arg("-append").arg(format!(
        "console={console} quiet panic=-1 rdinit=/init norandmaps mitigations=off only_shares={only_shares}"
    ));
    machine.arg("-kernel").arg(kernel);
    machine.arg("-initrd").arg(initramfs);
    machine
}
