//! Obtains a v2 cgroup that a rootless daemon may manage.
//!
//! systemd delegates a transient scope to it. All of the cluster's programs move to a leaf of the first daemon's scope,
//! because only a cgroup without processes can pass controllers to its children.

use super::{Files, RootlessError, failed, unmet};
use rustix::fs::{Access, access};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Set for the process that `systemd-run` executes.
const IN_SCOPE_VAR: &str = "SHOAL_IN_SCOPE";

/// The cgroup of Shoal's own programs, in the delegated one.
const LEAF: &str = "shoal.programs";

/// Executes this program again in a new scope. Returns if it is in one, or if the user has no service manager.
pub(super) fn enter_scope(program: &Path) -> Result<(), RootlessError> {
    let in_scope = |program: &Path| {
        let mut command = Command::new("systemd-run");
        command.args([
            "--user",
            "--scope",
            "--quiet",
            "--collect",
            "--description=Shoal's rootless cluster",
        ]);
        // The unit of `shoal dev install` stops the containers in order before systemd would signal them.
        command
            .args([
                "--property=Delegate=yes",
                "--property=Before=shoal-dev.service",
                "--",
            ])
            .arg(program);
        command.env(IN_SCOPE_VAR, "1");
        command
    };
    let is_available = || {
        let status = in_scope(Path::new("/bin/true"))
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status();
        status.is_ok_and(|status| status.success())
    };
    if std::env::var_os(IN_SCOPE_VAR).is_some() || !is_available() {
        return Ok(());
    }
    Err(failed("executing systemd-run")(
        in_scope(program).args(std::env::args_os().skip(1)).exec(),
    ))
}

/// Moves this process to the cluster's leaf. For a new cluster, it first claims its own cgroup if the user may manage that.
pub(super) fn join(files: &Files, is_new: bool) -> Result<(), RootlessError> {
    if is_new {
        let claimed = own().filter(|own| is_delegated(own) && fs::create_dir_all(own.join(LEAF)).is_ok());
        let record = fs::write(record(files), claimed.unwrap_or_default().as_os_str().as_bytes());
        record.map_err(failed("recording the cluster's cgroup"))?;
    }
    let Some(delegated) = recorded(files) else {
        return Ok(());
    };
    fs::write(delegated.join(LEAF).join("cgroup.procs"), "0").map_err(|error| {
        unmet(
            format!(
                "this session cannot enter {}, the cgroup of the running containers ({error})",
                delegated.display()
            ),
            "start the daemon from a login session as before, or run `shoal dev down` first",
        )
    })?;
    let controllers = fs::read_to_string(delegated.join("cgroup.controllers")).unwrap_or_default();
    for controller in controllers.split_whitespace() {
        // This fails if other programs share the cgroup. The node then reports that it lacks the controller.
        let _best_effort = fs::write(delegated.join("cgroup.subtree_control"), format!("+{controller}"));
    }
    Ok(())
}

/// Returns the cluster's delegated cgroup, if it has one.
pub(super) fn recorded(files: &Files) -> Option<PathBuf> {
    let path = PathBuf::from(fs::read_to_string(record(files)).ok()?);
    (path.is_absolute() && path.join(LEAF).is_dir()).then_some(path)
}

/// Removes the leaf. If a process is still exiting there, systemd removes it later with its scope.
pub(super) fn remove(files: &Files) {
    if let Some(delegated) = recorded(files) {
        let _best_effort = fs::remove_dir(delegated.join(LEAF));
    }
}

fn record(files: &Files) -> PathBuf {
    files.0.join("cgroup")
}

/// Returns the directory of this process's v2 cgroup. With cgroup v1, that hierarchy has no controllers, but can freeze.
fn own() -> Option<PathBuf> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = memberships.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let mut mounts = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
        .map(Path::new)
        .into_iter();
    Some(
        mounts
            .find(|mount| mount.join("cgroup.controllers").exists())?
            .join(path),
    )
}

fn is_delegated(cgroup: &Path) -> bool {
    access(cgroup.join("cgroup.procs"), Access::WRITE_OK).is_ok()
}
