//! Warns about a new service that looks like an existing one under another name, and may write to its data.
//!
//! `second_writers` refuses the cases that a stack's file proves. Here, only the user knows whether both should run.

use super::{Response, second_writers::is_active};
use crate::{
    data::volumes::{
        warnings::is_system,
        writers::{writable_mounts, writes},
    },
    model::{RUN_OF, Service},
    store::{Change, Object, StoreView},
};
use std::collections::BTreeMap;

pub(super) fn add(response: &mut Response, before: &StoreView, after: &StoreView, changes: &[Change]) {
    let (Response::Service { warnings, .. } | Response::Stack { warnings, .. }) = response else {
        return;
    };
    let mut created: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for change in changes {
        if let Change::Put(Object::Service(new)) = change
            && before.service(&new.id).is_none()
            && is_writer(new)
        {
            created
                .entry(&new.spec.task.container.image)
                .or_default()
                .push(new);
        }
    }
    if created.is_empty() {
        return;
    }
    for old in after
        .services()
        .filter(|old| is_writer(old) && before.service(&old.id).is_some())
    {
        let mut similar = created
            .get(old.spec.task.container.image.as_str())
            .into_iter()
            .flatten();
        if let Some((new, data)) = similar.find_map(|new| Some((new, inherited_data(after, old, new)?))) {
            let (old, new) = (&old.spec.name, &new.spec.name);
            warnings.push(format!(
                "{old} runs the same program as {new}, and keeps writing to {data}; if {new} replaces it, run \
                 `shoal service rm {old}` now, because two writers can corrupt a database"
            ));
        }
    }
}

fn is_writer(service: &Service) -> bool {
    let spec = &service.spec;
    writes(&spec.task.container)
        && spec.own.is_none()
        && !spec.labels.contains_key(RUN_OF)
        && service.removal.is_none()
}

/// Returns data of `old` that `new` appears to take over. Both have the same image.
fn inherited_data<'a>(view: &StoreView, old: &'a Service, new: &Service) -> Option<&'a str> {
    let [old_program, new_program] = [old, new].map(|service| {
        let task = &service.spec.task;
        (
            &task.container.command,
            &task.container.args,
            &task.placement.constraints,
        )
    });
    let stack = new
        .stack
        .as_ref()
        .filter(|_| new.stack == old.stack)
        .and_then(|id| view.stack(id));
    let is_listed = |service: &Service| {
        stack.is_some_and(|stack| {
            stack
                .spec
                .services
                .values()
                .any(|spec| spec.name == service.spec.name)
        })
    };
    if old_program != new_program || (is_listed(old) && is_listed(new)) || !is_active(view, old) {
        return None;
    }
    let mut data = writable_mounts(&old.spec.task.container)
        .filter(|(data, _)| !is_system(data) && !data.contains("{{"));
    // A file that replaces the service may also spell its data differently.
    let (data, _) = data.find(|(data, mount)| {
        writable_mounts(&new.spec.task.container).any(|(new_data, new_mount)| {
            new_mount.target == mount.target && (new_data == *data || is_listed(new))
        })
    })?;
    Some(data)
}
