//! Translates between the model's modes and the labels that carry them in messages and files.
//!
//! The previous release knows these modes only as labels, and users see them as labels. Only this module names them, and
//! the model's `labels` never contain them.

use crate::{
    model::{
        ClusterSpec, ContainerLifecycle, ContainerSpec, Labels, NodeDescription, PreviousSpec,
        ServiceLifecycle, ServiceSpec, Timestamp,
    },
    plan::dispatcher::TaskAssignment,
};
use std::mem;

const STOPPED_REPLICAS: &str = "shoal.stopped-replicas";
const FINISHES: &str = "shoal.finishes";
const RUN_OF: &str = "shoal.run-of";
pub(crate) const HOOK_OF: &str = "shoal.hook";
pub(crate) const REMOVE_AT_END: &str = "shoal.remove-at-end";
pub(crate) const KEEPS_FILES: &str = "shoal.keeps-files";
const AWAITS_CLIENT: &str = "shoal.awaits-client";
const EPHEMERAL: &str = "shoal.ephemeral";
const IMPLICIT: &str = "shoal.alone";
const UPGRADED_AT: &str = "shoal.upgraded-at";

/// A value with fields that are encoded as labels.
pub trait Labelled {
    /// Moves those fields into the labels.
    fn encode_labels(&mut self);

    /// Moves the labels back into their fields.
    fn decode_labels(&mut self);
}

impl ServiceSpec {
    /// Returns the labels as users see them, with those of the modes.
    pub fn shown_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        self.lifecycle.clone().encode(&mut labels);
        labels
    }
}

impl ContainerSpec {
    /// Returns the labels as users see them, with those of the modes.
    pub fn shown_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        self.lifecycle.clone().encode(&mut labels);
        labels
    }
}

impl ServiceLifecycle {
    /// Adds the modes to a service's labels.
    pub fn encode(self, labels: &mut Labels) {
        let Self {
            stopped_replicas,
            finishes,
            run_of,
            hook_of,
            is_removed_at_end,
        } = self;
        insert(labels, STOPPED_REPLICAS, stopped_replicas);
        insert(labels, FINISHES, finishes.then_some("true"));
        insert(labels, RUN_OF, run_of);
        insert(labels, HOOK_OF, hook_of);
        insert(labels, REMOVE_AT_END, is_removed_at_end.then_some(""));
    }

    /// Takes the modes from a service's labels.
    pub fn decode(labels: &mut Labels) -> Self {
        Self {
            stopped_replicas: labels
                .remove(STOPPED_REPLICAS)
                .map(|count| count.parse().unwrap_or(1)),
            finishes: labels.remove(FINISHES).is_some(),
            run_of: labels.remove(RUN_OF),
            hook_of: labels.remove(HOOK_OF),
            is_removed_at_end: labels.remove(REMOVE_AT_END).is_some(),
        }
    }
}

impl ContainerLifecycle {
    fn encode(self, labels: &mut Labels) {
        let Self {
            kept_files,
            awaits_client,
            ephemeral,
        } = self;
        let paths = Vec::from_iter(ephemeral).join(":");
        insert(labels, EPHEMERAL, (!paths.is_empty()).then_some(paths));
        insert(labels, KEEPS_FILES, kept_files);
        insert(labels, AWAITS_CLIENT, awaits_client.then_some(""));
    }

    fn decode(labels: &mut Labels) -> Self {
        let paths = labels.remove(EPHEMERAL).unwrap_or_default();
        Self {
            ephemeral: paths.split_terminator(':').map(str::to_owned).collect(),
            kept_files: labels.remove(KEEPS_FILES),
            awaits_client: labels.remove(AWAITS_CLIENT).is_some(),
        }
    }
}

/// Implements `Labelled` for a type with labels and a lifecycle.
macro_rules! with_lifecycle {
    ($owner:ty, $labels:ident, $field:ident: $lifecycle:ty) => {
        impl Labelled for $owner {
            fn encode_labels(&mut self) {
                mem::take(&mut self.$field).encode(&mut self.$labels);
            }

            fn decode_labels(&mut self) {
                self.$field = <$lifecycle>::decode(&mut self.$labels);
            }
        }
    };
}

with_lifecycle!(ServiceSpec, labels, lifecycle: ServiceLifecycle);
with_lifecycle!(PreviousSpec, labels, lifecycle: ServiceLifecycle);
with_lifecycle!(TaskAssignment, service_labels, service_lifecycle: ServiceLifecycle);
with_lifecycle!(ContainerSpec, labels, lifecycle: ContainerLifecycle);

impl Labelled for ClusterSpec {
    fn encode_labels(&mut self) {
        insert(
            &mut self.labels,
            IMPLICIT,
            mem::take(&mut self.is_implicit).then_some(""),
        );
    }

    fn decode_labels(&mut self) {
        self.is_implicit = self.labels.remove(IMPLICIT).is_some();
    }
}

impl Labelled for NodeDescription {
    fn encode_labels(&mut self) {
        insert(
            &mut self.engine_labels,
            UPGRADED_AT,
            self.upgraded_at.take().map(|time| time.0),
        );
    }

    fn decode_labels(&mut self) {
        let nanos = self.engine_labels.remove(UPGRADED_AT);
        self.upgraded_at = nanos.and_then(|nanos| nanos.parse().ok()).map(Timestamp);
    }
}

fn insert(labels: &mut Labels, key: &str, value: Option<impl ToString>) {
    labels.extend(value.map(|value| (key.to_owned(), value.to_string())));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    /// Release 0.4 reads and writes exactly these labels.
    #[test]
    fn modes_have_the_labels_of_the_previous_release() {
        let mut stored = ServiceSpec {
            labels: labels(&[
                ("own", "1"),
                ("shoal.finishes", "true"),
                ("shoal.hook", "notify"),
                ("shoal.remove-at-end", ""),
                ("shoal.run-of", "shop_web"),
                ("shoal.stopped-replicas", "3"),
            ]),
            ..ServiceSpec::default()
        };
        stored.task.container.labels = labels(&[("shoal.awaits-client", ""), ("shoal.keeps-files", "02")]);
        let mut spec = stored.clone();
        spec.decode_labels();
        spec.task.container.decode_labels();
        let expected = ServiceLifecycle {
            stopped_replicas: Some(3),
            finishes: true,
            run_of: Some("shop_web".to_owned()),
            hook_of: Some("notify".to_owned()),
            is_removed_at_end: true,
        };
        assert_eq!(spec.lifecycle, expected);
        assert_eq!(spec.labels, labels(&[("own", "1")]));
        let container = &spec.task.container;
        assert_eq!(container.lifecycle.kept_files.as_deref(), Some("02"));
        assert!(container.lifecycle.awaits_client && container.labels.is_empty());

        assert_eq!(spec.shown_labels(), stored.labels);
        spec.encode_labels();
        spec.task.container.encode_labels();
        assert_eq!(spec, stored);
    }
}
