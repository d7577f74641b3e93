//! Runs the daemon of `shoal dev up` as an ordinary user.
//!
//! `shoald` enters a user namespace in which that user is root, and executes itself again. It also gets a mount namespace,
//! and pins a network namespace that takes the host's place. It stays in the machine's network namespace itself, so
//! published ports, registries and DNS need no forwarding. A holder process keeps the namespaces between daemons.

mod abandoned;
mod cgroup;
pub mod holder;
mod namespaces;
mod requirements;
mod subordinate_ids;
mod uplink;

use crate::config::NodeConfig;
use shoal_core::model::ClusterSpec;
use shoal_overlay_net::namespace::{HOST_NAMESPACE_VAR, substitute_host};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The ports of routes in a new rootless cluster. Projects often publish 8080 and 8443 themselves.
const ROUTE_PORTS: [u16; 2] = [8880, 8843];

/// A reason why the daemon cannot run without root.
#[derive(Debug, thiserror::Error)]
pub enum RootlessError {
    #[error("{cause}: {remedy}")]
    Unmet { cause: String, remedy: String },
    #[error("{action}")]
    Io {
        action: String,
        #[source]
        source: io::Error,
    },
}

/// The files in the run directory that describe a rootless cluster's namespaces.
#[derive(Clone, Debug)]
struct Files(PathBuf);

/// Returns whether this process is an ordinary user's, and has yet to enter the namespaces.
pub fn is_outside(config: &NodeConfig) -> bool {
    config.dev && !rustix::process::geteuid().is_root()
}

/// Enters the cluster's namespaces, creating them if necessary, and executes this program again with the same arguments.
/// The process must have one thread. `serves` is false for `shoald down`, which needs neither a cgroup nor an uplink.
///
/// # Errors
/// Returns only on failure.
pub fn enter(config: &NodeConfig, serves: bool) -> Result<Infallible, RootlessError> {
    let program = std::env::current_exe().map_err(failed("finding this program"))?;
    let files = Files::of(&config.run_dir);
    if serves {
        requirements::check(config)?;
        cgroup::enter_scope(&program)?;
    }
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&files.0);
    created.map_err(|error| requirements::unwritable(&config.run_dir, &error))?;
    let turn = File::create(files.0.join("entry.lock")).and_then(|file| file.lock().map(|()| file));
    let _turn = turn.map_err(failed("waiting for another daemon's start"))?;
    let member = namespaces::find_member(&files);
    if member.is_none() {
        abandoned::end(&config.run_dir)?;
    }
    if serves {
        cgroup::join(&files, member.is_none())?;
    }
    match member {
        Some(process) => namespaces::join(&process)?,
        None => namespaces::create(&files, &program, &config.state_dir)?,
    }
    if serves {
        holder::ensure_running(&files, &program, &config.run_dir)?;
    }
    let mut command = Command::new(&program);
    command.args(std::env::args_os().skip(1));
    Err(failed("executing the daemon in its namespaces")(
        command.env(HOST_NAMESPACE_VAR, files.network()).exec(),
    ))
}

/// Returns the cgroup in which a rootless daemon creates those of its containers.
pub(crate) fn delegated_cgroup(config: &NodeConfig) -> Option<PathBuf> {
    substitute_host().and_then(|_| cgroup::recorded(&Files::of(&config.run_dir)))
}

/// Gives the routes of a new rootless cluster ports that need no privilege.
pub(crate) fn with_route_ports(mut spec: ClusterSpec) -> ClusterSpec {
    if substitute_host().is_some() {
        [spec.routing.http_port, spec.routing.https_port] = ROUTE_PORTS;
    }
    spec
}

/// Stops the holder and releases the namespaces, which end with this process. Does nothing for root's daemon.
pub(crate) fn release(config: &NodeConfig) -> Result<(), RootlessError> {
    if substitute_host().is_none() {
        return Ok(());
    }
    let files = Files::of(&config.run_dir);
    holder::stop(&files)?;
    cgroup::remove(&files);
    let unpinned = shoal_overlay_net::namespace::unpin(&files.network());
    unpinned
        .map_err(io::Error::other)
        .map_err(failed("releasing the network namespace"))
}

impl Files {
    fn of(run_dir: &Path) -> Self {
        Self(run_dir.join("rootless"))
    }

    /// Returns the file on which the network namespace is mounted. The mount exists only in the cluster's mount namespace.
    fn network(&self) -> PathBuf {
        self.0.join("network")
    }
}

fn failed<E: Into<io::Error>>(action: &str) -> impl FnOnce(E) -> RootlessError {
    move |source| RootlessError::Io {
        action: action.to_owned(),
        source: source.into(),
    }
}

fn unmet(cause: impl Into<String>, remedy: impl Into<String>) -> RootlessError {
    RootlessError::Unmet {
        cause: cause.into(),
        remedy: remedy.into(),
    }
}

/// Returns the path of a program of the distribution.
fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}
