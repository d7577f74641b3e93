//! Describes the changes to everything in a stack other than its services.
//!
//! Each part becomes a set of named fields, through an exhaustive pattern or its serialised form, so a new field cannot
//! be left out. Only backup policies show their values: a hook or a driver option may hold a password.

use crate::{
    model::{
        BackupHooks, BackupPolicy, NetworkSpec, PayloadKind, StackBackups, StackId, StackNetwork,
        StackPayload, StackSpec,
    },
    request::{StackAction, StackSettingChange},
    store::StoreView,
};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Returns the changes of a deploy, except those to services and to the stack's own networks. Backups come first.
pub(crate) fn of_deploy(before: &StoreView, after: &StoreView, id: &StackId) -> Vec<StackSettingChange> {
    let [(old, old_own), (new, new_own)] = [before, after].map(|view| {
        let declared = view.stack(id).map(|stack| Declared::of(&stack.spec));
        let Declared {
            mut settings,
            objects,
        } = declared.unwrap_or_default();
        // The stored secrets and configs also reveal new contents and changes made by hand.
        for payload in view.payloads().filter(|it| it.stack.as_ref() == Some(id)) {
            let mut fields = hidden_fields(&payload.spec);
            fields.insert("content".to_owned(), Value::Hidden(payload.version.to_string()));
            settings.insert(
                format!("{} {}", payload.spec.kind.name(), payload.spec.name),
                fields,
            );
        }
        (settings, objects)
    });
    let is_left = |it: &String| new.contains_key(it) && !new_own.contains_key(it);
    let left = old_own
        .into_keys()
        .filter(is_left)
        .map(|subject| StackSettingChange {
            subject,
            mirror: None,
            action: StackAction::Keep,
            details: vec!["no longer defined in the file".to_owned()],
        });
    compare(&old, &new).into_iter().chain(left).collect()
}

/// Returns the changes between two specs of a stack, except those to services.
pub(crate) fn between_specs(old: &StackSpec, new: &StackSpec) -> Vec<StackSettingChange> {
    let [old, new] = [old, new].map(Declared::of);
    [
        compare(&old.settings, &new.settings),
        compare(&old.objects, &new.objects),
    ]
    .concat()
}

/// Returns the names of the fields that differ.
pub(crate) fn between_networks(old: &NetworkSpec, new: &NetworkSpec) -> Vec<String> {
    changed_fields(&hidden_fields(old), &hidden_fields(new))
}

/// Returns the names of the fields of a struct that differ.
pub(crate) fn changed_keys<T: Serialize + PartialEq>(old: &T, new: &T) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    changed_fields(&hidden_fields(old), &hidden_fields(new))
}

/// Fields by their names.
type Fields = BTreeMap<String, Value>;

/// The parts of a stack, by subjects such as `secret shop_key`.
type Parts = BTreeMap<String, Fields>;

#[derive(PartialEq, Eq)]
enum Value {
    Shown(String),
    Hidden(String),
}

#[derive(Default)]
struct Declared {
    /// The parts that exist only in the stack's spec.
    settings: Parts,
    /// The parts that are also objects in the store.
    objects: Parts,
}

impl Declared {
    fn of(spec: &StackSpec) -> Self {
        let StackSpec {
            // The review reports one that is missing.
            external_volumes: _,
            name: stack,
            services: _,
            networks,
            secrets,
            configs,
            backups,
        } = spec;
        let mut settings = backup_parts(stack, backups);
        let mut objects = Parts::new();
        for network in networks.values() {
            match network {
                StackNetwork::Own(spec) => {
                    objects.insert(format!("network {}", spec.name), hidden_fields(spec))
                }
                StackNetwork::External(name) => {
                    settings.insert(format!("reference to external network {name}"), Fields::new())
                }
            };
        }
        for (kind, payloads) in [
            (PayloadKind::Secret.name(), secrets),
            (PayloadKind::Config.name(), configs),
        ] {
            for payload in payloads.values() {
                match payload {
                    StackPayload::Own { spec, content: _ } => {
                        objects.insert(format!("{kind} {}", spec.name), hidden_fields(spec))
                    }
                    StackPayload::External(name) => {
                        settings.insert(format!("reference to external {kind} {name}"), Fields::new())
                    }
                };
            }
        }
        Self { settings, objects }
    }
}

fn backup_parts(
    stack: &str,
    StackBackups {
        default,
        volumes,
        hooks,
    }: &StackBackups,
) -> Parts {
    let default = default
        .iter()
        .map(|it| (format!("backup policy of stack {stack}"), policy_fields(it)));
    let volumes = volumes
        .iter()
        .map(|(name, it)| (format!("backup policy of volume {name}"), policy_fields(it)));
    let hooks = hooks
        .iter()
        .filter(|(_, it)| **it != BackupHooks::default())
        .map(|(name, it)| {
            (
                format!("backup hooks of service {stack}_{name}"),
                hidden_fields(it),
            )
        });
    default.chain(volumes).chain(hooks).collect()
}

/// Describes the change of a backup policy with its values, or returns `None` if there is none.
pub fn between_policies(old: Option<&BackupPolicy>, new: Option<&BackupPolicy>) -> Option<String> {
    let [was, is] = [old, new].map(|policy| policy.map(policy_fields).unwrap_or_default());
    (old != new).then(|| format!("backup policy ({})", changed_fields(&was, &is).join(", ")))
}

/// Returns the settings that differ from their defaults, and `keep`, by their compose keys.
fn policy_fields(policy: &BackupPolicy) -> Fields {
    let BackupPolicy {
        store,
        every,
        keep,
        consistency,
        max_pause,
        chunking,
        cron,
        exclude,
    } = policy;
    let default = BackupPolicy::new(String::new());
    [
        ("to", Some(store.clone())),
        ("every", every.map(format_duration)),
        ("cron", cron.as_ref().map(|it| it.expression.clone())),
        ("timezone", cron.as_ref().and_then(|it| it.timezone.clone())),
        ("keep", Some(keep.to_rules())),
        (
            "consistency",
            (*consistency != default.consistency).then(|| consistency.name().to_owned()),
        ),
        (
            "max_pause",
            (*max_pause != default.max_pause).then(|| format_duration(*max_pause)),
        ),
        (
            "chunks",
            (*chunking != default.chunking).then(|| chunking.name().to_owned()),
        ),
        ("exclude", (!exclude.is_empty()).then(|| format!("{exclude:?}"))),
    ]
    .into_iter()
    .filter_map(|(key, value)| Some((key.to_owned(), Value::Shown(value?))))
    .collect()
}

fn format_duration(duration: Duration) -> String {
    match (duration.as_secs(), duration.subsec_nanos()) {
        (seconds, 0) if seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        (seconds, 0) if seconds % 60 == 0 => format!("{}m", seconds / 60),
        _ => format!("{duration:?}"),
    }
}

fn hidden_fields(value: &impl Serialize) -> Fields {
    let value = serde_json::to_value(value).expect("the keys of a spec's maps serialise as strings");
    let fields = value.as_object().into_iter().flatten();
    fields
        .map(|(name, value)| (name.clone(), Value::Hidden(value.to_string())))
        .collect()
}

fn compare(old: &Parts, new: &Parts) -> Vec<StackSettingChange> {
    let changes = differing(old, new).map(|(subject, was, is)| {
        let (action, details) = match (was, is) {
            (Some(was), Some(is)) => (StackAction::Update, changed_fields(was, is)),
            (None, Some(is)) => (StackAction::Create, shown_fields(is)),
            (_, None) => (StackAction::Remove, Vec::new()),
        };
        StackSettingChange {
            subject: subject.clone(),
            mirror: None,
            action,
            details,
        }
    });
    changes.collect()
}

fn shown_fields(fields: &Fields) -> Vec<String> {
    let lines = fields.iter().filter_map(|(name, value)| match value {
        Value::Shown(text) => Some(format!("{name}: {text}")),
        Value::Hidden(_) => None,
    });
    lines.collect()
}

fn changed_fields(old: &Fields, new: &Fields) -> Vec<String> {
    let lines = differing(old, new).map(|(name, was, is)| match (was, is) {
        (Some(Value::Shown(was)), Some(Value::Shown(is))) => format!("{name}: {was} -> {is}"),
        (None, Some(Value::Shown(is))) => format!("{name}: unset -> {is}"),
        (Some(Value::Shown(was)), None) => format!("{name}: {was} -> unset"),
        _ => name.clone(),
    });
    lines.collect()
}

/// Returns each key whose values differ, with the old and the new value.
fn differing<'a, T: PartialEq>(
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, Option<&'a T>, Option<&'a T>)> {
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    keys.into_iter()
        .map(|key| (key, old.get(key), new.get(key)))
        .filter(|(_, was, is)| was != is)
}
