//! Orders the builds of a stack, so that each image is built after those that it starts from.

use std::collections::{BTreeMap, BTreeSet};

/// The services that must come before each service.
pub(super) type Predecessors<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Orders the keys of `bases`. `depends_on` applies where the Dockerfiles leave a choice.
pub(super) fn sort<'a>(bases: &Predecessors<'a>, depends_on: &Predecessors<'a>) -> Vec<&'a str> {
    let mut order = predecessors_first(
        predecessors_first(bases.keys().copied().collect(), depends_on),
        bases,
    );
    order.retain(|service| bases.contains_key(service));
    order
}

/// Moves each service's predecessors before it, and keeps the order otherwise. The edge that closes a cycle is ignored.
fn predecessors_first<'a>(services: Vec<&'a str>, edges: &Predecessors<'a>) -> Vec<&'a str> {
    let mut order = Vec::new();
    let mut seen = BTreeSet::new();
    let mut stack = Vec::from_iter(services.into_iter().rev().map(|service| (service, false)));
    while let Some((service, is_ready)) = stack.pop() {
        if is_ready {
            order.push(service);
        } else if seen.insert(service) {
            stack.push((service, true));
            stack.extend(
                edges
                    .get(service)
                    .into_iter()
                    .flatten()
                    .rev()
                    .map(|other| (*other, false)),
            );
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_come_first_and_dependencies_decide_the_rest() {
        let bases = [("app", vec!["base"]), ("base", vec!["base"]), ("tool", vec![])].into();
        assert_eq!(sort(&bases, &[].into()), ["base", "app", "tool"]);
        assert_eq!(
            sort(&bases, &[("base", vec!["app"])].into()),
            ["base", "app", "tool"]
        );
        let through_pulled_image = [("app", vec!["db"]), ("db", vec!["tool"])].into();
        assert_eq!(sort(&bases, &through_pulled_image), ["tool", "base", "app"]);
    }
}
