//! The order in which a node's containers are stopped at shutdown: dependents before their dependencies.
//!
//! No manager is reachable then, so each container carries the names of its dependencies in a label.

use shoal_agent_runtime::ContainerStatus;
use shoal_agent_runtime::plugins::PLUGIN_LABEL;
use std::collections::BTreeSet;

pub(crate) const SERVICE_NAME_LABEL: &str = "shoal.service.name";

/// Label with the comma-separated names of the services that the container's service depends on, directly or
/// indirectly.
const DEPENDS_ON_LABEL: &str = "shoal.service.depends-on";

/// Splits containers into groups, in the order in which they must be stopped. Volume plugins come last.
pub fn groups(containers: Vec<ContainerStatus>) -> Vec<Vec<ContainerStatus>> {
    let is_plugin = |status: &ContainerStatus| status.labels.contains_key(PLUGIN_LABEL);
    let (plugins, mut containers): (Vec<_>, Vec<_>) = containers.into_iter().partition(is_plugin);
    let mut groups = Vec::new();
    while !containers.is_empty() {
        let lists = containers
            .iter()
            .filter_map(|status| status.labels.get(DEPENDS_ON_LABEL));
        let needed: BTreeSet<String> = lists
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect();
        let (later, now): (Vec<_>, Vec<_>) = containers.into_iter().partition(|status| {
            status
                .labels
                .get(SERVICE_NAME_LABEL)
                .is_some_and(|name| needed.contains(name))
        });
        if now.is_empty() {
            // The remaining containers depend on each other in a cycle, which can happen if they come from
            // different deploys. Stop them together.
            groups.push(later);
            break;
        }
        groups.push(now);
        containers = later;
    }
    groups.extend((!plugins.is_empty()).then_some(plugins));
    groups
}

/// Returns the label that records these dependencies, if there are any.
pub(crate) fn label(depends_on: &BTreeSet<String>) -> Option<(String, String)> {
    let names: Vec<&str> = depends_on.iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| (DEPENDS_ON_LABEL.to_owned(), names.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_agent_runtime::ContainerState;

    fn order(services: &[(&str, &[&str])]) -> Vec<String> {
        let containers = services.iter().map(|(name, depends_on)| {
            let depends_on = depends_on.iter().map(|name| (*name).to_owned()).collect();
            let name = (SERVICE_NAME_LABEL.to_owned(), (*name).to_owned());
            ContainerStatus {
                is_paused: false,
                id: "ab".repeat(32).parse().unwrap(),
                labels: label(&depends_on).into_iter().chain([name]).collect(),
                stop_signal: None,
                stop_grace: None,
                state: ContainerState::Running,
                pid: None,
                started_at: None,
            }
        });
        let names = |group: Vec<ContainerStatus>| {
            let names: Vec<_> = group
                .iter()
                .map(|status| status.labels[SERVICE_NAME_LABEL].as_str())
                .collect();
            names.join(" ")
        };
        groups(containers.collect()).into_iter().map(names).collect()
    }

    #[test]
    fn dependents_stop_first() {
        let stack = order(&[
            ("db", &[]),
            ("api", &["db"]),
            ("web", &["api", "db"]),
            ("cron", &["elsewhere"]),
        ]);
        assert_eq!(stack, ["web cron", "api", "db"]);
        assert_eq!(
            order(&[("a", &["b"]), ("b", &["a"]), ("c", &["a"])]),
            ["c", "a b"]
        );
    }
}
