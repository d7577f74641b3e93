//! Bootstraps a cluster: creates its root CA, the first node's certificate and the first log entry.
//!
//! Called once, by `cluster init` or the first start of `dev up`. Everything is created in a staging
//! directory next to the manager's own. The cluster exists once the caller has stored the identity;
//! `Manager::start` then moves the directory into place. A crash before that leaves nothing that affects a
//! retry.

pub(crate) mod pools;

pub use pools::{PoolsError, RequestedPools};

use crate::{
    authority::{ExternalCaError, cfssl},
    driver::{self, DriverConfig, DriverExit, WriteError, wall_now},
    storage::{ClusterKey, Storage, StorageError, StorageOwner, WrappingKey},
    transport::Outbox,
};
use ipnet::IpNet;
use rand::{TryRngCore as _, rngs::OsRng};
use serde::{Deserialize, Serialize};
use shoal_api::identity::{
    Credentials, ExternalRequest, Identity, IdentityError, NewKey, Root, check_external_root, new_secret,
};
use shoal_core::{
    model::{
        AddressPools, Availability, Cluster, ClusterId, ClusterSpec, ClusterStatus, IdGen, JoinTokens,
        Labels, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus, Role, Timestamp,
    },
    request::Request,
    store::{ENTRY_VERSION, transfer::NodeContainers},
};
use shoal_machine::{CorePlanning, MachineConfig, ProtobufCodec};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::timeout;

/// The timeout for the first write. A sole member leads immediately, so only a hanging disk takes this long.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of random bits in a Raft id. Enough that no two members of a cluster share one. An id is never 0.
const RAFT_ID_BITS: u64 = 63;

/// The parameters for bootstrapping a cluster.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// `<state>/raft`. Must be missing or empty.
    pub dir: PathBuf,
    /// The cluster's settings, validated by the caller. Its pools are replaced by those chosen for `pools`.
    pub spec: ClusterSpec,
    /// The manager's advertised `host:port`.
    pub address: String,
    pub availability: Availability,
    pub pools: RequestedPools,
    /// This host's routes, which the pools must avoid.
    pub routes: Vec<IpNet>,
    /// The containers that the node brings from its previous cluster.
    pub containers: NodeContainers,
}

/// A bootstrapped cluster. It exists once `credentials` are stored.
#[derive(Debug)]
pub struct BootstrappedCluster {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Fixed for the lifetime of the cluster.
    pub pools: AddressPools,
    /// Keep the private key across renewals: it also wraps the keys in the manager's directory.
    pub credentials: Credentials,
}

/// The reason why bootstrapping failed.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{path} already holds a manager's log, but no identity to read it with: move it away first")]
    Occupied { path: PathBuf },
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Pools(#[from] PoolsError),
    #[error("cannot get random bytes from the system: {0}")]
    Random(String),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "expected the root certificate that the external CA signs with, found none: add cacert=FILE to --external-ca of `shoal cluster init`"
    )]
    NoExternalRoot,
    #[error(transparent)]
    ExternalCa(#[from] ExternalCaError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Start(#[from] driver::StartError),
    #[error("the cluster's first entries could not be written")]
    Write(#[from] WriteError),
    #[error("the first entry could not be written: {0}")]
    DriverExited(String),
    #[error("the first entry was not written to disk within {} s", FIRST_WRITE_TIMEOUT.as_secs())]
    Timeout,
}

/// The identity of the member that owns a data directory. Stored unencrypted next to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberInfo {
    pub(crate) version: u32,
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: u64,
    /// Whether the member joined an existing cluster, and so learns the membership from the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) joined: bool,
}

impl MemberInfo {
    /// Returns the initial voters: this member if it bootstrapped the cluster, otherwise none.
    pub(crate) fn first_voters(&self) -> Vec<u64> {
        if self.joined {
            Vec::new()
        } else {
            vec![self.raft_id]
        }
    }
}

pub(crate) const MEMBER_FILE: &str = "member.json";
pub(crate) const MEMBER_VERSION: u32 = 1;

/// Returns the staging directory in which a cluster is bootstrapped.
pub(crate) fn staging_dir(dir: &Path) -> PathBuf {
    dir.with_extension("founding")
}

fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> BootstrapError + 'a {
    move |source| BootstrapError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

/// Returns whether the directory is missing or empty.
pub(crate) fn is_empty(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Fails if the directory has a manager's data.
pub(crate) fn check_empty(dir: &Path) -> Result<(), BootstrapError> {
    if is_empty(dir).map_err(io_error("read", dir))? {
        Ok(())
    } else {
        Err(BootstrapError::Occupied { path: dir.to_owned() })
    }
}

/// Creates an empty staging directory next to `dir`.
pub(crate) fn create_staging_dir(dir: &Path) -> Result<PathBuf, BootstrapError> {
    let dir = staging_dir(dir);
    match fs::remove_dir_all(&dir) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(io_error("remove", &dir)(error)),
    }
    fs::create_dir_all(&dir).map_err(io_error("make", &dir))?;
    Ok(dir)
}

/// Bootstraps a single-node cluster. Nothing outside `<dir>.founding` is modified.
pub async fn bootstrap(config: BootstrapConfig) -> Result<BootstrappedCluster, BootstrapError> {
    check_empty(&config.dir)?;
    let pools = config.pools.choose(&config.routes, random_bits()?)?;

    let mut ids = IdGen::new(rand::random());
    let cluster = ClusterId::mint(&mut ids);
    let node = NodeId::mint(&mut ids);
    let identity = Identity::node(cluster.clone(), node.clone(), Role::Manager);
    let spec = ClusterSpec {
        pools: pools.clone(),
        ..config.spec.clone()
    };
    let (credentials, root) = first_credentials(&spec, &identity).await?;
    let dir = create_staging_dir(&config.dir)?;

    let member = MemberInfo {
        version: MEMBER_VERSION,
        cluster: cluster.clone(),
        raft_id: new_raft_id(),
        joined: false,
    };
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    let sealed = ClusterKey::load_or_create(&dir, cluster.as_str(), &wrapping)?;
    let first = Request::Bootstrap {
        cluster: Box::new(Cluster {
            id: cluster.clone(),
            meta: Meta::default(),
            spec,
            status: ClusterStatus {
                root_certificate: credentials.root_pem.clone(),
                sealed_root_key: root.map_or_else(Vec::new, |root| sealed.seal(root.key_pem().as_bytes())),
                join_tokens: JoinTokens {
                    worker: new_secret(&mut ids),
                    manager: new_secret(&mut ids),
                },
                ..ClusterStatus::default()
            },
        }),
        node: Box::new(first_node(&node, &member, &config.address, config.availability)),
    };
    let import = (!config.containers.is_empty()).then(|| Request::AsNode {
        node: node.clone(),
        request: Box::new(Request::ImportContainers(config.containers)),
    });
    write_first_entries(&dir, &member, &wrapping, (first, import), ids).await?;
    write_member(&dir, &member)?;
    Ok(BootstrappedCluster {
        cluster,
        node,
        pools,
        credentials,
    })
}

/// Returns the first manager's credentials and the new root that signed them, unless an external CA did.
async fn first_credentials(
    spec: &ClusterSpec,
    identity: &Identity,
) -> Result<(Credentials, Option<Root>), BootstrapError> {
    let key = NewKey::generate()?;
    let now = wall_now();
    let cas = &spec.external_cas;
    if cas.is_empty() {
        let root = Root::generate(&identity.cluster, now)?;
        let certificate = root.issue(&key.csr_pem, identity, now, spec.certificate_life)?;
        return Ok((
            key.into_credentials(certificate, root.certificate_pem().to_owned()),
            Some(root),
        ));
    }
    let with_root = cas.iter().find(|ca| !ca.certificate.is_empty());
    let root = &with_root.ok_or(BootstrapError::NoExternalRoot)?.certificate;
    check_external_root(root, now)?;
    let request = ExternalRequest::new(&key.csr_pem, identity, now)?;
    let certificate = cfssl::sign(cas, root, None, &request).await?;
    Ok((key.into_credentials(certificate, root.clone()), None))
}

/// Generates a Raft id for a new data directory. Ids are never reused.
pub(crate) fn new_raft_id() -> u64 {
    rand::random_range(1..1 << RAFT_ID_BITS)
}

/// Returns 40 random bits for the IPv6 pool, so that clusters that may later be interconnected get different
/// ranges.
fn random_bits() -> Result<[u8; 5], BootstrapError> {
    let mut bits = [0; 5];
    let filled = OsRng.try_fill_bytes(&mut bits);
    filled.map_err(|error| BootstrapError::Random(error.to_string()))?;
    Ok(bits)
}

pub(crate) fn first_node(
    id: &NodeId,
    member: &MemberInfo,
    address: &str,
    availability: Availability,
) -> Node {
    Node {
        id: id.clone(),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Manager,
            availability,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: "its session has not opened yet".to_owned(),
            since: wall_now(),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: Some(ManagerStatus {
            raft_id: member.raft_id,
            address: address.to_owned(),
            entry_version: ENTRY_VERSION,
        }),
        key_digest: None,
        root_step: 0,
    }
}

/// Runs the state machine just long enough to write the first entry, and a second one if given.
async fn write_first_entries(
    dir: &Path,
    member: &MemberInfo,
    wrapping: &WrappingKey,
    (first, second): (Request, Option<Request>),
    ids: IdGen,
) -> Result<(), BootstrapError> {
    let owner = StorageOwner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    let (handle, exit) = driver::start(DriverConfig {
        machine: MachineConfig::new(member.raft_id, member.raft_id, ids),
        first_voters: vec![member.raft_id],
        codec: || Box::new(ProtobufCodec),
        planning: Box::new(CorePlanning::new()),
        storage: Storage::open(dir, owner, wrapping)?,
        outbox: Outbox::default(),
        workers: tokio::runtime::Handle::current(),
    })?;
    let written = timeout(FIRST_WRITE_TIMEOUT, async {
        let mut leader = handle.leader();
        // An error means that the driver has exited. The write reports the reason.
        drop(leader.wait_for(|leader| leader.established).await);
        let response = handle.propose_unattended(first, None).await?;
        match second {
            Some(second) => handle.propose_unattended(second, None).await,
            None => Ok(response),
        }
    });
    let written = written.await;
    handle.stop().await;
    let exit = exit
        .await
        .map_err(|error| BootstrapError::DriverExited(error.to_string()))?;
    match written {
        Err(_elapsed) => Err(BootstrapError::Timeout),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(WriteError::Stopped)) => Err(match exit {
            DriverExit::Storage(error) => BootstrapError::Storage(error),
            DriverExit::Stopped(reason) => BootstrapError::DriverExited(reason.to_string()),
        }),
        Ok(Err(error)) => Err(error.into()),
    }
}

pub(crate) fn write_member(dir: &Path, member: &MemberInfo) -> Result<(), BootstrapError> {
    let path = dir.join(MEMBER_FILE);
    let text = serde_json::to_vec(member).map_err(|error| io_error("write", &path)(error.into()))?;
    fs::write(&path, text).map_err(io_error("write", &path))?;
    for path in [path.as_path(), dir] {
        let synced = fs::File::open(path).and_then(|file| file.sync_all());
        synced.map_err(io_error("sync", path))?;
    }
    Ok(())
}
