//! Creates, changes and removes backup stores.
//!
//! The manager's I/O layer opens a store before it proposes a change. Removing a store deletes no backup.

use super::{
    Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    data::volumes::backups::{check_store_exists, stack_policies},
    model::BackupStore,
    request::{
        limits::MAX_BACKUP_STORES,
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::{ObjectKey, StoreView},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreChange {
    Create(BackupStore),
    /// Replaces the store of the same name, for example with new keys.
    Update(BackupStore),
    Remove {
        name: String,
    },
}

impl StoreChange {
    /// Validates the change against the cluster's state.
    pub fn check(&self, view: &StoreView) -> Result<(), Rejection> {
        let store = match self {
            Self::Remove { name } => return check_unused(view, name),
            Self::Update(store) => check_store_exists(view, &store.name).map(|_| store)?,
            Self::Create(store) => check_new(view, store).map(|()| store)?,
        };
        Rejection::from_field_errors(validate::backup::check_store(store)).map_or(Ok(()), Err)
    }
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &StoreChange) -> PlanResult<Response> {
    change.check(tx.base())?;
    match change {
        StoreChange::Create(store) | StoreChange::Update(store) => tx.put(store.clone()),
        StoreChange::Remove { name } => tx.delete(ObjectKey::BackupStore(name.clone())),
    }
    Ok(Response::Done)
}

fn check_new(view: &StoreView, store: &BackupStore) -> PlanResult<()> {
    if view.backup_store(&store.name).is_some() {
        let message = format!("backup store {:?} already exists", store.name);
        return Err(Rejection::new(RejectionCode::Conflict, message)
            .with_hint("change it with `shoal backup store update`"));
    }
    if view.backup_stores().count() >= MAX_BACKUP_STORES {
        let message = format!("a cluster has at most {MAX_BACKUP_STORES} backup stores");
        return Err(Rejection::new(RejectionCode::TooLarge, message));
    }
    Ok(())
}

fn check_unused(view: &StoreView, name: &str) -> PlanResult<()> {
    check_store_exists(view, name)?;
    let stacks = view
        .stacks()
        .filter(|stack| stack_policies(&stack.spec).any(|policy| policy.store == name));
    let volumes = view
        .cluster_volumes()
        .filter(|volume| volume.policy.as_ref().is_some_and(|policy| policy.store == name));
    let running = view
        .volume_operations()
        .filter(|operation| !operation.is_finished());
    let running = running.flat_map(|operation| &operation.volumes);
    let running = running.filter(|volume| volume.policy.as_ref().is_some_and(|policy| policy.store == name));
    let cluster = view.cluster().and_then(|cluster| cluster.spec.backup.as_ref());
    let cluster = cluster.filter(|policy| policy.store == name);
    let mut users = stacks
        .map(|stack| format!("the backups of stack {}", stack.spec.name))
        .chain(volumes.map(|volume| format!("the backups of volume {}", volume.name)))
        .chain(
            cluster.map(|_| "the cluster's backups; `shoal cluster update --no-backup` ends them".to_owned()),
        )
        .chain(running.map(|volume| format!("a running operation on volume {}", volume.name)));
    match users.next() {
        Some(user) => Err(Rejection::new(
            RejectionCode::InUse,
            format!("backup store {name:?} is needed for {user}"),
        )),
        None => Ok(()),
    }
}
