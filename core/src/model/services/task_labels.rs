//! The name and labels by which Docker's clients know the container of a service's task.
//!
//! They are derived when a container is shown and are no part of its spec, so they never cause a restart.

use crate::model::{Labels, STACK_LABEL, ServiceSpec, Slot};

/// The service label that holds the `container_name` of a compose file.
pub const CONTAINER_NAME_LABEL: &str = "x-shoal.container-name";

/// The facts about a task from which its container's labels are derived.
#[derive(Clone, Copy, Debug)]
pub struct TaskOrigin<'a> {
    pub task: &'a str,
    pub slot: &'a Slot,
    pub node: &'a str,
    pub service: &'a str,
    pub service_name: &'a str,
    /// Empty if the service is not part of a stack.
    pub stack_name: &'a str,
}

impl TaskOrigin<'_> {
    /// Returns `SERVICE.SLOT.TASK`, Swarm's name for the container.
    pub fn swarm_name(&self) -> String {
        match self.slot {
            _ if self.service_name.is_empty() => self.task.to_owned(),
            Slot::Replica(number) => format!("{}.{number}.{}", self.service_name, self.task),
            Slot::Node(node) => format!("{}.{node}.{}", self.service_name, self.task),
        }
    }

    /// Adds the labels that Swarm sets.
    pub fn add_swarm_labels(&self, labels: &mut Labels) {
        if !self.stack_name.is_empty() {
            let stack = labels.entry(STACK_LABEL.to_owned());
            stack.or_insert_with(|| self.stack_name.to_owned());
        }
        for (key, value) in [
            ("node.id", self.node),
            ("service.id", self.service),
            ("service.name", self.service_name),
            ("task.id", self.task),
            ("task.name", &self.swarm_name()),
        ] {
            if !value.is_empty() {
                labels.insert(format!("com.docker.swarm.{key}"), value.to_owned());
            }
        }
        labels.insert("com.docker.swarm.task".to_owned(), String::new());
    }

    /// Adds Compose's labels to a stack's task, except those that the user has set.
    ///
    /// `config-hash` is left out: Compose stops, replaces and removes only the containers that have it.
    pub fn add_compose_labels(&self, labels: &mut Labels) {
        let Some(service) = name_in_stack(self.service_name, self.stack_name) else {
            return;
        };
        let number = match self.slot {
            Slot::Replica(number) => *number,
            Slot::Node(_) => 1,
        };
        for (key, value) in [
            ("project", self.stack_name),
            ("service", service),
            ("container-number", &number.to_string()),
            ("oneoff", "False"),
        ] {
            let label = labels.entry(format!("com.docker.compose.{key}"));
            label.or_insert_with(|| value.to_owned());
        }
    }
}

/// Returns a service's name in its compose file, or `None` if it belongs to no stack.
pub fn name_in_stack<'a>(service_name: &'a str, stack_name: &str) -> Option<&'a str> {
    if stack_name.is_empty() {
        return None;
    }
    service_name.strip_prefix(stack_name)?.strip_prefix('_')
}

/// Returns the `container_name` of a service.
pub fn container_name(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(CONTAINER_NAME_LABEL)
}

/// Returns whether two specs differ in nothing but their `container_name`.
pub(crate) fn is_same_but_for_name(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let unnamed = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        spec.labels.remove(CONTAINER_NAME_LABEL);
        spec
    };
    unnamed(one) == unnamed(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tasks_of_stacks_get_compose_labels() {
        let mut origin = TaskOrigin {
            task: "t",
            slot: &Slot::Replica(2),
            node: "n",
            service: "s",
            service_name: "my_shop_db_main",
            stack_name: "my_shop",
        };
        let key = |name: &str| format!("com.docker.compose.{name}");
        let mut labels = Labels::from([(key("project"), "chosen".to_owned())]);
        origin.add_compose_labels(&mut labels);
        let expect = [
            ("container-number", "2"),
            ("oneoff", "False"),
            ("project", "chosen"),
            ("service", "db_main"),
        ];
        assert_eq!(
            labels,
            expect.map(|(name, value)| (key(name), value.to_owned())).into()
        );

        (origin.service_name, origin.stack_name) = ("_db", "");
        let mut labels = Labels::new();
        origin.add_compose_labels(&mut labels);
        assert!(labels.is_empty());
        origin.add_swarm_labels(&mut labels);
        assert_eq!(labels["com.docker.swarm.task.name"], "_db.2.t");
        assert!(!labels.contains_key(STACK_LABEL));
    }
}
