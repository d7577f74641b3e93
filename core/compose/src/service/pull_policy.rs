//! Reads `pull_policy`.
//!
//! A deploy to servers resolves tags against the registry, and nodes pull missing images. That satisfies every policy except
//! `never`. The caller enforces that one, and all of them on the local cluster.

use super::Build;
use crate::reader::{Field, Reader};
use shoal_core::model::StackSpec;
use std::collections::{BTreeMap, BTreeSet};

/// When a service's image is pulled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PullPolicy {
    #[default]
    Missing,
    Always,
    Never,
    /// The image is built instead.
    Build,
    /// The registry is asked, but an image that is present suffices if it does not respond.
    Periodic,
}

/// Returns the images that must not be pulled.
pub(crate) fn never_pulled(policies: &BTreeMap<String, PullPolicy>, stack: &StackSpec) -> BTreeSet<String> {
    let services = stack.services.iter();
    let never = services.filter(|(name, _)| policies.get(*name) == Some(&PullPolicy::Never));
    never.map(|(_, spec)| spec.task.container.image.clone()).collect()
}

/// Returns the services' policies, after all services and builds have been read.
pub(crate) fn resolve(
    reader: &mut Reader<'_>,
    services: &[(&str, Field<'_>)],
    stack: &StackSpec,
    builds: &mut BTreeMap<String, Build>,
) -> BTreeMap<String, PullPolicy> {
    let mut policies = BTreeMap::new();
    for (name, service) in services {
        let policy = service.node.get("pull_policy").filter(|node| !node.is_null());
        let Some(policy) = policy else {
            continue;
        };
        if !stack.services.contains_key(*name) {
            continue;
        }
        let field = Field::new(policy, format!("{}.pull_policy", service.path));
        let text = reader.text(&field).unwrap_or_default();
        let policy = match text.as_str() {
            "" | "missing" | "if_not_present" => PullPolicy::Missing,
            "always" => PullPolicy::Always,
            "never" => PullPolicy::Never,
            "build" => PullPolicy::Build,
            _ if is_periodic(&text) => {
                reader.note(&field, "the registry is checked on every deploy");
                PullPolicy::Periodic
            }
            _ => {
                let expected = "always, never, missing, build, daily, weekly or every_DURATION";
                reader.warn(&field, format!("ignored: expected {expected}, found {text:?}"));
                continue;
            }
        };
        if let Some(build) = builds.get_mut(*name) {
            build.always |= policy == PullPolicy::Build;
        }
        policies.insert((*name).to_owned(), policy);
    }
    policies
}

fn is_periodic(policy: &str) -> bool {
    matches!(policy, "daily" | "weekly" | "refresh") || policy.starts_with("every_")
}
