//! Opens a member's data directory: its identity, keys and log.
//!
//! A staging directory left by bootstrap or join is moved into place first.

use super::StartError;
use crate::{
    bootstrap::{self, MEMBER_FILE, MEMBER_VERSION, MemberInfo},
    storage::{ClusterKey, LOG_FILE, Storage, StorageError, StorageOwner, WrappingKey},
};
use shoal_api::identity::{Credentials, Principal};
use shoal_core::model::{ClusterId, NodeId};
use std::{fs, io, path::Path};

pub(crate) fn own_identity(credentials: &Credentials) -> Result<(ClusterId, NodeId), StartError> {
    let identity = credentials.identity()?;
    match identity.party {
        Principal::Node {
            id,
            role: shoal_core::model::Role::Manager,
        } => Ok((identity.cluster, id)),
        other => Err(StartError::NotAManager {
            found: format!("{other:?}"),
        }),
    }
}

/// An opened member directory.
#[derive(Debug)]
pub(crate) struct OpenedMember {
    pub(super) member: MemberInfo,
    pub(super) cluster_key: ClusterKey,
    pub(crate) storage: Storage,
}

pub(crate) fn open(
    dir: &Path,
    credentials: &Credentials,
    cluster: &ClusterId,
) -> Result<OpenedMember, StartError> {
    commit_staging_dir(dir)?;
    let path = dir.join(MEMBER_FILE);
    let text = fs::read(&path).map_err(io_error("read", &path))?;
    let unreadable = |reason: String| StartError::BadMemberFile {
        path: path.clone(),
        reason,
    };
    let member: MemberInfo = serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
    if member.version != MEMBER_VERSION {
        return Err(unreadable(format!(
            "it has version {}, this is {MEMBER_VERSION}: upgrade shoald",
            member.version
        )));
    }
    if member.cluster != *cluster {
        return Err(StartError::OtherCluster {
            path,
            found: member.cluster,
            expected: cluster.clone(),
        });
    }
    // Fail if the log is missing. Creating a new one would start an empty cluster that knows neither this
    // node nor its tasks.
    let log = dir.join(LOG_FILE);
    if fs::metadata(&log).map_or(0, |metadata| metadata.len()) == 0 {
        let reason = "it is missing or empty, although the directory belongs to a member".to_owned();
        return Err(StorageError::Damaged { path: log, reason }.into());
    }
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    let owner = StorageOwner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    Ok(OpenedMember {
        member,
        cluster_key: ClusterKey::load_or_create(dir, cluster.as_str(), &wrapping)?,
        storage: Storage::open(dir, owner, &wrapping)?,
    })
}

/// Moves the staging directory of a bootstrap or join into place, if there is one. The node has stored its
/// credentials by now, so that operation has succeeded.
fn commit_staging_dir(dir: &Path) -> Result<(), StartError> {
    let staging = bootstrap::staging_dir(dir);
    if !bootstrap::is_empty(dir).map_err(io_error("read", dir))? || !staging.exists() {
        return Ok(());
    }
    // The rename replaces an existing empty directory.
    fs::rename(&staging, dir).map_err(io_error("rename", &staging))?;
    let parent = dir.parent().unwrap_or(Path::new("/"));
    fs::File::open(parent)
        .and_then(|parent| parent.sync_all())
        .map_err(io_error("sync", parent))
}

fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StartError + 'a {
    move |source| StartError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}
