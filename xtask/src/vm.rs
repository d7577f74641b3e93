//! `cargo xtask vm`: runs the demo and a smoke test in an emulated machine, on Debian's kernel with only
//! cgroup v2.
//!
//! The kernel and AppArmor packages are unpacked below `target/vm`, never installed. The machine boots from
//! one archive with the six programs, the demo's dependencies, busybox and the scripts of `tests/vm`. Their
//! console output decides the result.

use crate::{
    build::{self, BuildArgs, PROGRAMS},
    command::{root, run as run_command},
    image,
};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// Target duration of the emulation, for it to stay among the pre-merge tests. Exceeding it is reported but
/// does not fail, because emulation speed depends on the host.
const GOAL: Duration = Duration::from_secs(300);
/// Timeout after which the machine is assumed to hang and is killed.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// The directory in the machine that mirrors part of this repository's layout.
const TREE: &str = "opt/shoal";

/// Programs for which the demo needs more than busybox provides.
const DEMO_PROGRAMS: [&str; 4] = ["bash", "pgrep", "ps", "timeout"];
/// Needed because busybox's `ip` cannot create links between namespaces.
const IP: &str = "ip";

/// Kernel modules that the test needs, and directories from which it needs the nftables and conntrack
/// modules. The kernel loads them on demand. Everything else is built into Debian's kernel.
const MODULES: [&str; 17] = [
    "kernel/fs/overlayfs/overlay.ko",
    "kernel/drivers/net/veth.ko",
    "kernel/drivers/net/ipvlan/ipvlan.ko",
    "kernel/drivers/net/vxlan/vxlan.ko",
    "kernel/net/ipv4/udp_tunnel.ko",
    "kernel/net/ipv6/ip6_udp_tunnel.ko",
    "kernel/lib/libcrc32c.ko",
    "kernel/drivers/net/wireguard/wireguard.ko",
    "kernel/lib/crypto/libchacha.ko",
    "kernel/lib/crypto/libchacha20poly1305.ko",
    "kernel/lib/crypto/libcurve25519-generic.ko",
    "kernel/arch/x86/crypto/chacha-x86_64.ko",
    "kernel/arch/x86/crypto/curve25519-x86_64.ko",
    "kernel/arch/x86/crypto/poly1305-x86_64.ko",
    "kernel/net/ipv4/inet_diag.ko",
    "kernel/net/ipv4/tcp_diag.ko",
    "kernel/net/ipv4/udp_diag.ko",
];
const MODULE_DIRS: [&str; 3] = [
    "kernel/net/netfilter",
    "kernel/net/ipv4/netfilter",
    "kernel/net/ipv6/netfilter",
];

const PASSED: &str = "vm: passed";

#[derive(Args)]
pub(crate) struct VmArgs {
    /// Use the unoptimized programs of `cargo xtask build --dev`.
    #[arg(long)]
    pub(crate) dev: bool,
}

pub(crate) fn run(args: &VmArgs) -> Result<()> {
    let dist = build::run(&BuildArgs {
        dev: args.dev,
        ..BuildArgs::default()
    })?;
    let hello = image::demo()?;
    let dir = root().join("target/vm");
    let kernel = kernel(&dir)?;
    let apparmor = unpacked(&dir, "apparmor", "apparmor")?;
    let tree = dir.join("root");
    let busybox = create_root(&tree)?;
    add_demo(&tree, &dist, &hello)?;
    add_apparmor(&tree, &apparmor)?;
    copy_modules(&kernel, &tree, &busybox)?;
    boot(&dir, &kernel, &pack_initramfs(&dir, &tree)?)
}

/// Returns the unpacked kernel package, with `boot/vmlinuz-*` and `lib/modules/*`.
fn kernel(dir: &Path) -> Result<PathBuf> {
    let depends = Command::new("apt-cache")
        .args(["depends", "linux-image-cloud-amd64"])
        .output()
        .context("apt-cache")?;
    let depends = String::from_utf8(depends.stdout)?;
    let package = depends
        .split_whitespace()
        .find(|word| word.starts_with("linux-image-") && *word != "linux-image-cloud-amd64")
        .context("no package of Debian's cloud kernel is known: run `apt-get update`")?;
    // The package name includes the version, so a newer kernel is fetched automatically.
    unpacked(dir, package, package)
}

/// Unpacks a package into the subdirectory `name`, unless it exists, and returns its path.
fn unpacked(dir: &Path, package: &str, name: &str) -> Result<PathBuf> {
    let unpacked = dir.join(name);
    if unpacked.is_dir() {
        return Ok(unpacked);
    }
    fs::create_dir_all(dir)?;
    let mut download = Command::new("apt-get");
    download.args(["download", "-q", package]).current_dir(dir);
    run_command(download)?;
    let archive = find_by_prefix(dir, &format!("{package}_"))?;
    let staged = dir.join(format!("{name}.new"));
    let mut unpack = Command::new("dpkg-deb");
    unpack.arg("-x").arg(&archive).arg(&staged);
    run_command(unpack)?;
    fs::rename(staged, &unpacked)?;
    Ok(unpacked)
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

/// Creates the root file system with its directories, busybox and the scripts. Returns the path of the host's
/// busybox.
fn create_root(tree: &Path) -> Result<PathBuf> {
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    for name in ["bin", "dev", "proc", "sys", "run", "tmp", "etc", "opt", "newroot"] {
        fs::create_dir_all(tree.join(name))?;
    }
    // The kernel runs `/sbin/modprobe` to load a missing module.
    symlink("bin", tree.join("sbin"))?;
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].map(PathBuf::from);
    let busybox = busybox
        .into_iter()
        .find(|path| path.exists())
        .context("busybox")?;
    fs::copy(&busybox, tree.join("bin/busybox"))?;
    let scripts = root().join("tests/vm");
    fs::copy(scripts.join("init"), tree.join("init"))?;
    for script in ["smoke.sh", "mesh.sh"] {
        fs::copy(scripts.join(script), tree.join("opt").join(script))?;
    }
    Ok(busybox)
}

/// Adds Shoal and its demo at the paths that the demo expects, and the programs that the demo runs.
fn add_demo(tree: &Path, dist: &Path, hello: &Path) -> Result<()> {
    let to = tree.join(TREE);
    for name in PROGRAMS {
        let from = dist.join(name);
        copy_libraries(&from, tree)?;
        copy_stripped(&from, &to.join("target/dist/release").join(name))?;
    }
    copy(hello, &to.join("target/dist/hello.tar"))?;
    for file in ["scripts/demo-dev", "compose-examples/hello/compose.yaml"] {
        copy(&root().join(file), &to.join(file))?;
    }
    let programs = tree.join("opt/demo");
    copy(&root().join("tests/vm/curl"), &programs.join("curl"))?;
    for name in DEMO_PROGRAMS.into_iter().chain([IP]) {
        let found = ["/bin", "/usr/bin", "/sbin", "/usr/sbin"].map(|dir| Path::new(dir).join(name));
        let found = found.into_iter().find(|path| path.exists());
        let found = found.with_context(|| format!("the demo needs {name}, which this machine lacks"))?;
        copy_libraries(&found, tree)?;
        copy(&found, &programs.join(name))?;
    }
    Ok(())
}

/// Adds `apparmor_parser`, which the daemon runs to compile profiles.
fn add_apparmor(tree: &Path, apparmor: &Path) -> Result<()> {
    let parser = apparmor.join("sbin/apparmor_parser");
    copy_libraries(&parser, tree)?;
    copy(&parser, &tree.join("bin/apparmor_parser"))
}

/// Packs the initramfs. It is uncompressed, because decompression is slow under emulation.
fn pack_initramfs(dir: &Path, tree: &Path) -> Result<PathBuf> {
    let archive = dir.join("initial.cpio");
    let mut pack = Command::new("sh");
    pack.args(["-c", "find . | cpio -o -H newc --quiet > \"$0\""])
        .arg(&archive)
        .current_dir(tree);
    run_command(pack)?;
    Ok(archive)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("the path has no parent directory")?)?;
    fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

/// Copies a program without its symbols, which only slow down unpacking.
fn copy_stripped(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("the path has no parent directory")?)?;
    let mut strip = Command::new("strip");
    strip.arg("-o").args([to, from]);
    run_command(strip)
}

/// Copies the kernel modules and generates their dependency tables.
fn copy_modules(kernel: &Path, tree: &Path, busybox: &Path) -> Result<()> {
    let from = find_by_prefix(&kernel.join("lib/modules"), "")?;
    let version = from.file_name().context("a version")?.to_owned();
    let mut modules: Vec<PathBuf> = MODULES.iter().map(PathBuf::from).collect();
    for dir in MODULE_DIRS {
        for entry in fs::read_dir(from.join(dir))? {
            let name = entry?.file_name();
            if name.to_string_lossy().starts_with("nf") {
                modules.push(Path::new(dir).join(name));
            }
        }
    }
    let to = tree.join("lib/modules").join(&version);
    for module in modules {
        copy(&from.join(&module), &to.join(&module))?;
    }
    let mut tables = Command::new(busybox);
    tables.args(["depmod", "-b"]).arg(tree).arg(version);
    run_command(tables)
}

/// Copies a program's shared libraries to the same paths in `tree`.
fn copy_libraries(program: &Path, tree: &Path) -> Result<()> {
    let listed = Command::new("ldd").arg(program).output().context("ldd")?;
    let listed = String::from_utf8(listed.stdout)?;
    for path in listed.split_whitespace().filter(|word| word.starts_with('/')) {
        copy(Path::new(path), &tree.join(path.trim_start_matches('/')))?;
    }
    // With a merged `/usr`, programs still name the loader by its old path.
    if !tree.join("lib64").exists() {
        symlink("lib/x86_64-linux-gnu", tree.join("lib64"))?;
    }
    Ok(())
}

fn boot(dir: &Path, kernel: &Path, initial: &Path) -> Result<()> {
    let log = dir.join("console.log");
    let start = Instant::now();
    let result = run_command(qemu_command(kernel, initial, File::create(&log)?)?);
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
fn qemu_command(kernel: &Path, initial: &Path, console: File) -> Result<Command> {
    let mut machine = Command::new("timeout");
    machine
        .arg(TIMEOUT.as_secs().to_string())
        .arg("qemu-system-x86_64");
    machine.args(["-M", "q35", "-accel", "tcg", "-smp", "2", "-m", "2500"]);
    // Disable the fast string instructions, with which the kernel would copy byte by byte at one emulator
    // step each. Five-level paging would add a step for each page.
    machine.args(["-cpu", "max,-erms,-fsrm,-la57"]);
    machine.args(["-nographic", "-no-reboot", "-nic", "none"]);
    // Disable address randomization, because the emulator translates code once per load address.
    machine.args([
        "-append",
        "console=ttyS0 quiet panic=-1 rdinit=/init norandmaps mitigations=off",
    ]);
    machine
        .arg("-kernel")
        .arg(find_by_prefix(&kernel.join("boot"), "vmlinuz-")?);
    machine.arg("-initrd").arg(initial);
    machine.stdin(Stdio::null()).stdout(console);
    Ok(machine)
}
