//! Checks that no process starts beside a writer of its volume, unless the deployed specs declare both.

use crate::{
    operator::RENAMED_SUFFIX,
    worker::{Process, Worker},
};
use shoal_core::{
    model::{MountSource, Service, UpdateOrder},
    store::StoreView,
};

/// Checks a process that the worker has just started. `view` is the state that the worker last received.
pub(crate) fn check_start(view: &StoreView, worker: &Worker, process: &Process) -> Result<(), String> {
    if process.is_manual {
        return Ok(());
    }
    let Some((volume, _)) = &process.volume else {
        return Ok(());
    };
    let mut others = worker.processes().filter(|other| {
        other.task != process.task
            && !other.is_manual
            && other.volume.as_ref().is_some_and(|(name, _)| name == volume)
    });
    match others.find(|other| !is_declared(view, volume, process, other)) {
        Some(other) => Err(format!(
            "task {} is an undeclared second writer of {volume}, beside task {}",
            process.task, other.task
        )),
        None => Ok(()),
    }
}

fn is_declared(view: &StoreView, volume: &str, new: &Process, old: &Process) -> bool {
    let service = view.service(&new.service);
    let other = view.service(&old.service);
    if new.service != old.service {
        return service.zip(other).is_some_and(|(service, other)| {
            mounts(service, volume) && mounts(other, volume) && original_name(service) != original_name(other)
        });
    }
    // A scale-down or a removal takes effect with the entry that stops the surplus tasks.
    let is_wanted = view.task(&old.task).is_some_and(|task| task.is_wanted());
    match service.map(|service| &service.spec) {
        None => is_wanted,
        Some(spec) if new.slot == old.slot => {
            [spec.update.order, spec.rollback.order].contains(&UpdateOrder::StartFirst)
        }
        Some(spec) => is_wanted || spec.mode.replicas() > Some(1),
    }
}

fn mounts(service: &Service, volume: &str) -> bool {
    let mut mounts = service.spec.task.container.mounts.iter();
    mounts.any(|mount| match &mount.source {
        MountSource::Volume { name, .. } => name.as_deref() == Some(volume),
        MountSource::Bind { path, .. } => path == volume,
        MountSource::Tmpfs { .. } | MountSource::Image { .. } => false,
    })
}

/// Returns the name before a rename. No file of the operator has a service under both names.
fn original_name(service: &Service) -> &str {
    service.spec.name.trim_end_matches(RENAMED_SUFFIX)
}
