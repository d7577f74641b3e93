//! Freezes and thaws a container's cgroup.
//!
//! The state is stored only in the kernel, so it survives a daemon restart. With cgroup v1, even SIGKILL has
//! no effect on a frozen process, so killing a container must also thaw it.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use shoal_run_dir::request::Cgroup;
use tokio::time::Instant;

/// How long to wait for a cgroup to freeze. A process freezes when its system call returns, which may never
/// happen on a hung file system.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns whether the cgroup is frozen or freezing.
pub(super) fn is_frozen(cgroup: &Cgroup) -> bool {
    let state = control_file(cgroup).and_then(|file| fs::read_to_string(file).ok());
    state.is_some_and(|state| matches!(state.trim(), "1" | "FROZEN" | "FREEZING"))
}

/// Freezes the cgroup and waits until all its processes have stopped. On timeout, thaws it again.
pub(super) async fn freeze(cgroup: &Cgroup) -> io::Result<()> {
    freeze_within(cgroup, FREEZE_TIMEOUT).await
}

pub(super) async fn freeze_within(cgroup: &Cgroup, timeout: Duration) -> io::Result<()> {
    let file = required_control_file(cgroup)?;
    let deadline = Instant::now() + timeout;
    loop {
        // Write on every iteration: v1 may miss a process that was forked in the meantime.
        fs::write(&file, if cgroup.v2 { "1" } else { "FROZEN" })?;
        if has_stopped(cgroup, &file)? {
            return Ok(());
        }
        if Instant::now() >= deadline {
            thaw(cgroup)?;
            let stuck = "timed out freezing a process: it may be stuck in the kernel";
            return Err(io::Error::new(io::ErrorKind::TimedOut, stuck));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Thaws the cgroup if it is frozen.
pub(super) fn thaw(cgroup: &Cgroup) -> io::Result<()> {
    match control_file(cgroup) {
        Some(file) if is_frozen(cgroup) => fs::write(file, if cgroup.v2 { "0" } else { "THAWED" }),
        _ => Ok(()),
    }
}

pub(super) fn required_control_file(cgroup: &Cgroup) -> io::Result<PathBuf> {
    control_file(cgroup).ok_or_else(|| {
        let missing = if cgroup.hierarchies.is_empty() {
            "freezing needs a cgroup, and this rootless daemon has none: start it from a systemd login session, or for backups use `shoal volume update --backup-consistency stop`"
        } else {
            "this host has no freezer for control groups: mount its cgroup hierarchy"
        };
        io::Error::new(io::ErrorKind::Unsupported, missing)
    })
}

fn control_file(cgroup: &Cgroup) -> Option<PathBuf> {
    if cgroup.v2 {
        return cgroup
            .directories()
            .next()
            .map(|group| group.join("cgroup.freeze"));
    }
    cgroup
        .directory("freezer")
        .map(|group| group.join("freezer.state"))
}

fn has_stopped(cgroup: &Cgroup, control: &std::path::Path) -> io::Result<bool> {
    if !cgroup.v2 {
        return Ok(fs::read_to_string(control)?.trim() == "FROZEN");
    }
    let events = fs::read_to_string(control.with_file_name("cgroup.events"))?;
    Ok(events.lines().any(|line| line == "frozen 1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_run_dir::request::Hierarchy;

    /// Creates a fake hierarchy with one cgroup that contains `files`.
    fn fake_cgroup(root: &std::path::Path, v2: bool, files: &[(&str, &str)]) -> Cgroup {
        fs::create_dir_all(root.join("g")).unwrap();
        for (name, text) in files {
            fs::write(root.join("g").join(name), text).unwrap();
        }
        Cgroup {
            path: "/g".to_owned(),
            v2,
            hierarchies: vec![Hierarchy {
                mount_point: root.to_owned(),
                controllers: vec![if v2 { "memory" } else { "freezer" }.to_owned()],
            }],
        }
    }

    #[tokio::test]
    async fn freezes_and_thaws_v1_and_v2() {
        for (v2, file, events, frozen, thawed) in [
            (true, "cgroup.freeze", "populated 1\nfrozen 1\n", "1", "0"),
            (false, "freezer.state", "", "FROZEN", "THAWED"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let cgroup = fake_cgroup(root.path(), v2, &[(file, thawed), ("cgroup.events", events)]);
            let state = || fs::read_to_string(root.path().join("g").join(file)).unwrap();
            assert!(!is_frozen(&cgroup));
            freeze(&cgroup).await.unwrap();
            assert_eq!((state().as_str(), is_frozen(&cgroup)), (frozen, true));
            thaw(&cgroup).unwrap();
            assert_eq!((state().as_str(), is_frozen(&cgroup)), (thawed, false));
        }
    }

    #[tokio::test]
    async fn freeze_timeout_thaws_the_cgroup() {
        let root = tempfile::tempdir().unwrap();
        let files = [("cgroup.freeze", "0"), ("cgroup.events", "frozen 0\n")];
        let cgroup = fake_cgroup(root.path(), true, &files);
        assert_eq!(
            freeze_within(&cgroup, Duration::ZERO).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        assert!(!is_frozen(&cgroup));
    }

    #[tokio::test]
    async fn missing_freezer_is_unsupported() {
        let none = Cgroup {
            path: "/g".to_owned(),
            v2: false,
            hierarchies: Vec::new(),
        };
        assert_eq!(
            freeze(&none).await.unwrap_err().kind(),
            io::ErrorKind::Unsupported
        );
        thaw(&none).unwrap();
    }
}
