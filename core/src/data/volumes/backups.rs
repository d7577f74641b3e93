//! Finds the backup policy, the hooks and the repository of a volume, and the volumes of lost nodes.

use super::{
    has,
    holds::{is_deleted, is_lost},
    identity,
    policy::{Ownership, combine},
    raw_names, reports, usage,
};
use crate::{
    model::{
        Backup, BackupHooks, BackupPolicy, BackupStore, DataName, NodeId, NodeState, OperationKind, Service,
        StackSpec, VolumeOperation, VolumeReplica, templates,
    },
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, resolve},
};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The backup policy of each volume that has one, by node and name.
pub type Policies = BTreeMap<NodeId, BTreeMap<String, BackupPolicy>>;

/// The repository of one replica of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSource {
    pub name: String,
    pub replica: u32,
    pub store: Arc<BackupStore>,
}

impl BackupSource {
    /// Returns the repository's path in the store.
    pub fn path(&self) -> String {
        repository_path(&self.name, self.replica)
    }
}

pub fn repository_path(name: &str, replica: u32) -> String {
    if DataName::parse(name).is_volume() {
        return format!("volumes/{name}/{replica}");
    }
    let base = name.rsplit('/').next().unwrap_or_default();
    let base: String = base
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
        .take(64)
        .collect();
    let hash: String = Sha256::digest(name)
        .iter()
        .take(6)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("folders/{base}-{hash}/{replica}")
}

/// Returns the name and number of the replica whose repository is at `path`. A folder's name is known only if its
/// backups or the cluster have recorded it.
pub fn replica_at(view: &StoreView, path: &str, backups: &[Backup]) -> (Option<String>, u32) {
    let (parent, number) = path.rsplit_once('/').unwrap_or_default();
    let number = number.parse().unwrap_or(0);
    let saved = backups
        .iter()
        .filter_map(|backup| Some(backup.lineage.as_ref()?.name.as_str()));
    let recorded = view.cluster_volumes().map(|volume| volume.name.as_str());
    let mut names = parent
        .strip_prefix("volumes/")
        .into_iter()
        .chain(saved)
        .chain(recorded);
    (
        names
            .find(|name| repository_path(name, number) == path)
            .map(str::to_owned),
        number,
    )
}

pub fn check_store_exists<'a>(view: &'a StoreView, name: &str) -> Result<&'a Arc<BackupStore>, Rejection> {
    view.backup_store(name).ok_or_else(|| {
        Rejection::new(RejectionCode::NotFound, format!("no backup store {name:?}"))
            .with_hint("`shoal backup store ls` lists the stores, and `shoal backup store create` adds one")
    })
}

/// Returns the named store, or else the cluster's only one.
pub fn store_or_only<'a>(view: &'a StoreView, name: Option<&str>) -> Result<&'a Arc<BackupStore>, Rejection> {
    let mut stores = view.backup_stores();
    match (name, stores.next(), stores.next()) {
        (Some(name), ..) => check_store_exists(view, name),
        (None, Some(only), None) => Ok(only),
        (None, None, _) => Err(
            Rejection::new(RejectionCode::NotFound, "the cluster has no backup store")
                .with_hint("add one with `shoal backup store create`"),
        ),
        (None, Some(_), Some(_)) => Err(Rejection::new(
            RejectionCode::Invalid,
            "the cluster has several backup stores",
        )
        .with_hint("name one with --from or --to, or check the volume's name")),
    }
}

/// Returns the policies of a compose file.
pub(crate) fn stack_policies(spec: &StackSpec) -> impl Iterator<Item = &BackupPolicy> {
    spec.backups.default.iter().chain(spec.backups.volumes.values())
}

/// Returns the policy of every volume: its own, or else the combination of those of the stacks that mount it.
pub fn policies(view: &StoreView) -> Policies {
    let mut claims = BTreeMap::<_, Vec<_>>::new();
    for stack in view
        .stacks()
        .filter(|stack| stack_policies(&stack.spec).next().is_some())
    {
        let backups = &stack.spec.backups;
        let services = view.services_of_stack(&stack.id);
        for user in services.flat_map(|service| usage::users_of_service(view, service)) {
            let container = &user.service.spec.task.container;
            let expand = |raw: &str| {
                templates::volume_name(view, (&user.service.id, &user.slot), Some(&user.node), raw)
            };
            let written =
                BTreeMap::from_iter(raw_names(container).filter_map(|raw| Some((expand(raw)?, raw))));
            for name in &user.volumes {
                let raw = written.get(name).copied().unwrap_or(name);
                if let Some(policy) = backups.volumes.get(raw).or(backups.default.as_ref()) {
                    let claim = (Ownership::of(&stack.spec.name, container, raw), policy);
                    claims
                        .entry((user.node.clone(), name.clone()))
                        .or_default()
                        .push(claim);
                }
            }
        }
    }
    let mut policies = Policies::new();
    for ((node, name), claims) in claims {
        let combined = combine(view, &name, &claims).map(|policy| (name, policy));
        policies.entry(node).or_default().extend(combined);
    }
    for (volume, policy) in view
        .cluster_volumes()
        .filter_map(|volume| Some((volume, volume.policy.as_ref()?)))
    {
        for node in view.nodes().filter(|node| has(view, node, &volume.name)) {
            policies
                .entry(node.id.clone())
                .or_default()
                .insert(volume.name.clone(), policy.clone());
        }
    }
    policies
}

/// Returns the hooks of a backup, by the name of the service that runs them. The empty name stands for any
/// container that mounts the volumes.
pub fn hooks(view: &StoreView, operation: &VolumeOperation) -> Vec<(String, BackupHooks)> {
    let names: BTreeSet<String> = operation
        .volumes
        .iter()
        .map(|volume| volume.name.clone())
        .collect();
    let of_service = |service: &Service| {
        let stack = &view.stack(service.stack.as_ref()?)?.spec;
        let hooks = stack
            .backups
            .hooks
            .get(service.spec.name.strip_prefix(&stack.name)?.strip_prefix('_')?)?;
        Some((service.spec.name.clone(), hooks.clone()))
    };
    let users = usage::users_on(view, &operation.node);
    let users = users.iter().filter(|user| !user.volumes.is_disjoint(&names));
    let of_services: BTreeMap<_, _> = users.filter_map(|user| of_service(user.service)).collect();
    let volumes = names.iter().filter_map(|name| view.cluster_volume(name));
    let own = volumes.map(|volume| (String::new(), volume.hooks.clone()));
    own.chain(of_services)
        .filter(|(_, hooks)| *hooks != BackupHooks::default())
        .collect()
}

/// Returns the repository of a volume. `replica` and `store` are needed only if there is a choice.
pub fn source(
    view: &StoreView,
    name: &str,
    replica: Option<u32>,
    store: Option<&str>,
) -> Result<BackupSource, Rejection> {
    let replicas = view.cluster_volume(name).map(|volume| &volume.replicas);
    let mut known = replicas.into_iter().flatten();
    let number = match (replica, known.next(), known.next()) {
        (Some(number), ..) | (None, Some((&number, _)), None) => number,
        (None, None, _) => 1,
        (None, Some(_), Some(_)) => {
            let list = replicas
                .into_iter()
                .flatten()
                .map(|(number, it)| format!("{number} on {}", it.hostname));
            let message = format!(
                "volume {name} has several replicas: {}",
                Vec::from_iter(list).join(", ")
            );
            return Err(
                Rejection::new(RejectionCode::Invalid, message).with_hint("choose one with --replica")
            );
        }
    };
    let record = replicas.and_then(|replicas| replicas.get(&number));
    let used = record
        .map(|it| it.backup.store.as_str())
        .filter(|store| view.backup_store(store).is_some());
    let policies = policies(view);
    let planned = policies
        .values()
        .find_map(|of_node| Some(of_node.get(name)?.store.as_str()));
    Ok(BackupSource {
        name: name.to_owned(),
        replica: number,
        store: Arc::clone(store_or_only(view, store.or(used).or(planned))?),
    })
}

/// Returns the other replicas that may have been backed up together with these: those that the same tasks use, and those whose
/// last backup is from the same instant. A volume that a user has deleted on its own is left out.
pub fn companions(view: &StoreView, named: &BTreeMap<&str, u32>) -> BTreeMap<String, u32> {
    let instant = |replica: &VolumeReplica| {
        replica
            .backup
            .last
            .as_ref()
            .map(|last| (last.generation, last.time))
    };
    let mut found = BTreeMap::new();
    for (name, number) in named {
        let Some(own) = view
            .cluster_volume(name)
            .and_then(|volume| volume.replicas.get(number))
        else {
            continue;
        };
        let group = usage::group(&usage::users_on(view, &own.node), [(*name).to_owned()].into());
        for other in view
            .cluster_volumes()
            .filter(|other| !named.contains_key(other.name.as_str()))
        {
            if let Some((number, replica)) = other.replica_on(&own.node)
                && instant(replica)
                    .is_some_and(|last| group.contains(&other.name) || Some(last) == instant(own))
                && (!is_deleted(view, &own.node, &other.name) || is_deleted(view, &own.node, name))
            {
                found.insert(other.name.clone(), number);
            }
        }
    }
    found
}

/// Returns whether the target of a restore or move has reported its copies. It may first report one with a
/// provisional identity, which would begin a new history if the operation had already ended.
pub fn is_installed(view: &StoreView, operation: &VolumeOperation) -> bool {
    let volumes = operation.volumes.iter();
    let mut copies = volumes.filter(|it| operation.kind == OperationKind::Move || it.has_files_to_restore());
    view.node(&operation.node).is_some_and(|node| {
        copies.all(|copy| {
            let ids = identity::of(node, &copy.name).zip(copy.data.as_ref());
            reports(node, &copy.name)
                && !identity::is_missing(node, &copy.name)
                && ids.is_none_or(|(reported, expected)| reported == expected)
        })
    })
}

/// Normalises the path of a partial restore. A leading slash stands for the volume's top directory.
pub fn parse_restored_path(text: &str) -> Result<String, Rejection> {
    /// Linux's `PATH_MAX`.
    const MAX_BYTES: usize = 4096;
    let parts: Vec<_> = text
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    if parts.is_empty() || parts.contains(&"..") || text.contains('\0') || text.len() > MAX_BYTES {
        let found: String = text.chars().take(200).collect();
        let message = format!(
            "expected a path inside the volume, without \"..\" and of at most {MAX_BYTES} bytes, found {found:?}"
        );
        return Err(Rejection::new(RejectionCode::Invalid, message));
    }
    Ok(parts.join("/"))
}

/// Returns the node that lists and expires the backups of `own`: that node if it is ready, or else a manager.
pub fn repository_node(view: &StoreView, own: &NodeId) -> NodeId {
    let mut nodes = view.node(own).into_iter().chain(view.managers());
    let ready = nodes.find(|node| node.status.state == NodeState::Ready);
    ready.map_or(own, |node| &node.id).clone()
}

/// Volumes of a lost node that must be restored together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostGroup {
    pub node: NodeId,
    pub hostname: String,
    /// Each volume's replica number, or `None` if it has never been backed up.
    pub volumes: BTreeMap<String, Option<u32>>,
}

/// Returns the volumes that services need from the lost node with this name or id, or from all lost nodes, and
/// the other ones there that have a backup and were not deleted.
pub fn lost_groups(view: &StoreView, reference: Option<&str>) -> Result<Vec<LostGroup>, Rejection> {
    let mut nodes: BTreeMap<NodeId, String> = BTreeMap::new();
    for replica in view.cluster_volumes().flat_map(|volume| volume.replicas.values()) {
        nodes.insert(replica.node.clone(), replica.hostname.clone());
    }
    nodes.extend(view.nodes().map(|node| (node.id.clone(), node.name().to_owned())));
    nodes.retain(|id, name| {
        is_lost(view, id) && reference.is_none_or(|it| it == name || id.as_str().starts_with(it))
    });
    if let Some(reference) = reference
        && nodes.is_empty()
    {
        let node = resolve::node(view, reference)?;
        let hint = match node.status.state {
            NodeState::Ready => "`shoal volume move` moves a volume without losing anything",
            NodeState::Unknown | NodeState::Down => "wait until `shoal node ls` shows it as down",
        };
        return Err(
            Rejection::new(RejectionCode::InUse, format!("node {} is not down", node.name())).with_hint(hint),
        );
    }
    let policies = policies(view);
    let mut lost = Vec::new();
    for (node, hostname) in nodes {
        let record = |name: &str| view.cluster_volume(name)?.replica_on(&node);
        // A restored cluster may have no record of a volume whose first backup was made later.
        let has_policy = |name: &str| {
            policies
                .get(&node)
                .is_some_and(|of_node| of_node.contains_key(name))
        };
        let users = usage::users_on(view, &node);
        let unrecorded = |name: &str| {
            let number = usage::slot_number(&users, name).unwrap_or(1);
            view.cluster_volume(name)
                .is_none_or(|volume| !volume.replicas.contains_key(&number))
                .then_some(number)
        };
        let replica = |name: &str| match record(name) {
            Some((number, replica)) => (replica.backup.last.is_some() || has_policy(name)).then_some(number),
            None => {
                let number = unrecorded(name)?;
                has_policy(name).then_some(number)
            }
        };
        let recorded = view.cluster_volumes().map(|volume| volume.name.clone());
        let names = recorded.filter(|name| replica(name).is_some() && !is_deleted(view, &node, name));
        let names = names
            .chain(usage::pinning_groups(view, &node).into_iter().flatten())
            .collect();
        lost.extend(usage::groups(&users, names).into_iter().map(|group| {
            LostGroup {
                node: node.clone(),
                hostname: hostname.clone(),
                volumes: group
                    .into_iter()
                    .map(|name| (name.clone(), replica(&name)))
                    .collect(),
            }
        }));
    }
    Ok(lost)
}
