//! Integration tests of the planner: scenario scripts with golden output, property tests over random
//! histories, and performance on a large cluster.

#[cfg(test)]
#[path = "planning/automation.rs"]
mod automation;
#[cfg(test)]
#[path = "planning/bounded.rs"]
mod bounded;
#[cfg(test)]
#[path = "planning/changes.rs"]
mod changes;
#[cfg(test)]
#[path = "planning/containers.rs"]
mod containers;
#[cfg(test)]
#[path = "planning/data.rs"]
mod data;
#[cfg(test)]
#[path = "planning/data_identity.rs"]
mod data_identity;
#[cfg(test)]
#[path = "planning/deploys.rs"]
mod deploys;
#[cfg(test)]
#[path = "planning/growth.rs"]
mod growth;
#[cfg(test)]
#[path = "planning/handovers.rs"]
mod handovers;
#[cfg(test)]
#[path = "planning/identity.rs"]
mod identity;
#[cfg(test)]
#[path = "planning/kept_data.rs"]
mod kept_data;

#[cfg(test)]
#[path = "planning/large.rs"]
mod large;
#[cfg(test)]
#[path = "planning/lifecycle.rs"]
mod lifecycle;
#[cfg(test)]
#[path = "planning/mirrors.rs"]
mod mirrors;
#[cfg(test)]
#[path = "planning/needs.rs"]
mod needs;
#[cfg(test)]
#[path = "planning/node_containers.rs"]
mod node_containers;
#[cfg(test)]
#[path = "planning/node_scope.rs"]
mod node_scope;
#[cfg(test)]
#[path = "planning/one_offs.rs"]
mod one_offs;
#[cfg(test)]
#[path = "planning/operators.rs"]
mod operators;
#[cfg(test)]
#[path = "planning/outcomes.rs"]
mod outcomes;
#[cfg(test)]
#[path = "planning/powers.rs"]
mod powers;
#[cfg(test)]
#[path = "planning/properties.rs"]
mod properties;
#[cfg(test)]
#[path = "planning/releases.rs"]
mod releases;
#[cfg(test)]
#[path = "planning/restore.rs"]
mod restore;
#[cfg(test)]
#[path = "planning/resuming.rs"]
mod resuming;
#[cfg(test)]
#[path = "planning/review.rs"]
mod review;
#[cfg(test)]
#[path = "planning/routing.rs"]
mod routing;
#[cfg(test)]
#[path = "planning/scenarios.rs"]
mod scenarios;
#[cfg(test)]
#[path = "planning/shop.rs"]
mod shop;
#[cfg(test)]
#[path = "planning/upgrade.rs"]
mod upgrade;
#[cfg(test)]
#[path = "planning/verdicts.rs"]
mod verdicts;
#[cfg(test)]
#[path = "planning/volume_operations.rs"]
mod volume_operations;
#[cfg(test)]
#[path = "planning/world.rs"]
mod world;
