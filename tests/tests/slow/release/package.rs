//! The packages from `make package`, built from the test binaries: their contents and their behaviour under
//! dpkg.
//!
//! dpkg installs into a separate root without chroot, so the machine's packages and services are untouched.
//! `service.rs` tests the installed service under systemd.

mod service;

use anyhow::{Context, Result, ensure};
use shoal_tests::{dist, oci_arch};
use std::{
    env::consts::ARCH,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/scripts/package");

const FILES: [&str; 17] = [
    "usr/bin/shoal",
    "usr/bin/shoald",
    "usr/lib/systemd/system/shoald.service",
    "usr/libexec/shoal/shoal-data",
    "usr/libexec/shoal/shoal-docker",
    "usr/libexec/shoal/shoal-http",
    "usr/libexec/shoal/shoal-net",
    "usr/libexec/shoal/shoal-shim",
    "usr/libexec/shoal/shoal-spawn",
    "usr/share/bash-completion/completions/shoal",
    "usr/share/doc/shoal/LICENSE",
    "usr/share/doc/shoal/NOTICES.txt",
    "usr/share/doc/shoal/RUST-NOTICES.html",
    "usr/share/doc/shoal/copyright",
    "usr/share/fish/vendor_completions.d/shoal.fish",
    "usr/share/zsh/site-functions/_shoal",
    "usr/share/zsh/vendor-completions/_shoal",
];

/// A sample of the man pages, of which there is one per command.
const MAN_PAGES: [&str; 3] = [
    "usr/share/man/man1/shoal.1.gz",
    "usr/share/man/man1/shoal-stack-deploy.1.gz",
    "usr/share/man/man8/shoald.8.gz",
];

/// The symlink that enables the service at boot.
const ENABLED: &str = "etc/systemd/system/multi-user.target.wants/shoald.service";

#[test]
fn binaries_needing_newer_glibc_are_rejected() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let output = Command::new(SCRIPT)
        .arg(dist().join("dev"))
        .arg(dir.path())
        .output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && error.contains("expected glibc 2.28 or older and no other library"),
        "{error}"
    );
    Ok(())
}

#[test]
fn a_package_is_installed_upgraded_removed_and_purged() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let packages = dir.path().join("packages");
    run(Command::new(SCRIPT)
        .arg("--trial")
        .arg(dist().join("dev"))
        .arg(&packages))?;
    let version = env!("CARGO_PKG_VERSION");
    let deb = packages.join(deb_name());
    check_tarball(&packages, version)?;

    let root = Root::new(dir.path().join("root"))?;
    root.dpkg("--install", &deb)?;
    for file in FILES.into_iter().chain(["etc/needrestart/conf.d/shoal.conf"]) {
        ensure!(root.has(file), "{file} is missing");
    }
    for page in MAN_PAGES {
        let text = run(Command::new("zcat").arg(root.path(page)))?;
        ensure!(text.contains(".SH OPTIONS"), "{page}: {text}");
    }
    check_programs(&root, version)?;
    check_notices(&root)?;
    if Path::new("/usr/bin/systemctl").exists() {
        ensure!(root.has(ENABLED), "the service is not enabled");
        check_unit(&root)?;
        fs::remove_file(root.path(ENABLED))?;
    }

    for (state, text) in [("var/lib/shoal/state", "state"), ("etc/shoal/shoald.toml", "")] {
        fs::create_dir_all(root.path(state).parent().context("the path has no parent")?)?;
        fs::write(root.path(state), text)?;
    }
    root.dpkg("--install", &deb)?;
    ensure!(
        !root.has(ENABLED),
        "an upgrade enabled a service that was disabled"
    );
    root.dpkg("--remove", Path::new("shoal"))?;
    ensure!(!root.has("usr/bin/shoald"), "the programs were not removed");
    ensure!(
        root.has("var/lib/shoal/state") && root.has("etc/shoal/shoald.toml"),
        "removing the package removed data"
    );
    root.dpkg("--purge", Path::new("shoal"))?;
    ensure!(
        !root.has("var/lib/shoal") && !root.has("etc/shoal"),
        "purging the package left data"
    );
    Ok(())
}

/// Returns the package's file name. Debian writes a pre-release with `~`.
fn deb_name() -> String {
    format!(
        "shoal_{}_{}.deb",
        env!("CARGO_PKG_VERSION").replace('-', "~"),
        oci_arch()
    )
}

fn check_tarball(packages: &Path, version: &str) -> Result<()> {
    let name = format!("shoal-{version}-linux-{ARCH}");
    let listed = run(Command::new("tar")
        .arg("-tf")
        .arg(packages.join(format!("{name}.tar.gz"))))?;
    let files = listed.lines().filter(|line| !line.ends_with('/'));
    let (pages, files): (Vec<_>, Vec<_>) = files.partition(|file| file.contains("/share/man/"));
    for page in MAN_PAGES {
        ensure!(pages.contains(&format!("{name}/{page}").as_str()), "{pages:?}");
    }
    let expected = FILES
        .into_iter()
        .chain(["INSTALL", "usr/share/shoal/needrestart.conf"]);
    let mut expected = Vec::from_iter(expected.map(|file| format!("{name}/{file}")));
    expected.sort();
    ensure!(files == expected, "{files:?}");
    Ok(())
}

fn check_programs(root: &Root, version: &str) -> Result<()> {
    let output = run(Command::new(root.path("usr/bin/shoal")).arg("--version"))?;
    ensure!(output.trim() == format!("shoal {version}"), "{output}");
    // Check that `shoald` finds its helper programs. `shoald down` locates them first, and does nothing else
    // if its directories do not exist.
    let mut down = Command::new(root.path("usr/bin/shoald"));
    down.arg("down").arg("--state-dir").arg(root.path("none"));
    run(down.arg("--run-dir").arg(root.path("none")))?;
    Ok(())
}

fn check_notices(root: &Root) -> Result<()> {
    let notices = fs::read_to_string(root.path("usr/share/doc/shoal/NOTICES.txt"))?;
    let separator = "=".repeat(80);
    let has_text = |library: &str, text: &str| {
        let mut sections = notices.split(&separator);
        sections.any(|section| section.contains(&format!("\n* {library} ")) && section.contains(text))
    };
    for (library, text) in [
        ("tokio", "Copyright (c) Tokio Contributors"),
        // An indirect dependency, and C code that is bundled with it.
        ("zstd-sys", "Meta Platforms"),
        // A crate that is published without a licence file.
        ("wireguard-control", "GNU LESSER GENERAL PUBLIC LICENSE"),
        ("libseccomp", "GNU LESSER GENERAL PUBLIC LICENSE"),
        ("glibc", "Free Software Foundation"),
    ] {
        ensure!(has_text(library, text), "{library} has no notice with {text:?}");
    }
    for unlinked in ["proptest", "prost-build", "serde_derive", "shoal-core"] {
        ensure!(!has_text(unlinked, ""), "{unlinked} is listed");
    }
    Ok(())
}

/// Verifies the unit with its path rewritten, because systemd checks that the executable exists on this
/// machine.
fn check_unit(root: &Root) -> Result<()> {
    let unit = fs::read_to_string(root.path("usr/lib/systemd/system/shoald.service"))?;
    let here = root.path("shoald.service");
    let program = root.path("usr/bin/shoald");
    fs::write(
        &here,
        unit.replace("/usr/bin/shoald", &program.display().to_string()),
    )?;
    let mut verify = Command::new("systemd-analyze");
    run(verify.args(["--man=no", "verify"]).arg(&here))?;
    Ok(())
}

/// A root directory that dpkg installs into.
struct Root(PathBuf);

impl Root {
    fn new(path: PathBuf) -> Result<Self> {
        for dir in ["etc", "var/lib/dpkg/info", "var/lib/dpkg/updates"] {
            fs::create_dir_all(path.join(dir))?;
        }
        fs::write(path.join("var/lib/dpkg/status"), "")?;
        Ok(Self(path))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns whether the path exists, without following symlinks.
    fn has(&self, name: &str) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    fn dpkg(&self, action: &str, package: &Path) -> Result<()> {
        let mut dpkg = Command::new("dpkg");
        dpkg.arg(format!("--root={}", self.0.display()));
        dpkg.arg(format!("--log={}", self.path("dpkg.log").display()));
        // This root has no glibc package, and no shell for the maintainer scripts.
        dpkg.args(["--force-depends", "--force-script-chrootless", action]);
        run(dpkg.arg(package))?;
        Ok(())
    }
}

/// Runs a command that must succeed and returns its stdout.
fn run(command: &mut Command) -> Result<String> {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(
        status.success(),
        "{command:?}: {status}\n{}",
        String::from_utf8_lossy(&stderr)
    );
    Ok(String::from_utf8(stdout)?)
}
