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
        ContainerSpec, Content, Labels, MountSource, Node, NodeId, PayloadKind, PayloadUse, Service,
        ServiceId, Slot, Task, TaskSpec,
    },
    refusal::FieldFault,
    store::StoreView,
    validate::MAX_CONFIG_BYTES,
};
use parse::{Others, parse};
use run::{Lookup, Sources, run};
use std::{borrow::Cow, cell::LazyCell, collections::BTreeMap};
use types::{Fact, Function};

/// The length of a task's id.
const ID_LENGTH: usize = 25;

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
        Self::of_objects((service, view.service(service).map(AsRef::as_ref)), slot, node)
    }

    fn of_objects(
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
                .map(|service| service.spec.labels.clone())
                .unwrap_or_default(),
            node_id,
            hostname: description.map(|it| it.hostname.clone()).unwrap_or_default(),
            os: description.map(|it| it.platform.os.clone()).unwrap_or_default(),
            arch: description.map(|it| it.platform.arch.clone()).unwrap_or_default(),
            task_id: String::new(),
            task_name: String::new(),
            slot,
        }
    }

    /// For checks before there is a task: one character for each.
    fn sample() -> Self {
        let sample = || "1".to_owned();
        Self {
            service_id: sample(),
            service_name: sample(),
            labels: Labels::new(),
            node_id: sample(),
            hostname: sample(),
            os: sample(),
            arch: sample(),
            task_id: sample(),
            task_name: sample(),
            slot: sample(),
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

/// Fills in what a container's spec has. What cannot be filled in stays as it is, and is returned with its field. Most specs
/// have no placeholder, and need no facts.
fn fill_in(spec: &mut ContainerSpec, facts: impl FnOnce() -> Facts) -> Vec<FieldFault> {
    let facts = LazyCell::new(facts);
    let mut faults = Vec::new();
    let mut fill = |field: std::fmt::Arguments<'_>, text: &mut String, others: Others| {
        if !text.contains("{{") {
            return;
        }
        match facts.fill(text, others) {
            Ok(filled) => *text = filled,
            Err(message) => faults.push(FieldFault {
                unsupported: false,
                field: format!("task.container.{field}"),
                message,
            }),
        }
    };
    for (name, value) in &mut spec.env {
        fill(format_args!("env.{name}"), value, Others::Kept);
    }
    if let Some(hostname) = &mut spec.hostname {
        fill(format_args!("hostname"), hostname, Others::Refused);
    }
    for (n, mount) in spec.mounts.iter_mut().enumerate() {
        let mut fill = |name: &str, text: &mut String| {
            fill(format_args!("mounts[{n}].{name}"), text, Others::Refused);
        };
        fill("target", &mut mount.target);
        match &mut mount.source {
            MountSource::Bind { path, .. } => fill("source", path),
            MountSource::Volume {
                name,
                subpath,
                driver,
                labels,
                ..
            } => {
                name.iter_mut().for_each(|name| fill("source", name));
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
pub(crate) fn checked(faults: &mut Vec<FieldFault>, spec: &ContainerSpec) -> ContainerSpec {
    let mut spec = spec.clone();
    faults.extend(fill_in(&mut spec, Facts::sample));
    spec
}

/// A task's spec for the node that runs it. Specs were checked when they were stored.
pub(crate) fn for_task(view: &StoreView, task: &Task, spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    let _checked_before = fill_in(&mut spec.container, || Facts::of(view, task));
    spec
}

/// Returns a task's host name with its placeholders filled in.
pub(crate) fn hostname(text: &str, task: &Task, service: &Service, node: Option<&Node>) -> Option<String> {
    if !text.contains("{{") {
        return Some(text.to_owned());
    }
    let facts = Facts::of_objects(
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
        facts.fill(text, Others::Refused).ok()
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
    /// `contents` in the order of the spec. Without facts, to find out whether they can be filled in.
    pub(crate) fn new(spec: &'a ContainerSpec, contents: &[&'a Content], facts: Option<Facts>) -> Self {
        let facts = facts.unwrap_or_else(Facts::sample);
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
