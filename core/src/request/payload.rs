//! Creating, updating and removing secrets and configs, and finding the versions that a service uses.
//!
//! Another content is another version, and rolls the services that use the payload. A version stays for as long as a
//! revision of any service names it, so that a rollback finds it (`reaper`).

use super::{
    Response, check_version, service, stack,
    transaction::{Planned, Transaction},
};
use crate::{
    model::{
        Content, Labels, Meta, Payload, PayloadId, PayloadKey, PayloadKind, PayloadSpec, PayloadVersion,
        Service, ServiceSpec, StackId, StackPayload, StackSpec, Version,
    },
    placeholders,
    refusal::{Refusal, RefusalCode},
    registry::login_of,
    resolve,
    store::{ObjectKey, StoreView},
    validate,
};
use std::{collections::BTreeSet, sync::Arc};

/// What an update shall lead to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted<'a> {
    pub(super) labels: &'a Labels,
    /// Absent: it stays.
    pub(super) content: Option<&'a Content>,
}

pub(super) fn create(tx: &mut Transaction<'_>, spec: &PayloadSpec, content: &Content) -> Planned<Response> {
    if let Some(refusal) = Refusal::of_faults(validate::payload(spec, Some(content))) {
        return Err(refusal);
    }
    let stack = stack::of_part(tx, &spec.name, &spec.labels);
    let id = created(tx, spec, content, stack.as_ref().map(|stack| &stack.id))?;
    Ok(Response::Payload {
        id,
        services: Vec::new(),
    })
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    kind: PayloadKind,
    (reference, version): (&str, Version),
    wanted: Wanted<'_>,
) -> Planned<Response> {
    let payload = resolve::payload(tx.base(), kind, reference)?;
    check_version(kind.name(), &payload.spec.name, version, payload.meta.version)?;
    let spec = PayloadSpec {
        labels: wanted.labels.clone(),
        ..payload.spec.clone()
    };
    if let Some(refusal) = Refusal::of_faults(validate::payload(&spec, wanted.content)) {
        return Err(refusal);
    }
    if let Some(content) = wanted.content {
        check_template(&spec, content)?;
    }
    updated(tx, payload, &spec, wanted.content);
    let key = newest(tx.view.payload(&payload.id).unwrap_or(payload));
    // Sending the same content again also rolls services that were rolled back from it.
    let is_behind = |service: &&Arc<Service>| wanted.content.is_some() && !service.payloads.contains(&key);
    let mut services = Vec::new();
    for service in users(tx.base(), payload).iter().filter(is_behind) {
        roll(tx, service, &key)?;
        services.push(service.spec.name.clone());
    }
    let id = payload.id.clone();
    Ok(Response::Payload { id, services })
}

pub(super) fn remove(tx: &mut Transaction<'_>, kind: PayloadKind, reference: &str) -> Planned<Response> {
    let payload = resolve::payload(tx.base(), kind, reference)?;
    let users = users(tx.base(), payload);
    if !users.is_empty() {
        let names: Vec<String> = users
            .iter()
            .map(|service| format!("service {:?}", service.spec.name))
            .collect();
        let message = format!(
            "{} {:?} is used by {}",
            kind.name(),
            payload.spec.name,
            super::network::listed(&names)
        );
        return Err(Refusal::new(RefusalCode::InUse, message)
            .with_hint("take it out of these services, or remove them, first"));
    }
    removed(tx, payload);
    Ok(Response::Payload {
        id: payload.id.clone(),
        services: Vec::new(),
    })
}

/// A new payload with its first version. The spec has been checked.
pub(super) fn created(
    tx: &mut Transaction<'_>,
    spec: &PayloadSpec,
    content: &Content,
    stack: Option<&StackId>,
) -> Planned<PayloadId> {
    if tx.view.payload_by_name(spec.kind, &spec.name).is_some() {
        let message = format!("there is already a {} {:?}", spec.kind.name(), spec.name);
        return Err(Refusal::new(RefusalCode::Conflict, message)
            .with_field("name")
            .with_hint("choose another name, or update the one there is"));
    }
    check_template(spec, content)?;
    let payload = Payload {
        id: PayloadId::mint(tx.ids),
        meta: Meta::default(),
        spec: spec.clone(),
        version: 1,
        stack: stack.cloned(),
    };
    let id = payload.id.clone();
    tx.put(version(&payload, content));
    tx.put(payload);
    Ok(id)
}

/// Brings a payload to another spec and content; says whether it has a new version.
pub(super) fn updated(
    tx: &mut Transaction<'_>,
    payload: &Payload,
    spec: &PayloadSpec,
    content: Option<&Content>,
) -> bool {
    let current = tx.base().payload_version(&newest(payload));
    let changed = content.filter(|content| current.is_none_or(|current| current.content != **content));
    let mut next = payload.clone();
    next.spec = spec.clone();
    // A template's words mean something else than the same words as they stand.
    let renewed = changed.is_some() || payload.spec.template != spec.template;
    if renewed {
        let before = newest(payload);
        next.version += 1;
        let content = changed.or(current.map(|current| &current.content));
        tx.put(version(&next, &content.cloned().unwrap_or_default()));
        if !tx.view.is_payload_named(&before) {
            tx.delete(ObjectKey::PayloadVersion(before));
        }
    }
    if next != *payload {
        tx.put(next);
    }
    renewed
}

/// Removes a payload with the versions that no revision names.
pub(super) fn removed(tx: &mut Transaction<'_>, payload: &Payload) {
    let versions: Vec<_> = tx.view.versions_of_payload(&payload.id).cloned().collect();
    for version in versions {
        if !tx.view.is_payload_named(&version.key) {
            tx.delete(ObjectKey::PayloadVersion(version.key.clone()));
        }
    }
    tx.delete(ObjectKey::Payload(payload.id.clone()));
}

/// The services that stay and whose tasks have the payload.
pub(super) fn users(view: &StoreView, payload: &Payload) -> Vec<Arc<Service>> {
    let uses = |service: &&Arc<Service>| {
        service.removal.is_none() && service.payloads.iter().any(|key| key.payload == payload.id)
    };
    view.services().filter(uses).cloned().collect()
}

/// Returns every payload that has `users`.
pub(super) fn in_use(view: &StoreView) -> BTreeSet<PayloadId> {
    let staying = view.services().filter(|service| service.removal.is_none());
    let keys = staying.flat_map(|service| &service.payloads);
    keys.map(|key| key.payload.clone()).collect()
}

/// Gives a service this version of one payload. Its other payloads keep their versions.
fn roll(tx: &mut Transaction<'_>, service: &Service, key: &PayloadKey) -> Planned<()> {
    let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id)).cloned();
    let wanted = service::Wanted {
        spec: &service.spec,
        force: false,
    };
    let stack = stack.as_ref().map(|stack| &stack.spec);
    let mut kept = service.payloads.clone();
    kept.retain(|other| other.payload != key.payload);
    let payloads = used(&tx.view, &service.spec, stack, &kept)?;
    service::rewritten(tx, service, &wanted, (stack, Some(payloads))).map(|_| ())
}

/// Returns the versions of the payloads that a service's spec names: the one in `kept`, else the newest. `stack` is the
/// service's stack after the change.
pub(super) fn used(
    view: &StoreView,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    kept: &[PayloadKey],
) -> Planned<Vec<PayloadKey>> {
    let named = spec.task.container.payloads.iter().enumerate();
    let found = named.map(|(n, used)| {
        let stored = match stack.and_then(|stack| stack.payloads(used.kind).get(&used.source)) {
            Some(StackPayload::Own { spec, .. }) => &spec.name,
            Some(StackPayload::External(stored)) => stored,
            None => &used.source,
        };
        let payload = resolve::payload(view, used.kind, stored).map_err(|refusal| {
            let field = format!("task.container.payloads[{n}].source");
            let hint = format!("`shoal {} create` makes it", used.kind.name());
            refusal.with_field(field).with_hint(hint)
        })?;
        // An id names it, too.
        if login_of(&payload.spec.name).is_some() {
            let message = format!("secret {:?} is a login for a registry", payload.spec.name);
            return Err(Refusal::new(RefusalCode::Invalid, message)
                .with_field(format!("task.container.payloads[{n}].source"))
                .with_hint("no container has one: make a secret of its own"));
        }
        let kept = kept.iter().find(|key| key.payload == payload.id);
        Ok(kept.cloned().unwrap_or_else(|| newest(payload)))
    });
    let keys: Vec<PayloadKey> = found.collect::<Planned<_>>()?;
    check_filled(view, spec, stack, &keys)?;
    Ok(keys)
}

fn check_template(spec: &PayloadSpec, content: &Content) -> Planned<()> {
    if !spec.template {
        return Ok(());
    }
    placeholders::check_template(content)
        .map_err(|message| Refusal::new(RefusalCode::Invalid, message).with_field("content"))
}

/// Templates name other secrets and configs of the service, which only it can say whether it has.
fn check_filled(
    view: &StoreView,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    keys: &[PayloadKey],
) -> Planned<()> {
    let versions: Vec<_> = keys.iter().filter_map(|key| view.payload_version(key)).collect();
    if versions.len() != keys.len() || !versions.iter().any(|version| version.template) {
        return Ok(());
    }
    let contents: Vec<&Content> = versions.iter().map(|version| &version.content).collect();
    let labels = placeholders::labels(spec, stack.map(|stack| stack.name.as_str()));
    let facts = placeholders::Facts::sample(labels);
    let payloads = placeholders::Payloads::new(&spec.task.container, &contents, facts);
    for (n, version) in versions
        .iter()
        .enumerate()
        .filter(|(_, version)| version.template)
    {
        payloads.fill(&version.content).map_err(|message| {
            let used = &spec.task.container.payloads[n];
            let message = format!("{} {:?}: {message}", used.kind.name(), used.source);
            Refusal::new(RefusalCode::Invalid, message).with_field(format!("task.container.payloads[{n}]"))
        })?;
    }
    Ok(())
}

fn newest(payload: &Payload) -> PayloadKey {
    PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    }
}

fn version(payload: &Payload, content: &Content) -> PayloadVersion {
    PayloadVersion {
        key: newest(payload),
        meta: Meta::default(),
        content: content.clone(),
        template: payload.spec.template,
    }
}
