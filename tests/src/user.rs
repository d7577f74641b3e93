//! The ordinary user of a host whose cluster runs without root.
//!
//! That user runs the daemon and every command of the test except for `Host::run`, and owns the files that the test
//! writes. If `SHOAL_TEST_USER` is set, every one-node cluster is such a user's.

use crate::{Host, leftovers::remove_cgroups};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

/// The user's UID and GID.
pub const USER_ID: u32 = 4321;
pub const USER_HOME: &str = "/home/me";

/// Chooses the user of all one-node clusters: `delegated` or `plain`.
pub const USER_VAR: &str = "SHOAL_TEST_USER";

/// Runs as root at each boot, with the user's ID and the directories that the user must reach. The second `proc` lets a
/// user namespace mount its own although the host's boot id covers a file of the first.
const BOOT: &str = r#"
id=$1
shift
printf 'root:x:0:0::/root:/bin/sh\nme:x:%s:%s::/home/me:/bin/sh\n' "$id" "$id" >/etc/passwd
printf 'root:x:0:\nme:x:%s:\n' "$id" >/etc/group
echo me:200000:65536 | tee /etc/subuid >/etc/subgid
install -d -m 700 -o "$id" -g "$id" /home/me /root /srv /run/shoal "/run/user/$id"
for dir; do
    while dir=$(dirname "$dir") && [ "$dir" != / ]; do [ ! -w "$dir" ] || chmod o+x "$dir"; done
done
mknod -m 666 /run/tun c 10 200
mount --bind /run/tun /dev/net/tun
mkdir /run/proc
mount -t proc proc /run/proc
mount --make-rshared /
"#;

/// Whether the user may manage a cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    /// Each daemon starts in a v2 cgroup of the user, as `systemd-run --user --scope` arranges.
    Delegated,
    Plain,
}

impl User {
    pub(crate) fn from_environment() -> Option<Self> {
        let name = std::env::var(USER_VAR).ok()?;
        Some(if name == "plain" {
            Self::Plain
        } else {
            Self::Delegated
        })
    }
}

/// The cgroup that stands for the user's service manager. Dropping it kills its processes and removes it.
#[derive(Debug)]
pub(crate) struct UserCgroup {
    dir: PathBuf,
    scopes: AtomicUsize,
}

impl UserCgroup {
    pub(crate) fn create(name: &str) -> Result<Self> {
        let mut mounts = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
            .map(Path::new)
            .into_iter();
        let root = mounts.find(|mount| mount.join("cgroup.controllers").exists());
        let root = root.context("the machine has no cgroup v2 hierarchy")?;
        let cgroup = Self {
            dir: root.join(name),
            scopes: AtomicUsize::new(0),
        };
        delegate(&cgroup.dir)?;
        for parent in [root, &cgroup.dir] {
            for controller in ["+cpu", "+memory", "+pids"] {
                // With cgroup v1, the hierarchy has no controllers.
                drop(fs::write(parent.join("cgroup.subtree_control"), controller));
            }
        }
        Ok(cgroup)
    }

    /// Creates a scope, and returns the file through which a process enters it.
    pub(crate) fn new_scope(&self) -> Result<PathBuf> {
        let scope = self
            .dir
            .join(format!("{}.scope", self.scopes.fetch_add(1, Ordering::Relaxed)));
        delegate(&scope)?;
        Ok(scope.join("cgroup.procs"))
    }
}

impl Drop for UserCgroup {
    fn drop(&mut self) {
        drop(remove_cgroups(std::slice::from_ref(&self.dir)));
    }
}

fn delegate(cgroup: &Path) -> Result<()> {
    fs::create_dir(cgroup)?;
    for name in [".", "cgroup.procs", "cgroup.subtree_control"] {
        give_to_user(&cgroup.join(name))?;
    }
    Ok(())
}

pub(crate) fn give_to_user(path: &Path) -> Result<()> {
    chown(path, Some(USER_ID), Some(USER_ID)).with_context(|| path.display().to_string())
}

impl Host {
    /// Runs a shell script as root, which must succeed. What it creates in `/srv` or `dir()` belongs to the host's user.
    pub fn administer(&self, script: &str) -> Result<()> {
        let mut script = script.to_owned();
        if self.is_rootless() {
            script += &format!(
                "\nchown -RP --from=0 {USER_ID}:{USER_ID} /srv {}",
                self.dir().display()
            );
        }
        let output = self.root_command("sh").args(["-ec", &script]).output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(())
    }

    /// Prepares a boot of the host for its user, if it has one.
    pub(crate) fn admit_user(&self) -> Result<()> {
        if !self.is_rootless() {
            return Ok(());
        }
        let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let reached = [tree.canonicalize()?, crate::dist().canonicalize()?];
        let mut command = self.root_command("sh");
        let output = command
            .args(["-ec", BOOT, "sh", &USER_ID.to_string()])
            .args(reached)
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        for dir in [self.dir(), &self.dir().join("disk")] {
            give_to_user(&self.external_path(dir))?;
        }
        Ok(())
    }
}
