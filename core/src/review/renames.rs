//! Warns about a new service that looks like an existing one under another name, and may write to its data.
//!
//! `second_writers` refuses the cases that a stack's file proves. Here, only the user knows whether both should run.

use super::{Finding, FindingCode, Transition, data::is_system};
use crate::{
    data::volumes::{
        self,
        writers::{writable_mounts, writes},
    },
    model::{DataName, Service},
    request::second_writers::is_active,
    store::{StoreView, user_scope::stack_name},
};
use std::collections::BTreeMap;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let view = change.after;
    let mut findings = Vec::new();
    let is_new = |service: &Service| change.before.service(&service.id).is_none();
    let mut by_image = BTreeMap::<_, Vec<_>>::new();
    let mut by_key = BTreeMap::new();
    for new in change
        .written()
        .filter(|service| is_new(service) && is_writer(service))
    {
        by_image
            .entry(&new.spec.task.container.image)
            .or_default()
            .push(new);
        by_key.extend(key_in_file(view, new).map(|key| (key, new)));
    }
    if by_image.is_empty() {
        return findings;
    }
    for old in view
        .services()
        .filter(|service| is_writer(service) && !is_new(service))
    {
        let namesake = key_in_file(view, old).and_then(|key| by_key.get(key));
        let mut similar = by_image.get(&old.spec.task.container.image).into_iter().flatten();
        let name = &old.spec.name;
        if let Some((new, data)) =
            namesake.and_then(|new| Some((&new.spec.name, common_data(view, old, new)?)))
        {
            let noun = volumes::noun(data);
            let message = format!(
                "{new} writes to {noun} {data}, as {name} of another stack does; give each stack its own {noun}"
            );
            findings.push(FindingCode::SecondWriter.about(data, message));
        } else if let Some((new, data)) =
            similar.find_map(|new| Some((&new.spec.name, inherited_data(view, old, new)?)))
        {
            let message = format!(
                "{name} runs the same program as {new}, and keeps writing to {data}; two writers can corrupt a database, so \
                 if {new} replaces it, remove it with `shoal service rm {name}`, which keeps its data"
            );
            findings.push(FindingCode::SecondWriter.about(data, message));
        }
    }
    findings
}

/// Returns the service's name without its stack's prefix.
fn key_in_file<'a>(view: &StoreView, service: &'a Service) -> Option<&'a str> {
    service
        .spec
        .name
        .strip_prefix(stack_name(view, service.stack.as_ref()))?
        .strip_prefix('_')
}

/// Returns data that both services mount in the same place, as when one project is deployed under two names.
fn common_data<'a>(view: &StoreView, old: &'a Service, new: &Service) -> Option<&'a str> {
    let may_meet = view.nodes().any(|node| {
        [old, new]
            .iter()
            .all(|service| volumes::is_allowed(node, &service.spec.task))
    });
    let (data, _) = writable_mounts(&old.spec.task.container).find(|(data, mount)| {
        let name = DataName::parse(data);
        !data.contains("{{")
            && name.ties_to_node(view)
            && (name.is_volume() || !is_system(data))
            && new.spec.task.container.mounts.contains(mount)
    })?;
    may_meet.then_some(data)
}

fn is_writer(service: &Service) -> bool {
    let spec = &service.spec;
    writes(&spec.task.container)
        && spec.own.is_none()
        && spec.lifecycle.run_of.is_none()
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
    let stack = match &new.stack {
        Some(id) if new.stack == old.stack => view.stack(id),
        _ => None,
    };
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
