//! Checks what a rootless daemon needs from the machine, and explains a refused user namespace.

use super::uplink::Uplink;
use super::{RootlessError, unmet};
use crate::config::NodeConfig;
use rustix::fs::FsWord;
use shoal_overlay_net::desired::ALL_HOST_PORTS;
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Network file systems, from linux/magic.h. Their servers know nothing of subordinate IDs.
const NETWORK_FILE_SYSTEMS: [(FsWord, &str); 3] =
    [(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB")];

const TUN: &str = "/dev/net/tun";

/// Fails with the first requirement that is not met, before anything is created.
pub(super) fn check(config: &NodeConfig) -> Result<(), RootlessError> {
    let existing = config
        .state_dir
        .ancestors()
        .find(|dir| dir.exists())
        .unwrap_or(&config.state_dir);
    if let Ok(disk) = rustix::fs::statfs(existing) {
        check_disk(&config.state_dir, disk.f_type)?;
    }
    if let Err(errno) = rustix::fs::access(existing, rustix::fs::Access::WRITE_OK) {
        return Err(unwritable(&config.state_dir, &errno.into()));
    }
    if Uplink::installed().is_empty() {
        return Err(unmet(
            "containers without root reach the network through pasta or slirp4netns, and neither is installed",
            "install the package passt or slirp4netns, or use `sudo shoal dev up`",
        ));
    }
    if let Err(error) = File::options().read(true).write(true).open(TUN) {
        return Err(unmet(
            format!(
                "containers without root reach the network through {TUN}, which cannot be opened ({error})"
            ),
            format!("run `sudo modprobe tun` and `sudo chmod 666 {TUN}`"),
        ));
    }
    if !config.open_host_ports.is_empty() && !config.open_host_ports.contains(&ALL_HOST_PORTS) {
        return Err(unmet(
            "--open-host-port needs root, without which containers reach the machine's ports like any other program",
            "leave it out, or use `sudo shoal dev up`",
        ));
    }
    Ok(())
}

pub(super) fn unwritable(dir: &Path, error: &io::Error) -> RootlessError {
    unmet(
        format!("you cannot write to {} ({error})", dir.display()),
        "use `shoal dev up`, whose directories are in your home, or name your own with --state-dir and --run-dir",
    )
}

/// Explains why the kernel refused a user namespace, or every privilege in it.
pub(super) fn refused(error: &io::Error, program: &Path) -> RootlessError {
    let sysctl = |name: &str| fs::read_to_string(Path::new("/proc/sys").join(name.replace('.', "/"))).ok();
    explain_refusal(error, program, sysctl)
}

fn explain_refusal(
    error: &io::Error,
    program: &Path,
    sysctl: impl Fn(&str) -> Option<String>,
) -> RootlessError {
    let has = |name: &str, value: &str| sysctl(name).is_some_and(|found| found.trim() == value);
    for (name, value) in [
        ("user.max_user_namespaces", 10_000),
        ("kernel.unprivileged_userns_clone", 1),
    ] {
        if has(name, "0") {
            return unmet(
                format!("user namespaces are turned off, because {name} is 0"),
                format!(
                    "run `sudo sysctl {name}={value}` and keep it in /etc/sysctl.d, or use `sudo shoal dev up`"
                ),
            );
        }
    }
    if has("kernel.apparmor_restrict_unprivileged_userns", "1") {
        return unmet(
            "AppArmor restricts user namespaces to programs whose profile allows them",
            format!(
                "write this line to /etc/apparmor.d/shoald and run `sudo systemctl reload apparmor`:\n  \
                 abi <abi/4.0>, profile shoald \"{}\" flags=(unconfined) {{ userns, }}",
                program.display()
            ),
        );
    }
    unmet(
        format!(
            "the kernel refused a user namespace ({error}), as it does in most containers and in a chroot"
        ),
        "run the command on the machine itself, or use `sudo shoal dev up`",
    )
}

fn check_disk(state_dir: &Path, kind: FsWord) -> Result<(), RootlessError> {
    match NETWORK_FILE_SYSTEMS.iter().find(|(magic, _)| *magic == kind) {
        Some((_, name)) => Err(unmet(
            format!(
                "{} is on {name}, which cannot store the files of containers",
                state_dir.display()
            ),
            "set SHOAL_STATE_DIR to a directory on a local disk",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_setting_that_caused_it() {
        for (name, value, expected) in [
            (
                "user.max_user_namespaces",
                "0\n",
                "sudo sysctl user.max_user_namespaces=10000",
            ),
            (
                "kernel.unprivileged_userns_clone",
                "0\n",
                "sudo sysctl kernel.unprivileged_userns_clone=1",
            ),
            (
                "kernel.apparmor_restrict_unprivileged_userns",
                "1\n",
                "\"/opt/my bin/shoald\" flags=(unconfined) { userns, }",
            ),
            (
                "kernel.apparmor_restrict_unprivileged_userns",
                "0\n",
                "in most containers",
            ),
        ] {
            let sysctl = |asked: &str| (asked == name).then(|| value.to_owned());
            let error = explain_refusal(
                &io::ErrorKind::PermissionDenied.into(),
                Path::new("/opt/my bin/shoald"),
                sysctl,
            );
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn a_home_on_nfs_is_refused() {
        let error = check_disk(Path::new("/home/me/state"), 0x6969)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("/home/me/state is on NFS") && error.contains("SHOAL_STATE_DIR"),
            "{error}"
        );
        check_disk(Path::new("/home/me/state"), 0xef53).unwrap();
    }
}
