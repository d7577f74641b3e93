//! The node's identity on disk: `<state>/node/` with the key, certificate, root certificate and `node.json`.
//!
//! `node.json` is written last; without it the node is not a member, whatever other files exist. Renewal
//! keeps the key, so it replaces only the certificates. With autolock the key is encrypted (see
//! `key_file`).

use crate::files::{FileError, read_file, write_file};
use crate::key_file::{self, UnlockKey, UnsealError};
use serde::{Deserialize, Serialize};
use shoal_api::identity::{Credentials, LiveCredentials, Principal};
use shoal_core::model::{ClusterId, NodeId, Role};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// File that records the creation time of the identity directory, to detect copies.
const HOME_FILE: &str = "home";

const KEY_FILE: &str = "key.pem";

/// Format version of `node.json`. Later versions are rejected rather than misread.
const VERSION: u32 = 1;

/// The content of `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub version: u32,
    pub cluster: ClusterId,
    pub node: NodeId,
    pub role: Role,
    /// `host:port` of the managers other than this node.
    pub managers: Vec<String>,
    /// Listen address given to `cluster init`. If unset, the daemon's setting applies.
    #[serde(default)]
    pub listen: Option<SocketAddr>,
    /// Advertised `host[:port]`, if a user chose one. Otherwise it is derived from the routes at each start.
    #[serde(default)]
    pub advertise: Option<String>,
    /// The daemon's `advertise` setting at its last start. `Some("")` if it was unset; `None` if an older
    /// version wrote the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_setting: Option<String>,
    /// Address for container traffic between nodes, if a user chose one other than the advertised address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_path: Option<IpAddr>,
    /// Maps the listen, advertised and data path addresses to the interfaces on which they were last seen. If
    /// an interface's address changes, the node uses the new address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<IpAddr, String>,
    /// Manager addresses (`host:port`) passed to `cluster join` while this node was already a member. The
    /// cluster has not confirmed them yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suggested_managers: Vec<String>,
    /// The last address that the cluster has listed for this node's manager. A clone finds its original there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager_address: Option<String>,
    /// The source address of the route to the managers when the node joined. A VPN may add it after the daemon's start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_from: Option<IpAddr>,
}

/// A member's membership and credentials.
#[derive(Clone, Debug)]
pub struct Identity {
    pub membership: Membership,
    pub credentials: Credentials,
    /// The key that `key.pem` is encrypted with, if autolock is on.
    pub unlock_key: Option<UnlockKey>,
}

/// A failure to load or save the identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "cannot parse {path}: it is damaged or was not written by shoald; restore it from a backup, or move the folders \
         node, raft and worker out of the state directory and join again, which keeps the volumes"
    )]
    Parse {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error(
        "{path} has format version {found}, expected at most {VERSION}: it was written by a newer \
         shoald"
    )]
    Newer { path: PathBuf, found: u32 },
    #[error(
        "{path} is missing although node.json marks this node as a member: restore it, or move the folders \
         node, raft and worker out of the state directory and join again, which keeps the volumes"
    )]
    Missing { path: PathBuf },
    #[error(
        "key.pem, cert.pem and ca.pem in {dir} are damaged or do not match: restore them from a \
         backup, or move the folders node, raft and worker out of the state directory and join again, \
         which keeps the volumes"
    )]
    Damaged {
        dir: PathBuf,
        #[source]
        source: shoal_api::identity::IdentityError,
    },
    #[error(
        "{dir} was copied from elsewhere, and two nodes with one identity would run the same tasks: if \
         the original node is permanently gone, remove {home} and restart; otherwise move the folders \
         node, raft and worker out of this state directory and join again"
    )]
    Copied { dir: PathBuf, home: PathBuf },
    #[error("{}", crate::router::LOCKED)]
    Locked,
    #[error("the unlock key is wrong: it is not the one that this manager was locked with")]
    WrongKey,
    #[error(
        "{path} is damaged: restore it from a backup, or run `shoal cluster leave --force` and join \
         again"
    )]
    DamagedSeal { path: PathBuf },
}

impl Membership {
    pub fn new(cluster: ClusterId, node: NodeId, role: Role) -> Self {
        Self {
            version: VERSION,
            cluster,
            node,
            role,
            managers: Vec::new(),
            listen: None,
            advertise: None,
            advertise_setting: None,
            data_path: None,
            interfaces: BTreeMap::new(),
            suggested_managers: Vec::new(),
            manager_address: None,
            joined_from: None,
        }
    }

    /// Returns all known addresses of other managers, the most recently learned first.
    pub(crate) fn manager_addresses(&self) -> Vec<String> {
        let others = self
            .managers
            .iter()
            .filter(|it| !self.suggested_managers.contains(it));
        self.suggested_managers.iter().chain(others).cloned().collect()
    }

    /// Returns whether the daemon's `advertise` setting replaces the stored address. It does if the setting
    /// changed since the last start or, for files of older versions, if no address is stored.
    pub(crate) fn is_advertise_overridden_by(&self, setting: &str) -> bool {
        let last = self.advertise_setting.as_ref();
        last.map_or(self.advertise.is_none(), |last| last != setting)
    }

    /// Reads `node.json`. Returns `None` if the node is not a cluster member.
    pub fn load(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = dir.join("node.json");
        let Some(text) = read_file(&path)? else {
            return Ok(None);
        };
        let parse = |source| IdentityError::Parse {
            path: path.clone(),
            source,
        };
        let raw: serde_json::Value = serde_json::from_str(&text).map_err(parse)?;
        let found = raw
            .get("version")
            .and_then(serde_json::Value::as_u64)
            .unwrap_or(0);
        if found > u64::from(VERSION) {
            let found = u32::try_from(found).unwrap_or(u32::MAX);
            return Err(IdentityError::Newer { path, found });
        }
        serde_json::from_value(raw).map(Some).map_err(parse)
    }
}

impl Identity {
    /// Reads the identity. Returns `None` if the node is not a cluster member. A sealed key requires
    /// `unlock_key`.
    pub fn load(dir: &Path, unlock_key: Option<UnlockKey>) -> Result<Option<Self>, IdentityError> {
        let Some(mut membership) = Membership::load(dir)? else {
            return Ok(None);
        };
        reject_copy(dir)?;
        let stored = read_required(dir, KEY_FILE)?;
        let (key_pem, unlock_key) = match (key_file::is_sealed(&stored), unlock_key) {
            (false, _) => (stored, None),
            (true, None) => return Err(IdentityError::Locked),
            (true, Some(key)) => match key_file::unseal(&stored, &membership.cluster, &key) {
                Ok(key_pem) => (key_pem, Some(key)),
                Err(UnsealError::WrongKey) => return Err(IdentityError::WrongKey),
                Err(UnsealError::Damaged) => {
                    return Err(IdentityError::DamagedSeal {
                        path: dir.join(KEY_FILE),
                    });
                }
            },
        };
        let credentials = Credentials {
            key_pem: key_pem.into(),
            certificate_pem: read_required(dir, "cert.pem")?,
            root_pem: read_required(dir, "ca.pem")?,
        };
        LiveCredentials::new(&credentials).map_err(|source| IdentityError::Damaged {
            dir: dir.to_owned(),
            source,
        })?;
        // Take the role from the certificate. A renewal does not rewrite `node.json`, whose role may
        // therefore be out of date.
        if let Ok(Principal::Node { role, .. }) = credentials.identity().map(|identity| identity.party) {
            membership.role = role;
        }
        Ok(Some(Self {
            membership,
            credentials,
            unlock_key,
        }))
    }

    /// Sets a renewed certificate for the same key, and the role that it was issued for.
    pub fn set_renewed(&mut self, credentials: Credentials, role: Role) {
        self.credentials = credentials;
        self.membership.role = role;
    }

    /// Writes the whole identity; the node is a member once this returns.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        self.save_credentials(dir)?;
        if let Some(created) = creation_time(dir) {
            write_file(&dir.join(HOME_FILE), created.as_bytes())?;
        }
        self.save_membership(dir)
    }

    /// Writes `node.json`.
    pub fn save_membership(&self, dir: &Path) -> Result<(), IdentityError> {
        let path = dir.join("node.json");
        let text = serde_json::to_vec_pretty(&self.membership).map_err(|source| IdentityError::Parse {
            path: path.clone(),
            source,
        })?;
        write_file(&path, &text)?;
        Ok(())
    }

    /// Writes a renewed certificate, and then the roots. In a rotation, the stored roots already include its issuer.
    pub fn save_certificate(&self, dir: &Path) -> Result<(), IdentityError> {
        write_file(&dir.join("cert.pem"), self.credentials.certificate_pem.as_bytes())?;
        write_file(&dir.join("ca.pem"), self.credentials.root_pem.as_bytes())?;
        Ok(())
    }

    /// Rewrites the private key, sealed with `unlock_key`, or in plain text if that is `None`.
    pub fn seal_key(&mut self, dir: &Path, unlock_key: Option<UnlockKey>) -> Result<(), IdentityError> {
        self.save_key(dir, unlock_key.as_ref())?;
        self.unlock_key = unlock_key;
        Ok(())
    }

    fn save_key(&self, dir: &Path, unlock_key: Option<&UnlockKey>) -> Result<(), FileError> {
        let cluster = &self.membership.cluster;
        key_file::write(
            &dir.join(KEY_FILE),
            &self.credentials.key_pem,
            cluster,
            unlock_key,
        )
    }

    fn save_credentials(&self, dir: &Path) -> Result<(), IdentityError> {
        self.save_key(dir, self.unlock_key.as_ref())?;
        self.save_certificate(dir)
    }
}

/// Fails if the directory is a copy, that is, if its creation time differs from the recorded one.
fn reject_copy(dir: &Path) -> Result<(), IdentityError> {
    let home = dir.join(HOME_FILE);
    let recorded = read_file(&home)?;
    let created = creation_time(dir);
    if recorded
        .filter(|text| text.bytes().any(|byte| byte != 0))
        .zip(created)
        .is_none_or(|(recorded, created)| recorded == created)
    {
        return Ok(());
    }
    let dir = dir.to_owned();
    Err(IdentityError::Copied { dir, home })
}

/// Returns a directory's creation time in nanoseconds since the Unix epoch, if the file system records it.
fn creation_time(dir: &Path) -> Option<String> {
    let created = std::fs::metadata(dir).ok()?.created().ok()?;
    let since = created.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(since.as_nanos().to_string())
}

fn read_required(dir: &Path, name: &str) -> Result<String, IdentityError> {
    let path = dir.join(name);
    read_file(&path)?.ok_or(IdentityError::Missing { path })
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::identity::{Identity as CertificateIdentity, LEAF_LIFETIME, NewKey, Root};
    use shoal_core::model::{IdGen, WallTime};

    fn identity() -> Identity {
        let mut ids = IdGen::from_number(1);
        let cluster = ClusterId::mint(&mut ids);
        let node = NodeId::mint(&mut ids);
        let root = Root::generate(&cluster, WallTime(0)).unwrap();
        let key = NewKey::generate().unwrap();
        let named = CertificateIdentity::node(cluster.clone(), node.clone(), Role::Manager);
        let certificate = root
            .issue(&key.csr_pem, &named, WallTime(0), LEAF_LIFETIME)
            .unwrap();
        Identity {
            membership: Membership::new(cluster, node, Role::Manager),
            credentials: key.into_credentials(certificate, root.certificate_pem().to_owned()),
            unlock_key: None,
        }
    }

    #[test]
    fn identity_exists_only_when_complete() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Identity::load(dir.path(), None).unwrap().is_none());
        let created = identity();
        created.save_credentials(dir.path()).unwrap();
        assert!(
            Identity::load(dir.path(), None).unwrap().is_none(),
            "not a member without node.json"
        );
        created.save(dir.path()).unwrap();
        let loaded = Identity::load(dir.path(), None).unwrap().unwrap();
        assert_eq!(loaded.membership, created.membership);
        assert_eq!(
            loaded.credentials.certificate_pem,
            created.credentials.certificate_pem
        );
        std::fs::remove_file(dir.path().join("key.pem")).unwrap();
        let error = Identity::load(dir.path(), None).unwrap_err().to_string();
        assert!(error.contains("key.pem is missing"), "{error}");
    }

    #[test]
    fn a_sealed_identity_opens_only_with_its_unlock_key() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let old = UnlockKey::from_cluster("old");
        let new = UnlockKey::from_cluster("new");
        let load = |key: &Option<UnlockKey>| Identity::load(dir, key.clone()).map(Option::unwrap);
        let mut created = identity();
        created.save(dir).unwrap();
        created.seal_key(dir, old.clone()).unwrap();
        for entry in std::fs::read_dir(dir).unwrap() {
            let content = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            assert!(!content.contains("PRIVATE KEY"), "{content}");
        }
        assert!(matches!(load(&None), Err(IdentityError::Locked)));
        assert!(matches!(load(&new), Err(IdentityError::WrongKey)));
        // Make the key rotation fail by putting a directory where its temporary file goes. The old key must
        // still work.
        std::fs::create_dir(dir.join("key.new")).unwrap();
        created.seal_key(dir, new.clone()).unwrap_err();
        assert_eq!(created.unlock_key, old);
        assert_eq!(
            load(&old).unwrap().credentials.key_pem,
            created.credentials.key_pem
        );
        std::fs::remove_dir(dir.join("key.new")).unwrap();
        created.seal_key(dir, new.clone()).unwrap();
        assert!(matches!(load(&old), Err(IdentityError::WrongKey)));
        assert_eq!(load(&new).unwrap().unlock_key, new);
        std::fs::write(dir.join(KEY_FILE), "shoal locked key 1\nxyz").unwrap();
        assert!(matches!(load(&new), Err(IdentityError::DamagedSeal { .. })));
        created.seal_key(dir, None).unwrap();
        assert_eq!(load(&new).unwrap().unlock_key, None);
    }

    #[test]
    fn rejects_copied_identity() {
        let dir = tempfile::tempdir().unwrap();
        identity().save(dir.path()).unwrap();
        let at = creation_time(dir.path()).expect("the file system records creation times");
        // Timestamps are coarse, so create directories until one has a different creation time.
        let copy = std::iter::repeat_with(|| tempfile::tempdir().unwrap());
        let copy = { copy }
            .find(|copy| creation_time(copy.path()).as_ref() != Some(&at))
            .unwrap();
        for entry in std::fs::read_dir(dir.path()).unwrap() {
            let path = entry.unwrap().path();
            std::fs::copy(&path, copy.path().join(path.file_name().unwrap())).unwrap();
        }
        let refused = Identity::load(copy.path(), None).unwrap_err();
        assert!(matches!(refused, IdentityError::Copied { .. }), "{refused}");
        // By removing `HOME_FILE`, an operator confirms that the copy is a restored backup.
        std::fs::remove_file(copy.path().join(HOME_FILE)).unwrap();
        assert!(Identity::load(copy.path(), None).unwrap().is_some());
        assert!(Identity::load(dir.path(), None).unwrap().is_some());
    }

    #[test]
    fn damaged_credentials_error_names_directory() {
        let dir = tempfile::tempdir().unwrap();
        identity().save(dir.path()).unwrap();
        let other = identity();
        for (name, text) in [
            ("key.pem", "garbage"),
            ("cert.pem", ""),
            ("ca.pem", "x"),
            ("key.pem", other.credentials.key_pem.as_str()),
        ] {
            let path = dir.path().join(name);
            let before = std::fs::read(&path).unwrap();
            std::fs::write(&path, text).unwrap();
            let error = Identity::load(dir.path(), None).unwrap_err();
            assert!(matches!(error, IdentityError::Damaged { .. }), "{name}: {error}");
            assert!(
                error.to_string().contains(&dir.path().display().to_string()),
                "{error}"
            );
            std::fs::write(&path, before).unwrap();
        }
        assert!(Identity::load(dir.path(), None).unwrap().is_some());
    }

    #[test]
    fn rejects_newer_or_malformed_membership() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.json");
        std::fs::write(&path, "{\"version\":99}").unwrap();
        assert!(matches!(
            Identity::load(dir.path(), None),
            Err(IdentityError::Newer { found: 99, .. })
        ));
        std::fs::write(&path, "{").unwrap();
        assert!(matches!(
            Identity::load(dir.path(), None),
            Err(IdentityError::Parse { .. })
        ));
    }
}
