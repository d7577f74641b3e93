//! Reads `pull_policy`.
//!
//! Every deploy resolves tags against the registry, and nodes pull missing images. That satisfies every
//! policy except `never`, which the caller enforces by querying the node.

use super::Build;
use crate::reader::{Field, Reader};
use shoal_core::model::StackSpec;
use std::collections::{BTreeMap, BTreeSet};

/// Applies the policies after all services and builds have been read. Returns the images that must not be
/// pulled.
pub(crate) fn resolve(
    reader: &mut Reader<'_>,
    services: &[(&str, Field<'_>)],
    stack: &StackSpec,
    builds: &mut BTreeMap<String, Build>,
) -> BTreeSet<String> {
    let mut never_pulled = BTreeSet::new();
    for (name, service) in services {
        let policy = service.node.get("pull_policy").filter(|node| !node.is_null());
        let (Some(policy), Some(spec)) = (policy, stack.services.get(*name)) else {
            continue;
        };
        let field = Field::new(policy, format!("{}.pull_policy", service.path));
        let policy = reader.text(&field).unwrap_or_default();
        match policy.as_str() {
            "" | "always" | "missing" | "if_not_present" => {}
            "build" => {
                if let Some(build) = builds.get_mut(*name) {
                    build.always = true;
                }
            }
            "never" => {
                never_pulled.insert(spec.task.container.image.clone());
            }
            _ if is_periodic(&policy) => reader.note(&field, "the registry is checked on every deploy"),
            _ => reader.warn(
                &field,
                format!(
                    "ignored: expected always, never, missing, build, daily, weekly or every_DURATION, \
                     found {policy:?}"
                ),
            ),
        }
    }
    never_pulled
}

fn is_periodic(policy: &str) -> bool {
    matches!(policy, "daily" | "weekly" | "refresh") || policy.starts_with("every_")
}
