//! Joins another container's network, PID or IPC namespace at creation.
//!
//! The other container must be running. If it exits later, its network namespace remains without interfaces,
//! and the caller must stop the containers that share it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use shoal_run_dir::layout;

use crate::container::id::ContainerId;
use crate::container::spec::{ContainerSpec, Network};

use super::create::CreateError;
use super::{Inner, bundle};

/// Another container's network.
#[derive(Debug)]
pub(super) struct SharedNetwork {
    pub(super) namespace: PathBuf,
    /// The spec of the container that owns the network.
    owner: ContainerSpec,
}

impl SharedNetwork {
    /// Resolves `spec.network_of`, if it is set.
    pub(super) fn resolve(inner: &Inner, spec: &ContainerSpec) -> Result<Option<Self>, CreateError> {
        let Some(other) = &spec.network_of else {
            return Ok(None);
        };
        let invalid = |error: &dyn std::error::Error| spec_error("network_of", &error.to_string());
        let namespace = inner.namespace(other, "net").map_err(|error| invalid(&error))?;
        let owner =
            bundle::read_json(&inner.run_dir(other).join(layout::SPEC)).map_err(|error| invalid(&error))?;
        Ok(Some(Self { namespace, owner }))
    }

    /// Returns `spec` with the owner's network mode, addresses and DNS settings. As in Docker, it also
    /// inherits the hostname unless it sets one.
    pub(super) fn apply_to(&self, spec: &ContainerSpec) -> ContainerSpec {
        let owner = &self.owner;
        let own_name = spec.hostname.clone().filter(|name| !name.is_empty());
        let short = || (owner.network != Network::Host).then(|| owner.id.short().to_owned());
        let mut dns = owner.dns.clone();
        dns.extra_hosts.extend(spec.dns.extra_hosts.iter().cloned());
        ContainerSpec {
            network: owner.network,
            addresses: owner.addresses.clone(),
            domainname: match own_name {
                Some(_) => spec.domainname.clone(),
                None => spec.domainname.clone().or_else(|| owner.domainname.clone()),
            },
            hostname: own_name.or_else(|| owner.hostname.clone()).or_else(short),
            dns,
            ..spec.clone()
        }
    }
}

/// Returns the path of `other`'s namespace of the given kind, if `other` is set.
pub(super) fn namespace(
    inner: &Inner,
    (field, other): (&str, Option<&ContainerId>),
    kind: &str,
) -> Result<Option<PathBuf>, CreateError> {
    let path = other.map(|other| inner.namespace(other, kind)).transpose();
    path.map_err(|error| spec_error(field, &error.to_string()))
}

/// Checks that the container joined the intended namespaces. Their owner may have exited during creation, and
/// its PID may have been reused.
pub(super) fn check_joined(inner: &Inner, spec: &ContainerSpec) -> Result<(), CreateError> {
    let inode = |id: &ContainerId, kind: &str| {
        let path = inner.namespace(id, kind).ok()?;
        Some(fs::metadata(path).ok()?.ino())
    };
    for (field, kind, other) in [
        ("network_of", "net", &spec.network_of),
        ("pid_of", "pid", &spec.pid_of),
        ("ipc_of", "ipc", &spec.ipc_of),
    ] {
        let Some(other) = other else { continue };
        match (inode(&spec.id, kind), inode(other, kind)) {
            (Some(own), Some(shared)) if own == shared => {}
            _ => return Err(spec_error(field, &format!("container {other} has ended"))),
        }
    }
    Ok(())
}

fn spec_error(field: &str, message: &str) -> CreateError {
    CreateError::Spec {
        field: field.to_owned(),
        message: message.to_owned(),
    }
}
