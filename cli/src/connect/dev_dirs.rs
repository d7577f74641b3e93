//! The default directories of the cluster of `dev up`: the system's for root, and the XDG ones for any other user.

use std::env;
use std::path::PathBuf;

/// The directories of one such cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DevDirs {
    pub(crate) state_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
}

impl DevDirs {
    /// Returns the directories of `sudo shoal dev up`.
    pub(crate) fn of_root() -> Self {
        Self {
            state_dir: "/var/lib/shoal-dev".into(),
            run_dir: "/run/shoal-dev".into(),
        }
    }

    /// Returns the directories of this user's rootless cluster. Root has none, and neither has a user without a home.
    pub(crate) fn of_user() -> Option<Self> {
        let uid = ordinary_user()?;
        let absolute = |name: &str| {
            env::var_os(name)
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
        };
        let in_home =
            |name: &str, default: &str| absolute(name).or_else(|| Some(absolute("HOME")?.join(default)));
        // `su` leaves the variable unset, or set to the previous user's directory.
        let sessions = absolute("XDG_RUNTIME_DIR")
            .into_iter()
            .chain([format!("/run/user/{uid}").into()]);
        let fallback = in_home("XDG_STATE_HOME", ".local/state");
        // A cluster that was started outside a session keeps its directory when the user logs in.
        let in_use = fallback
            .clone()
            .filter(|dir| dir.join("shoal-dev/shoal.sock").exists());
        let session = || sessions.into_iter().find(|dir| belongs_to_user(dir));
        Some(Self {
            state_dir: in_home("XDG_DATA_HOME", ".local/share")?.join("shoal-dev"),
            run_dir: in_use.or_else(session).or(fallback)?.join("shoal-dev"),
        })
    }

    /// Replaces the directories that `SHOAL_STATE_DIR` and `SHOAL_RUN_DIR` name.
    pub(crate) fn with_variables(self) -> Self {
        Self {
            state_dir: env::var_os("SHOAL_STATE_DIR").map_or(self.state_dir, Into::into),
            run_dir: env::var_os("SHOAL_RUN_DIR").map_or(self.run_dir, Into::into),
        }
    }

    /// Returns whether a cluster has been created here, which need not be running.
    pub(crate) fn has_cluster(&self) -> bool {
        match self.state_dir.join("tag").symlink_metadata() {
            Ok(_) => true,
            Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
        }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.run_dir.join("shoal.sock")
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.state_dir.join("shoald.log")
    }
}

/// Returns the ID of the user, unless that is root or the system is not Linux.
#[cfg(target_os = "linux")]
pub(crate) fn ordinary_user() -> Option<u32> {
    Some(rustix::process::geteuid().as_raw()).filter(|uid| *uid != 0)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn ordinary_user() -> Option<u32> {
    None
}

/// Returns whether this user owns a file.
#[cfg(unix)]
pub(crate) fn belongs_to_user(path: &std::path::Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    path.metadata()
        .is_ok_and(|found| Some(found.uid()) == ordinary_user())
}

#[cfg(not(unix))]
pub(crate) fn belongs_to_user(_path: &std::path::Path) -> bool {
    false
}
