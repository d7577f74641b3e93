//! The tables of services, nodes and tasks: their rows, order, selection and cells.
//!
//! A row only refers to its object. Cells are computed on demand, for the visible rows.

use crate::view::{service::mode_name, short_id, usage::cells};
use shoal_api::v1;
use shoal_core::{
    model::{Node, NodeId, NodeState, Service, ServiceId, Slot, Task, TaskState, UpdateState},
    report::explain,
    store::StoreView,
};
use std::cmp::Reverse;

/// The content of a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Subject {
    #[default]
    Services,
    Nodes,
    ServiceTasks(ServiceId),
    NodeTasks(NodeId),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum SortOrder {
    #[default]
    Name,
    Cpu,
    Memory,
}

#[derive(Debug, Default)]
pub(super) struct TablePage {
    pub(super) subject: Subject,
    pub(super) filter: String,
    pub(super) order: SortOrder,
    /// The first visible row.
    pub(super) top: usize,
    /// The selection follows its object while rows move, and keeps its position if the object disappears.
    selected_id: String,
    selected_index: usize,
}

#[derive(Clone, Copy)]
pub(super) enum TableRow<'a> {
    Service(&'a Service),
    Node(&'a Node),
    Task(&'a Task),
}

/// Determines the colour of a row.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Normal,
    Degraded,
    Failed,
    Ended,
}

impl TablePage {
    pub(super) fn new(subject: Subject) -> Self {
        Self {
            subject,
            ..Self::default()
        }
    }

    pub(super) fn title(&self, view: &StoreView) -> String {
        match &self.subject {
            Subject::Services => "Services".to_owned(),
            Subject::Nodes => "Nodes".to_owned(),
            Subject::ServiceTasks(service) => format!("Tasks of {}", service_name(view, service)),
            Subject::NodeTasks(node) => format!("Tasks on {}", node_name(view, node)),
        }
    }

    pub(super) fn headings(&self) -> [&'static str; 7] {
        match self.subject {
            Subject::Services => ["NAME", "MODE", "REPLICAS", "CPU", "MEMORY", "STATE", "IMAGE"],
            Subject::Nodes => ["NAME", "ROLE", "TASKS", "CPU", "MEMORY", "STATE", "AVAILABILITY"],
            Subject::ServiceTasks(_) | Subject::NodeTasks(_) => {
                ["NAME", "ID", "NODE", "CPU", "MEMORY", "STATE", "DETAIL"]
            }
        }
    }

    pub(super) fn rows<'a>(&self, view: &'a StoreView, usage: &v1::GetUsageResponse) -> Vec<TableRow<'a>> {
        let mut rows: Vec<_> = match &self.subject {
            Subject::Services => view
                .services()
                .filter(|it| it.spec.own.is_none())
                .map(|it| TableRow::Service(it))
                .collect(),
            Subject::Nodes => view.nodes().map(|it| TableRow::Node(it)).collect(),
            Subject::ServiceTasks(service) => view
                .tasks_of_service(service)
                .map(|it| TableRow::Task(it))
                .collect(),
            Subject::NodeTasks(node) => view.tasks_on_node(node).map(|it| TableRow::Task(it)).collect(),
        };
        rows.retain(|row| self.filter.is_empty() || row.name(view).contains(&self.filter));
        rows.sort_by_cached_key(|row| {
            let load = match self.order {
                SortOrder::Name => None,
                // Non-negative floats have the same order as their bits.
                SortOrder::Cpu => row.usage(usage).map(|it| it.cpus.to_bits().into()),
                SortOrder::Memory => row.usage(usage).map(|it| it.memory_bytes),
            };
            let name = match *row {
                TableRow::Service(service) => (service.spec.name.as_str(), None),
                TableRow::Node(node) => (node.name(), None),
                TableRow::Task(task) => (
                    service_name(view, &task.service),
                    Some((&task.slot, Reverse(task.sequence))),
                ),
            };
            (Reverse(load), name)
        });
        rows
    }

    /// Moves the selection by `distance` rows, and returns its index unless the table is empty.
    pub(super) fn select(&mut self, rows: &[TableRow<'_>], distance: isize) -> Option<usize> {
        let current = rows
            .iter()
            .position(|row| row.id() == self.selected_id)
            .unwrap_or(self.selected_index);
        self.selected_index = current
            .saturating_add_signed(distance)
            .min(rows.len().checked_sub(1)?);
        rows[self.selected_index].id().clone_into(&mut self.selected_id);
        Some(self.selected_index)
    }
}

impl<'a> TableRow<'a> {
    pub(super) fn name(self, view: &StoreView) -> String {
        match self {
            Self::Service(service) => service.spec.name.clone(),
            Self::Node(node) => node.name().to_owned(),
            Self::Task(task) => match &task.slot {
                Slot::Replica(number) => format!("{}.{number}", service_name(view, &task.service)),
                Slot::Node(node) => {
                    format!("{}.{}", service_name(view, &task.service), node_name(view, node))
                }
            },
        }
    }

    pub(super) fn cells(self, view: &StoreView, usage: &v1::GetUsageResponse) -> ([String; 7], Condition) {
        let [cpu, memory] = cells(self.usage(usage));
        let ([second, third, state, detail], condition) = match self {
            Self::Service(service) => describe_service(view, service),
            Self::Node(node) => describe_node(view, node),
            Self::Task(task) => describe_task(view, task),
        };
        (
            [self.name(view), second, third, cpu, memory, state, detail],
            condition,
        )
    }

    fn id(self) -> &'a str {
        match self {
            Self::Service(service) => service.id.as_str(),
            Self::Node(node) => node.id.as_str(),
            Self::Task(task) => task.id.as_str(),
        }
    }

    fn usage(self, usage: &v1::GetUsageResponse) -> Option<&v1::ResourceUsage> {
        match self {
            Self::Service(_) => usage.services.get(self.id()),
            Self::Node(_) => usage.nodes.get(self.id()),
            Self::Task(task) if task.status.state.is_terminal() => None,
            Self::Task(_) => usage.tasks.get(self.id()),
        }
    }
}

/// Returns whether a task runs. A node that is down cannot report the end of its tasks.
pub(super) fn is_running(view: &StoreView, task: &Task) -> bool {
    let node = || view.node(task.node.as_ref()?);
    task.status.state == TaskState::Running && node().is_some_and(|node| node.status.state != NodeState::Down)
}

fn describe_service(view: &StoreView, service: &Service) -> ([String; 4], Condition) {
    let (running, desired) = explain::counts(view, service);
    let update = service.update.as_ref().map(|update| update.state);
    let (state, condition) =
        match update.filter(|state| !matches!(state, UpdateState::Completed | UpdateState::RolledBack)) {
            _ if service.removal.is_some() => ("removing".to_owned(), Condition::Ended),
            Some(state) => (state.name().to_owned(), Condition::Degraded),
            None if service.spec.mode.is_job()
                || (running == 0 && explain::completed(view, service) >= desired.max(1)) =>
            {
                (
                    format!("{} completed", explain::completed(view, service)),
                    Condition::Normal,
                )
            }
            None if desired == 0 => ("stopped".to_owned(), Condition::Ended),
            None if running == 0 => ("down".to_owned(), Condition::Failed),
            None if running < desired => ("degraded".to_owned(), Condition::Degraded),
            None => ("running".to_owned(), Condition::Normal),
        };
    let problem = shoal_core::report::problems::of_service(view, service, view.now())
        .into_iter()
        .next();
    let severity = if running == 0 {
        Condition::Failed
    } else {
        Condition::Degraded
    };
    let (state, condition) = problem.map_or((state, condition), |it| (it.kind.to_owned(), severity));
    let image = service.spec.task.container.image.clone();
    (
        [
            mode_name(&service.spec.mode).to_owned(),
            format!("{running}/{desired}"),
            state,
            image,
        ],
        condition,
    )
}

fn describe_node(view: &StoreView, node: &Node) -> ([String; 4], Condition) {
    let tasks = view
        .tasks_on_node(&node.id)
        .filter(|task| is_running(view, task))
        .count()
        .to_string();
    let condition = match node.status.state {
        NodeState::Ready if !node.health().is_empty() => Condition::Degraded,
        NodeState::Ready => Condition::Normal,
        NodeState::Unknown => Condition::Degraded,
        NodeState::Down => Condition::Failed,
    };
    (
        [
            node.spec.role.name(),
            &tasks,
            node.conditions()
                .next()
                .map_or(node.status.state.name(), |it| it.name()),
            node.spec.availability.name(),
        ]
        .map(str::to_owned),
        condition,
    )
}

fn describe_task(view: &StoreView, task: &Task) -> ([String; 4], Condition) {
    let node = task.node.as_ref().map_or("", |node| node_name(view, node));
    let (detail, condition) = match (&task.status.error, &task.wait) {
        (_, Some(wait)) if wait.detail.is_empty() => (wait.code.name(), Condition::Degraded),
        (_, Some(wait)) => (wait.detail.as_str(), Condition::Degraded),
        (Some(error), None) => (error.as_str(), Condition::Failed),
        _ if is_running(view, task) => ("", Condition::Normal),
        _ if task.status.state.is_terminal() => ("", Condition::Ended),
        _ => ("", Condition::Degraded),
    };
    (
        [
            short_id(task.id.as_str(), false).as_str(),
            node,
            task.status.state.name(),
            detail,
        ]
        .map(str::to_owned),
        condition,
    )
}

fn service_name<'a>(view: &'a StoreView, id: &ServiceId) -> &'a str {
    view.service(id).map_or("(removed)", |service| &service.spec.name)
}

fn node_name<'a>(view: &'a StoreView, id: &NodeId) -> &'a str {
    view.node(id).map_or("(removed)", |node| node.name())
}
