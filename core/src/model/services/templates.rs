//! Templates in a service's spec, secrets and configs, which the managers expand for each task.
//!
//! The syntax is Go's text/template (`shoal-template`), with Swarm's names (`{{.Task.Slot}}`, `{{secret "key"}}`).
//! All names are known in advance, and a wrong one is rejected before anything runs. Called by `validate`,
//! `request` and `dispatcher`.

mod check;
mod fields;
mod host;
#[cfg(test)]
mod tests;

use crate::{
    model::{
        ContainerSpec, Labels, MountSource, Node, NodeId, PayloadContent, PayloadKind, PayloadUse,
        STACK_IMAGE_LABEL, STACK_LABEL, Service, ServiceId, ServiceSpec, Slot, Task, TaskSpec,
    },
    request::{rejection::FieldError, validate::MAX_CONFIG_BYTES},
    store::StoreView,
};
use check::TaskTypes;
use fields::TextField;
use host::TaskHost;
use shoal_template::{Dialect, Limits, Syntax, Template};
use std::{
    cell::{Cell, LazyCell},
    collections::BTreeMap,
    sync::Arc,
};

/// The length of a task's id.
const ID_LENGTH: usize = 25;

/// Work limit of one template, in bytes processed. Takes a few tenths of a second, and exceeds the needs of
/// any real config.
const MAX_WORK: usize = 64 << 20;

/// Work budget shared by all templates of one spec, in bytes processed. Each byte of template text and labels
/// adds `WORK_PER_BYTE`, so the leader's time per request is proportional to its size.
const SPEC_WORK: usize = 1 << 20;
const WORK_PER_BYTE: usize = 256;

/// The values that templates can refer to for one task.
#[derive(Clone, Debug)]
pub(crate) struct TemplateContext {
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
    /// The stored service, used by `expand_volume_name`.
    service: Option<Arc<Service>>,
    /// The remaining work budget shared by all templates. If `None`, each has its own limit.
    work: Option<Cell<usize>>,
}

impl TemplateContext {
    pub(crate) fn for_task(view: &StoreView, task: &Task) -> Self {
        Self::for_slot(view, &task.service, &task.slot, task.node.as_ref()).with_task(task)
    }

    fn with_task(mut self, task: &Task) -> Self {
        self.task_id = task.id.to_string();
        self.task_name = format!("{}.{}.{}", self.service_name, self.slot, task.id);
        self
    }

    /// Returns the context shared by all tasks of a slot on this node.
    fn for_slot(view: &StoreView, service: &ServiceId, slot: &Slot, node: Option<&NodeId>) -> Self {
        let node = (node, node.and_then(|id| view.node(id)).map(AsRef::as_ref));
        Self::from_objects(
            view,
            (service, view.service(service).map(AsRef::as_ref)),
            slot,
            node,
        )
    }

    fn from_objects(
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

    /// Returns a context for validation, before any task exists. It has the real labels, and `1` for every
    /// other value.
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

    fn text(&self, field: TextField) -> &str {
        match field {
            TextField::ServiceId => &self.service_id,
            TextField::ServiceName => &self.service_name,
            TextField::NodeId => &self.node_id,
            TextField::NodeHostname => &self.hostname,
            TextField::NodeOs => &self.os,
            TextField::NodeArchitecture => &self.arch,
            TextField::TaskId => &self.task_id,
            TextField::TaskName => &self.task_name,
            TextField::TaskSlot => &self.slot,
        }
    }

    fn expand(&self, text: &str, mode: ParseMode) -> Result<String, String> {
        let expanded = self.expand_with(text, mode, None)?;
        // Slicing may split a UTF-8 character.
        Ok(String::from_utf8_lossy(&expanded).into_owned())
    }

    /// Expands a volume name. Older releases expanded it without the stack labels, which can give a different
    /// name. If the service already has a volume under that older name, returns the older name.
    fn expand_volume_name(&self, text: &str) -> Result<String, String> {
        let name = self.expand(text, ParseMode::Strict)?;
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
            .expand(text, ParseMode::Strict)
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

    fn expand_with(
        &self,
        text: &str,
        mode: ParseMode,
        payloads: Option<&PayloadContext<'_>>,
    ) -> Result<Vec<u8>, String> {
        let template = parse(text, mode)?;
        let mut limits = Limits {
            work: self.work.as_ref().map_or(MAX_WORK, Cell::get).min(MAX_WORK),
            output_bytes: MAX_CONFIG_BYTES,
        };
        let host = TaskHost {
            context: self,
            payloads,
        };
        let expanded = template.render(&host, &mut limits);
        if let Some(work) = &self.work {
            work.set(limits.work);
        }
        expanded.map_err(|error| error.to_string())
    }
}

/// How unknown actions are treated, and which functions are available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParseMode {
    /// Unknown actions are kept as text, since many programs have their own templates in environment
    /// variables. Swarm rejects them.
    Lenient,
    Strict,
    /// Like `Strict`, with the additional functions `secret`, `config` and `env`.
    Payload,
}

fn parse(text: &str, mode: ParseMode) -> Result<Template, String> {
    let dialect = Dialect {
        syntax: Syntax::Basic,
        functions: match mode {
            ParseMode::Lenient | ParseMode::Strict => &["join"],
            ParseMode::Payload => &["join", "secret", "config", "env"],
        },
        keeps_foreign_actions: mode == ParseMode::Lenient,
    };
    Template::parse(text, dialect, &TaskTypes).map_err(|error| error.to_string())
}

/// Returns the labels visible to templates: the service's own, plus those that Swarm adds to a stack's
/// services. The latter are not stored, so they change no spec.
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

/// The kind of spec field, which determines how it is expanded.
#[derive(Clone, Copy, Debug)]
enum FieldKind {
    Variable,
    VolumeName,
    Other,
}

/// Expands the templates in a container spec. Fields that fail are left unchanged and returned as errors.
/// `context` is called lazily, because most specs have no templates.
fn expand_spec(spec: &mut ContainerSpec, context: impl FnOnce() -> TemplateContext) -> Vec<FieldError> {
    if spec.literal {
        return Vec::new();
    }
    let context = LazyCell::new(context);
    let mut errors = Vec::new();
    let mut expand = |field: std::fmt::Arguments<'_>, text: &mut String, kind: FieldKind| {
        if !text.contains("{{") {
            return;
        }
        context.allow_work(text.len());
        let expanded = match kind {
            FieldKind::Variable => context.expand(text, ParseMode::Lenient),
            FieldKind::VolumeName => context.expand_volume_name(text),
            FieldKind::Other => context.expand(text, ParseMode::Strict),
        };
        match expanded {
            Ok(expanded) => *text = expanded,
            Err(message) => errors.push(FieldError {
                unsupported: false,
                field: format!("task.container.{field}"),
                message,
            }),
        }
    };
    for (name, value) in &mut spec.env {
        expand(format_args!("env.{name}"), value, FieldKind::Variable);
    }
    if let Some(hostname) = &mut spec.hostname {
        expand(format_args!("hostname"), hostname, FieldKind::Other);
    }
    for (n, mount) in spec.mounts.iter_mut().enumerate() {
        if let MountSource::Volume { name: Some(name), .. } = &mut mount.source {
            expand(format_args!("mounts[{n}].source"), name, FieldKind::VolumeName);
        }
        let mut expand = |name: &str, text: &mut String| {
            expand(format_args!("mounts[{n}].{name}"), text, FieldKind::Other);
        };
        expand("target", &mut mount.target);
        match &mut mount.source {
            MountSource::Bind { path, .. } => expand("source", path),
            MountSource::Volume {
                subpath,
                driver,
                labels,
                ..
            } => {
                subpath.iter_mut().for_each(|path| expand("subpath", path));
                for value in driver.options.values_mut() {
                    expand("driver", value);
                }
                labels.values_mut().for_each(|value| expand("labels", value));
            }
            MountSource::Tmpfs { .. } | MountSource::Image { .. } => {}
        }
    }
    errors
}

/// Returns the spec expanded with sample values, for validation, and appends template errors to `errors`.
pub(crate) fn expand_sample(
    errors: &mut Vec<FieldError>,
    spec: &ContainerSpec,
    labels: Labels,
) -> ContainerSpec {
    let mut spec = spec.clone();
    let label_bytes = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    let context = TemplateContext {
        work: Some(Cell::new(SPEC_WORK)),
        ..TemplateContext::sample(labels)
    };
    context.allow_work(label_bytes);
    errors.extend(expand_spec(&mut spec, || context));
    spec
}

/// Returns the spec expanded for one task. Errors are ignored, because specs are validated before they are
/// stored.
pub(crate) fn expand_for_task(view: &StoreView, task: &Task, spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    let _checked_before = expand_spec(&mut spec.container, || TemplateContext::for_task(view, task));
    spec
}

/// Returns a task's host name with templates expanded.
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
    let context = TemplateContext::from_objects(
        view,
        (&service.id, Some(service)),
        &task.slot,
        (task.node.as_ref(), node),
    );
    context.with_task(task).expand(text, ParseMode::Strict).ok()
}

/// Returns the expanded volume name that all tasks of a slot share on this node, or `None` if it differs per
/// task.
pub(crate) fn volume_name(
    view: &StoreView,
    (service, slot): (&ServiceId, &Slot),
    node: Option<&NodeId>,
    text: &str,
) -> Option<String> {
    if !text.contains("{{") {
        return Some(text.to_owned());
    }
    let context = TemplateContext::for_slot(view, service, slot, node);
    let for_task = |id: &str| {
        let mut context = context.clone();
        context.task_id = id.repeat(ID_LENGTH);
        context.task_name.clone_from(&context.task_id);
        context.expand_volume_name(text).ok()
    };
    // Expand for two different tasks to detect any dependence on the task's id or name.
    for_task("a").filter(|name| for_task("b").as_ref() == Some(name))
}

/// The context for payload templates: the container's environment, and its unexpanded secrets and configs.
#[derive(Clone, Debug)]
pub(crate) struct PayloadContext<'a> {
    env: BTreeMap<String, String>,
    used: Vec<(&'a PayloadUse, &'a PayloadContent)>,
    context: TemplateContext,
}

impl<'a> PayloadContext<'a> {
    /// Creates the context. `contents` must be in the order of `spec.payloads`.
    pub(crate) fn new(
        spec: &'a ContainerSpec,
        contents: &[&'a PayloadContent],
        context: TemplateContext,
    ) -> Self {
        let uses = spec.payloads.iter();
        let mut expanded = spec.clone();
        let _checked_before = expand_spec(&mut expanded, || context.clone());
        Self {
            env: expanded.env,
            used: uses.zip(contents.iter().copied()).collect(),
            context,
        }
    }

    /// Expands a payload template. Errors name the failing action and never contain secret data.
    pub(crate) fn expand(&self, template: &PayloadContent) -> Result<PayloadContent, String> {
        let expanded = self
            .context
            .expand_with(text(template)?, ParseMode::Payload, Some(self))?;
        Ok(expanded.into())
    }

    /// Looks up a payload by its target path. As in Swarm, the path may be relative to `/run/secrets` for
    /// secrets, or to `/` for configs.
    fn content(&self, kind: PayloadKind, target: &str) -> Result<&'a [u8], String> {
        let dir = match kind {
            PayloadKind::Secret => "/run/secrets/",
            PayloadKind::Config => "/",
        };
        let mut of_kind = self.used.iter().filter(|(used, _)| used.kind == kind);
        let is_named = |path: &str| path == target || path.strip_prefix(dir) == Some(target);
        if let Some((_, content)) = of_kind.clone().find(|(used, _)| is_named(&used.target)) {
            return Ok(content.bytes());
        }
        let name = kind.name();
        let targets: Vec<&str> = of_kind.by_ref().map(|(used, _)| used.target.as_str()).collect();
        let targets = if targets.is_empty() {
            "none".to_owned()
        } else {
            targets.join(", ")
        };
        Err(format!(
            "the service has no {name} with this target; it has {targets}"
        ))
    }
}

/// Checks a payload template's syntax and names. Its references are checked when a service uses it.
pub(crate) fn check_template(content: &PayloadContent) -> Result<(), String> {
    parse(text(content)?, ParseMode::Payload).map(drop)
}

fn text(template: &PayloadContent) -> Result<&str, String> {
    let text = std::str::from_utf8(template.bytes());
    text.map_err(|_binary| "a template must be valid UTF-8".to_owned())
}
