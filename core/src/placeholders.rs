//! Placeholders in a service's spec and in its secrets and configs, filled in by the managers for each task.
//!
//! The words are Swarm's (`{{.Task.Slot}}`, `{{secret "key"}}`) in Go's templates, conditions and loops included. The client's
//! engine for `--format` is another one: it works on any JSON value, which this crate has none of, while here every name is
//! known beforehand and a wrong one is refused before anything runs. Called by `validate`, `request` and `dispatcher`.

mod lex;
mod parse;
mod print;
mod run;
#[cfg(test)]
mod tests;
mod types;

use crate::{
    model::{
        ContainerSpec, Content, Labels, MountSource, Node, NodeId, PayloadKind, PayloadUse,
        STACK_IMAGE_LABEL, STACK_LABEL, Service, ServiceId, ServiceSpec, Slot, Task, TaskSpec,
    },
    refusal::FieldFault,
    store::StoreView,
    validate::MAX_CONFIG_BYTES,
};
use parse::{Others, parse};
use run::{Lookup, Sources, run};
use std::{
    borrow::Cow,
    cell::{Cell, LazyCell},
    collections::BTreeMap,
    sync::Arc,
};
use types::{Fact, Function};

/// The length of a task's id.
const ID_LENGTH: usize = 25;

/// The work that all placeholders of one spec may do together, in bytes looked at: this much, and `WORK_PER_BYTE` for each
/// byte of their texts and of the labels. A request therefore costs the leader time in proportion to its size.
const SPEC_WORK: usize = 1 << 20;
const WORK_PER_BYTE: usize = 256;

/// What placeholders stand for in one task.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    service_id: String,
    service_name: String,
    labels: Labels,
    node_id: String,
    hostname: String,
    os: String,
    arch: String,
    task_id: String,
    task_name: String,
    slot: String,
    /// As it is stored, for `fill_volume`.
    service: Option<Arc<Service>>,
    /// The work that is left for all texts together. If absent, each text has its own limit.
    work: Option<Cell<usize>>,
}

impl Facts {
    pub(crate) fn of(view: &StoreView, task: &Task) -> Self {
        Self::of_slot(view, &task.service, &task.slot, task.node.as_ref()).with_task(task)
    }

    fn with_task(mut self, task: &Task) -> Self {
        self.task_id = task.id.to_string();
        self.task_name = format!("{}.{}.{}", self.service_name, self.slot, task.id);
        self
    }

    /// What all tasks of a slot on this node have in common.
    fn of_slot(view: &StoreView, service: &ServiceId, slot: &Slot, node: Option<&NodeId>) -> Self {
        let node = (node, node.and_then(|id| view.node(id)).map(AsRef::as_ref));
        Self::of_objects(
            view,
            (service, view.service(service).map(AsRef::as_ref)),
            slot,
            node,
        )
    }

    fn of_objects(
        view: &StoreView,
        (id, service): (&ServiceId, Option<&Service>),
        slot: &Slot,
        (node_id, node): (Option<&NodeId>, Option<&Node>),
    ) -> Self {
        let node_id = node_id.map(ToString::to_string).unwrap_or_default();
        let description = node.and_then(|node| node.description.as_ref());
        let service_name = service.map_or("", |service| &service.spec.name);
        let slot = match slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        Self {
            service_id: id.to_string(),
            service_name: service_name.to_owned(),
            labels: service
                .map(|service| {
                    let stack = service.stack.as_ref().and_then(|id| view.stack(id));
                    labels(&service.spec, stack.map(|stack| stack.spec.name.as_str()))
                })
                .unwrap_or_default(),
            node_id,
            hostname: description.map(|it| it.hostname.clone()).unwrap_or_default(),
            os: description.map(|it| it.platform.os.clone()).unwrap_or_default(),
            arch: description.map(|it| it.platform.arch.clone()).unwrap_or_default(),
            task_id: String::new(),
            task_name: String::new(),
            slot,
            service: view.service(id).cloned(),
            work: None,
        }
    }

    /// For checks before there is a task: the real labels, and one character for each other fact.
    pub(crate) fn sample(labels: Labels) -> Self {
        let sample = || "1".to_owned();
        Self {
            service_id: sample(),
            service_name: sample(),
            labels,
            node_id: sample(),
            hostname: sample(),
            os: sample(),
            arch: sample(),
            task_id: sample(),
            task_name: sample(),
            slot: sample(),
            service: None,
            work: None,
        }
    }

    fn text(&self, fact: Fact) -> &str {
        match fact {
            Fact::ServiceId => &self.service_id,
            Fact::ServiceName => &self.service_name,
            Fact::NodeId => &self.node_id,
            Fact::NodeHostname => &self.hostname,
            Fact::NodeOs => &self.os,
            Fact::NodeArchitecture => &self.arch,
            Fact::TaskId => &self.task_id,
            Fact::TaskName => &self.task_name,
            Fact::TaskSlot => &self.slot,
        }
    }

    fn fill(&self, text: &str, others: Others) -> Result<String, String> {
        // There are no functions that would ask for them.
        let filled = self.fill_with(text, others, &|_, _| Ok(Cow::default()))?;
        // A part of a text may end within a character.
        Ok(String::from_utf8_lossy(&filled).into_owned())
    }

    /// Fills in the name of a volume. Older releases did not add a stack's labels: a service that has a volume under the
    /// name which they produced keeps that volume.
    fn fill_volume(&self, text: &str) -> Result<String, String> {
        let name = self.fill(text, Others::Refused)?;
        let Some(service) = self
            .service
            .as_ref()
            .filter(|service| service.spec.labels != self.labels)
        else {
            return Ok(name);
        };
        let older = Self {
            labels: service.spec.labels.clone(),
            ..self.clone()
        };
        let is_in_use = |older: &String| {
            let mut known = service.volume_nodes.values();
            *older != name && known.any(|found| found.volumes.contains(older))
        };
        Ok(older
            .fill(text, Others::Refused)
            .ok()
            .filter(is_in_use)
            .unwrap_or(name))
    }

    /// Adds to the shared work limit in proportion to `bytes` of input.
    fn allow_work(&self, bytes: usize) {
        if let Some(work) = &self.work {
            work.set(work.get().saturating_add(bytes.saturating_mul(WORK_PER_BYTE)));
        }
    }

    fn fill_with(&self, text: &str, others: Others, lookup: &Lookup<'_>) -> Result<Vec<u8>, String> {
        let nodes = parse(text, others)?;
        let sources = Sources {
            facts: self,
            lookup: &|function, name| lookup(function, name),
            most: MAX_CONFIG_BYTES,
        };
        run(text, &nodes, &sources)
    }
}

/// Returns the labels that placeholders see: the service's own, and those that Swarm adds to the services of a stack. The
/// latter are not stored, so they change no spec.
pub(crate) fn labels(spec: &ServiceSpec, stack: Option<&str>) -> Labels {
    let mut labels = spec.labels.clone();
    if let Some(stack) = stack {
        for (key, value) in [
            (STACK_LABEL, stack),
            (STACK_IMAGE_LABEL, spec.task.container.image.as_str()),
        ] {
            labels.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    labels
}

/// The kind of text in a container's spec, which decides how it is filled in.
#[derive(Clone, Copy, Debug)]
enum Text {
    Variable,
    VolumeName,
    Other,
}

/// Fills in what a container's spec has. What cannot be filled in stays as it is, and is returned with its field. Most specs
/// have no placeholder, and need no facts.
fn fill_in(spec: &mut ContainerSpec, facts: impl FnOnce() -> Facts) -> Vec<FieldFault> {
    let facts = LazyCell::new(facts);
    let mut faults = Vec::new();
    let mut fill = |field: std::fmt::Arguments<'_>, text: &mut String, kind: Text| {
        if !text.contains("{{") {
            return;
        }
        facts.allow_work(text.len());
        let filled = match kind {
            Text::Variable => facts.fill(text, Others::Kept),
            Text::VolumeName => facts.fill_volume(text),
            Text::Other => facts.fill(text, Others::Refused),
        };
        match filled {
            Ok(filled) => *text = filled,
            Err(message) => faults.push(FieldFault {
                unsupported: false,
                field: format!("task.container.{field}"),
                message,
            }),
        }
    };
    for (name, value) in &mut spec.env {
        fill(format_args!("env.{name}"), value, Text::Variable);
    }
    if let Some(hostname) = &mut spec.hostname {
        fill(format_args!("hostname"), hostname, Text::Other);
    }
    for (n, mount) in spec.mounts.iter_mut().enumerate() {
        if let MountSource::Volume { name: Some(name), .. } = &mut mount.source {
            fill(format_args!("mounts[{n}].source"), name, Text::VolumeName);
        }
        let mut fill = |name: &str, text: &mut String| {
            fill(format_args!("mounts[{n}].{name}"), text, Text::Other);
        };
        fill("target", &mut mount.target);
        match &mut mount.source {
            MountSource::Bind { path, .. } => fill("source", path),
            MountSource::Volume {
                subpath,
                driver,
                labels,
                ..
            } => {
                subpath.iter_mut().for_each(|path| fill("subpath", path));
                for value in driver.options.values_mut() {
                    fill("driver", value);
                }
                labels.values_mut().for_each(|value| fill("labels", value));
            }
            MountSource::Tmpfs { .. } | MountSource::Image { .. } => {}
        }
    }
    faults
}

/// A spec as its checks see it, something in the place of each placeholder; those that do not exist are added to the faults.
pub(crate) fn checked(faults: &mut Vec<FieldFault>, spec: &ContainerSpec, labels: Labels) -> ContainerSpec {
    let mut spec = spec.clone();
    let label_bytes = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    let facts = Facts {
        work: Some(Cell::new(SPEC_WORK)),
        ..Facts::sample(labels)
    };
    facts.allow_work(label_bytes);
    faults.extend(fill_in(&mut spec, || facts));
    spec
}

/// A task's spec for the node that runs it. Specs were checked when they were stored.
pub(crate) fn for_task(view: &StoreView, task: &Task, spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    let _checked_before = fill_in(&mut spec.container, || Facts::of(view, task));
    spec
}

/// Returns a task's host name with its placeholders filled in.
pub(crate) fn hostname(
    view: &StoreView,
    text: &str,
    task: &Task,
    service: &Service,
    node: Option<&Node>,
) -> Option<String> {
    if !text.contains("{{") {
        return Some(text.to_owned());
    }
    let facts = Facts::of_objects(
        view,
        (&service.id, Some(service)),
        &task.slot,
        (task.node.as_ref(), node),
    );
    facts.with_task(task).fill(text, Others::Refused).ok()
}

/// The name that a volume has for every task of a slot on this node; `None` if each task has a volume of its own.
pub(crate) fn volume_name(
    view: &StoreView,
    (service, slot): (&ServiceId, &Slot),
    node: Option<&NodeId>,
    text: &str,
) -> Option<String> {
    if !text.contains("{{") {
        return Some(text.to_owned());
    }
    let facts = Facts::of_slot(view, service, slot, node);
    let for_task = |id: &str| {
        let mut facts = facts.clone();
        facts.task_id = id.repeat(ID_LENGTH);
        facts.task_name.clone_from(&facts.task_id);
        facts.fill_volume(text).ok()
    };
    // Whatever a template does with a task's id or name, it shows in what comes out for two tasks.
    for_task("a").filter(|name| for_task("b").as_ref() == Some(name))
}

/// What the secrets and configs of a container may name: its environment, and each other as they are stored.
#[derive(Clone, Debug)]
pub(crate) struct Payloads<'a> {
    env: BTreeMap<String, String>,
    used: Vec<(&'a PayloadUse, &'a Content)>,
    facts: Facts,
}

impl<'a> Payloads<'a> {
    /// `contents` in the order of the spec.
    pub(crate) fn new(spec: &'a ContainerSpec, contents: &[&'a Content], facts: Facts) -> Self {
        let uses = spec.payloads.iter();
        let mut filled = spec.clone();
        let _checked_before = fill_in(&mut filled, || facts.clone());
        Self {
            env: filled.env,
            used: uses.zip(contents.iter().copied()).collect(),
            facts,
        }
    }

    /// The content of a template for this container, or which placeholder is wrong. Nothing of a secret is in the error.
    pub(crate) fn fill(&self, template: &Content) -> Result<Content, String> {
        let lookup = |function: Function, name: &str| match function {
            Function::Secret => self.content(PayloadKind::Secret, name).map(Cow::Borrowed),
            Function::Config => self.content(PayloadKind::Config, name).map(Cow::Borrowed),
            // The image's own are not known here.
            _ => Ok(self
                .env
                .get(name)
                .map_or(&[][..], |value| value.as_bytes())
                .into()),
        };
        let filled = self.facts.fill_with(text(template)?, Others::Payload, &lookup)?;
        Ok(filled.into())
    }

    /// A target is named by its path, or as Swarm does: from `/run/secrets`, and for configs from the root.
    fn content(&self, kind: PayloadKind, target: &str) -> Result<&'a [u8], String> {
        let folder = match kind {
            PayloadKind::Secret => "/run/secrets/",
            PayloadKind::Config => "/",
        };
        let mut of_kind = self.used.iter().filter(|(used, _)| used.kind == kind);
        let is_named = |path: &str| path == target || path.strip_prefix(folder) == Some(target);
        if let Some((_, content)) = of_kind.clone().find(|(used, _)| is_named(&used.target)) {
            return Ok(content.bytes());
        }
        let name = kind.name();
        let there: Vec<&str> = of_kind.by_ref().map(|(used, _)| used.target.as_str()).collect();
        let there = match there.is_empty() {
            true => "none".to_owned(),
            false => there.join(", "),
        };
        Err(format!(
            "the service has no {name} with this target; it has {there}"
        ))
    }
}

/// Is a template made of known placeholders? What they name is looked for once a service uses it.
pub(crate) fn check_template(content: &Content) -> Result<(), String> {
    parse(text(content)?, Others::Payload).map(drop)
}

fn text(template: &Content) -> Result<&str, String> {
    let text = std::str::from_utf8(template.bytes());
    text.map_err(|_binary| "a template is text in UTF-8".to_owned())
}
