//! Reads `depends_on` and applies its effects on the services that are depended on.
//!
//! A service that another awaits with `service_completed_successfully` is not restarted, unless it sets a
//! restart policy.

use super::{by_name, did_you_mean};
use crate::{
    keys,
    reader::{Field, Reader},
    tree::{Node, Value},
};
use shoal_core::model::{Dependency, RestartCondition, ServiceSpec, StackSpec, StartCondition};
use std::collections::{BTreeMap, BTreeSet};

const CONDITIONS: &[(&str, StartCondition)] = &[
    ("service_started", StartCondition::Started),
    ("service_healthy", StartCondition::Healthy),
    ("service_completed_successfully", StartCondition::Completed),
];

/// Resolves dependencies after all services have been read.
pub(crate) fn resolve(reader: &mut Reader<'_>, services: &[(&str, Field<'_>)], stack: &mut StackSpec) {
    let mut awaited = BTreeSet::new();
    let declared = by_name(services);
    for (name, service) in services {
        let Some(depends) = service.node.get("depends_on").filter(|node| !node.is_null()) else {
            continue;
        };
        if !stack.services.contains_key(*name) {
            continue;
        }
        let field = Field::new(depends, format!("{}.depends_on", service.path));
        let mut dependencies = Vec::new();
        let mut seen = BTreeSet::new();
        for (dependency, required, inner) in read(reader, &field) {
            let other = &dependency.service;
            if stack.services.contains_key(other) {
                if dependency.condition == StartCondition::Completed {
                    awaited.insert(other.clone());
                }
                if seen.insert(other.clone()) {
                    dependencies.push(dependency);
                }
            } else if required {
                report_missing(reader, &inner, other, &declared);
            }
        }
        if let Some(spec) = stack.services.get_mut(*name) {
            spec.depends_on = dependencies;
        }
    }
    for (name, service) in services {
        if let (true, Some(spec)) = (awaited.contains(*name), stack.services.get_mut(*name)) {
            run_once(reader, service, spec);
        }
    }
}

/// Returns each dependency with whether it is required and its location.
fn read<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> Vec<(Dependency, bool, Field<'a>)> {
    let started = |service: &str| Dependency {
        service: service.to_owned(),
        condition: StartCondition::Started,
        restart: false,
    };
    if !field.is_mapping() {
        let items = reader.list(field).into_iter();
        return items
            .filter_map(|item| Some((started(&reader.text(&item)?), true, item)))
            .collect();
    }
    let mut all = Vec::new();
    for (name, inner) in reader.named_entries(field) {
        let mut dependency = started(name);
        let mut required = true;
        // An entry without settings is null. Merging files turns the list syntax into such entries.
        let keys = match &inner.node.value {
            Value::Scalar(_) if inner.node.is_null() => Vec::new(),
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => {
                reader.entries(&inner, keys::DEPENDENCY)
            }
        };
        for (key, value) in keys {
            match key {
                "condition" => {
                    dependency.condition = reader.keyword(&value, CONDITIONS).unwrap_or(dependency.condition);
                }
                "restart" => dependency.restart = reader.boolean(&value).unwrap_or_default(),
                _ => required = reader.boolean(&value).unwrap_or(true),
            }
        }
        all.push((dependency, required, inner));
    }
    all
}

fn report_missing(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    name: &str,
    services: &BTreeMap<String, &Node>,
) {
    let Some(other) = services.get(name) else {
        let hint = did_you_mean(reader, name, services.keys());
        reader.error(field, format!("there is no service {name:?} to wait for{hint}"));
        return;
    };
    // The service is in the file but not in the stack. Report that only if it has profiles; otherwise it
    // failed to parse, which has already been reported.
    if other
        .get("profiles")
        .is_some_and(|profiles| !profiles.is_empty_or_false())
    {
        reader.error(
            field,
            format!("{name} is not in an active profile; enable one of its profiles, or set required: false"),
        );
    }
}

fn run_once(reader: &mut Reader<'_>, service: &Field<'_>, spec: &mut ServiceSpec) {
    if spec.mode.is_job() {
        return;
    }
    let is_set = |path: &[&str]| {
        let found = path.iter().try_fold(service.node, |node, key| node.get(key));
        found.is_some_and(|node| !node.is_null())
    };
    if !is_set(&["restart"]) && !is_set(&["deploy", "restart_policy", "condition"]) {
        spec.task.restart.condition = RestartCondition::None;
    } else if spec.task.restart.condition == RestartCondition::Any {
        reader.warn(
            service,
            "other services wait for it to complete, but its policy always restarts it; set restart: \
             on-failure",
        );
    }
}
