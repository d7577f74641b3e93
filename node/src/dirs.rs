//! A node's state and run directories: creates, checks and locks them, and opens the runtime in them.
//!
//! Shared by the daemon and `shoald down`, which must find exactly what the daemon left behind.

use crate::config::NodeConfig;
use crate::files::{FileError, make_dir};
use crate::lock::{LockError, StateLock};
use crate::tag::{self, TagError};
use shoal_agent_runtime::{OpenError, Runtime, RuntimeConfig};
use shoal_overlay_net::NetConfig;
use shoal_overlay_net::desired::Tag;
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The state directory is for root only. The run directory is world-searchable so that the socket's group can
/// reach the socket.
const STATE_MODE: u32 = 0o700;
const RUN_MODE: u32 = 0o755;
/// Permission bits of group and others: write access, and any access.
const OTHERS_WRITE: u32 = 0o022;
const OTHERS: u32 = 0o077;

/// Required capabilities, numbered as in linux/capability.h: one for networks, one for namespaces and mounts.
const REQUIRED_CAPABILITIES: [(u32, &str); 2] = [(12, "CAP_NET_ADMIN"), (21, "CAP_SYS_ADMIN")];

/// The node's directories, locked by this process.
#[derive(Debug)]
pub struct NodeDirs {
    pub tag: Tag,
    _state: StateLock,
    _run: StateLock,
}

/// A failure to create or lock the node's directories.
#[derive(Debug, thiserror::Error)]
pub enum NodeDirsError {
    #[error(
        "shoald needs root to create containers, but runs as user id {uid}: start it with sudo or as a \
         system service, or run a one-node cluster without root with `shoal dev up`"
    )]
    NotRoot { uid: String },
    #[error(
        "shoald runs as root without {missing}, which it needs for containers and their networks: \
         grant it to the service or container that shoald runs in (CapabilityBoundingSet=, \
         --privileged)"
    )]
    MissingCapabilities { missing: String },
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Tag(#[from] TagError),
    #[error(
        "{run_dir} holds the containers of another Shoal, whose state is in {owner}: give this one its own --run-dir, or end that one first with --state-dir {owner}"
    )]
    RunDirInUse { run_dir: PathBuf, owner: PathBuf },
    #[error(
        "{run_dir} holds the containers of another host's Shoal, whose state directory has the same path: give this host a /run of its own, or this Shoal its own --run-dir"
    )]
    RunDirOfOtherHost { run_dir: PathBuf },
    #[error(
        "{path} belongs to user id {uid} and has mode {mode:o}, so users other than root could place \
         programs and keys in it: run `chown root {path}` and `chmod go-w {path}`, or choose another \
         directory"
    )]
    Insecure { path: PathBuf, uid: u32, mode: u32 },
    #[error("accessing {path}")]
    Access {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("resolving {path}")]
    Canonical {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl NodeDirs {
    /// Creates and locks the directories.
    pub fn acquire(config: &NodeConfig) -> Result<Self, NodeDirsError> {
        check_privileges()?;
        check_run_dir_owner(config)?;
        make_dir(&config.state_dir, STATE_MODE)?;
        check_permissions(&config.state_dir)?;
        let state = StateLock::acquire(&config.state_dir)?;
        restrict_to_root(&config.state_dir)?;
        crate::reserve::release_if_needed(&config.state_dir);
        let state_dir = canonical(&config.state_dir)?;
        // Load the node's tag before creating the subdirectories. If `worker` already existed, a new state
        // directory would be mistaken for one from an older release.
        let tag = tag::load_or_create(&state_dir, &config.run_dir)?;
        for name in ["node", "raft", "runtime", "worker", "logs", "volumes"] {
            make_dir(&config.state(name), STATE_MODE)?;
        }
        make_dir(&config.run_dir, RUN_MODE)?;
        check_permissions(&config.run_dir)?;
        let run = StateLock::acquire(&config.run_dir)?;
        tag::mark_run_dir(&config.run_dir, &state_dir, &tag)?;
        Ok(Self {
            tag,
            _state: state,
            _run: run,
        })
    }

    /// Opens the runtime in these directories.
    pub async fn open_runtime(&self, config: &NodeConfig) -> Result<Runtime, OpenError> {
        Runtime::open(RuntimeConfig {
            state_dir: config.state("runtime"),
            run_dir: config.run_dir.clone(),
            logs_dir: config.state("logs"),
            volumes_dir: config.state("volumes"),
            tag: self.tag.to_string(),
            shim: config.programs.shim.clone(),
            spawn: config.programs.spawn.clone(),
            registries: config.registries.clone(),
            cdi_dirs: config.cdi_spec_dirs.clone(),
            favordynmods: config.favordynmods,
            delegated_cgroup: crate::rootless::delegated_cgroup(config),
            reserved_memory: config.reserved_memory.map(|size| size.0),
        })
        .await
    }

    /// Returns the network configuration for these directories.
    pub fn net_config(&self, config: &NodeConfig) -> NetConfig {
        NetConfig {
            tag: self.tag.clone(),
            run_dir: config.run_dir.join("net"),
            program: config.programs.net.clone(),
            keys: None,
            devices: BTreeMap::new(),
        }
    }
}

fn canonical(path: &Path) -> Result<PathBuf, NodeDirsError> {
    path.canonicalize().map_err(|source| NodeDirsError::Canonical {
        path: path.to_owned(),
        source,
    })
}

/// Fails if the run directory belongs to another node. Opening the runtime adopts the containers there and
/// removes unknown ones, so this check must precede any change.
fn check_run_dir_owner(config: &NodeConfig) -> Result<(), NodeDirsError> {
    let Some(owner) = tag::owner(&config.run_dir)? else {
        return Ok(());
    };
    // A state directory that does not exist yet cannot be the owner.
    let has_same_path = config.state_dir.canonicalize().is_ok_and(|own| own == owner);
    if has_same_path && !tag::has_other_owner(&config.run_dir, &config.state_dir)? {
        return Ok(());
    }
    let containers = std::fs::read_dir(config.run_dir.join("containers"));
    let has_containers = containers.is_ok_and(|mut entries| entries.next().is_some());
    if has_containers || StateLock::is_held(&config.run_dir) {
        let run_dir = config.run_dir.clone();
        return Err(if has_same_path {
            NodeDirsError::RunDirOfOtherHost { run_dir }
        } else {
            NodeDirsError::RunDirInUse { run_dir, owner }
        });
    }
    Ok(())
}

/// Fails unless root owns the directory and only root can write to it. The directory may have been created by
/// another user before the daemon first ran.
fn check_permissions(path: &Path) -> Result<(), NodeDirsError> {
    let metadata = stat(path)?;
    let uid = metadata.uid();
    let mode = metadata.mode() & 0o7777;
    if uid == 0 && mode & OTHERS_WRITE == 0 {
        return Ok(());
    }
    let path = path.to_owned();
    Err(NodeDirsError::Insecure { path, uid, mode })
}

/// Removes group and other access to the state directory. Image layers contain setuid programs, and logs
/// contain container output.
fn restrict_to_root(state_dir: &Path) -> Result<(), NodeDirsError> {
    let mode = stat(state_dir)?.mode() & 0o7777;
    if mode & OTHERS == 0 {
        return Ok(());
    }
    let restricted = std::fs::Permissions::from_mode(mode & !OTHERS);
    std::fs::set_permissions(state_dir, restricted).map_err(|source| NodeDirsError::Access {
        path: state_dir.to_owned(),
        source,
    })
}

fn stat(path: &Path) -> Result<std::fs::Metadata, NodeDirsError> {
    std::fs::metadata(path).map_err(|source| NodeDirsError::Access {
        path: path.to_owned(),
        source,
    })
}

fn check_privileges() -> Result<(), NodeDirsError> {
    // The effective UID is the second number on the line; see proc(5).
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let uid = status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().nth(1))
        .unwrap_or("unknown");
    if uid != "0" {
        return Err(NodeDirsError::NotRoot { uid: uid.to_owned() });
    }
    let missing = missing_capabilities(&status);
    if missing.is_empty() {
        Ok(())
    } else {
        Err(NodeDirsError::MissingCapabilities {
            missing: missing.join(" and "),
        })
    }
}

/// Returns the required capabilities that are missing, given the content of `/proc/PID/status`.
fn missing_capabilities(status: &str) -> Vec<&'static str> {
    let effective = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok())
        .unwrap_or(u64::MAX);
    let missing = REQUIRED_CAPABILITIES
        .iter()
        .filter(|(bit, _)| effective & (1 << bit) == 0);
    missing.map(|(_, name)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::NodeArgs;
    use std::os::unix::fs::chown;

    fn config(root: &Path, state: &str) -> NodeConfig {
        for name in ["shoal-shim", "shoal-spawn", "shoal-net"] {
            std::fs::write(root.join(name), "").unwrap();
        }
        NodeConfig::load(NodeArgs {
            dev: Some(true),
            state_dir: Some(root.join(state)),
            run_dir: Some(root.join("run")),
            shim: Some(root.join("shoal-shim")),
            spawn: Some(root.join("shoal-spawn")),
            net: Some(root.join("shoal-net")),
            ..NodeArgs::default()
        })
        .unwrap()
    }

    #[test]
    fn lists_missing_capabilities() {
        for (effective, expect) in [
            ("CapEff:\t000001ffffffffff\n", vec![]),
            ("Uid:\t0\nCapEff:\t000001ffffffefff\n", vec!["CAP_NET_ADMIN"]),
            (
                "CapEff:\t0000000000000000\n",
                vec!["CAP_NET_ADMIN", "CAP_SYS_ADMIN"],
            ),
            ("", vec![]),
        ] {
            assert_eq!(missing_capabilities(effective), expect, "{effective}");
        }
    }

    #[test]
    fn run_dir_has_one_owner() {
        let root = tempfile::tempdir().unwrap();
        let ours = config(root.path(), "a");
        let theirs = config(root.path(), "b");
        let held = NodeDirs::acquire(&ours).unwrap();
        let error = NodeDirs::acquire(&theirs).unwrap_err();
        assert!(matches!(error, NodeDirsError::RunDirInUse { .. }), "{error}");
        assert!(
            !theirs.state_dir.exists(),
            "a failed start left a directory behind"
        );
        drop(held);
        // Containers outlive their daemon.
        let container = ours.run_dir.join("containers/c");
        std::fs::create_dir_all(&container).unwrap();
        let error = NodeDirs::acquire(&theirs).unwrap_err().to_string();
        assert!(error.contains(&ours.state_dir.display().to_string()), "{error}");
        drop(NodeDirs::acquire(&ours).unwrap());
        std::fs::remove_dir(container).unwrap();
        NodeDirs::acquire(&theirs).unwrap();
    }

    #[test]
    fn rejects_insecure_dirs_and_restricts_readable_ones() {
        let root = tempfile::tempdir().unwrap();
        let config = config(root.path(), "state");
        let mode = |mode| std::fs::Permissions::from_mode(mode);
        for dir in [&config.state_dir, &config.run_dir] {
            std::fs::create_dir(dir).unwrap();
            std::fs::set_permissions(dir, mode(0o775)).unwrap();
            let error = NodeDirs::acquire(&config).unwrap_err();
            assert!(
                matches!(&error, NodeDirsError::Insecure { path, .. } if path == dir),
                "{error}"
            );
            std::fs::set_permissions(dir, mode(0o755)).unwrap();
            chown(dir, Some(1000), None).unwrap();
            let error = NodeDirs::acquire(&config).unwrap_err();
            assert!(
                matches!(error, NodeDirsError::Insecure { uid: 1000, .. }),
                "{error}"
            );
            chown(dir, Some(0), None).unwrap();
        }
        drop(NodeDirs::acquire(&config).unwrap());
        assert_eq!(stat(&config.state_dir).unwrap().mode() & 0o777, 0o700);
    }
}
