//! Tests with generated files at and beyond the limits. They would take far too long if loading were not
//! linear.

use super::{files, options};
use crate::{Loaded, load};
use shoal_core::model::StackSpec;

fn loaded(texts: &[String]) -> Loaded {
    let texts = texts.iter().map(|text| ("large.yaml".to_owned(), text.clone()));
    load(&options("large", texts.collect()), &mut files())
}

fn stack(texts: &[String]) -> StackSpec {
    let loaded = loaded(texts);
    loaded
        .stack
        .unwrap_or_else(|| panic!("{:?}", loaded.diagnostics.first()))
}

fn first_error(text: String) -> String {
    let loaded = loaded(&[text]);
    assert!(loaded.stack.is_none());
    loaded.diagnostics[0].message.clone()
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

/// Returns a file with the services `s0` to `s<count>`. `s0` gets the keys in `first`, and the others those
/// from `keys`.
fn services(first: &str, count: usize, keys: impl Fn(usize) -> String) -> String {
    let others = (0..count).map(|n| format!("  s{}: {{image: x, {}}}\n", n + 1, keys(n)));
    format!(
        "services:\n  s0: {{image: x, {first}}}\n{}",
        others.collect::<String>()
    )
}

fn mounts(count: usize, source: &str) -> String {
    services(
        &format!("volumes: [{}]", list(count, |n| format!("'{source}:/b{n}'"))),
        0,
        |_| String::new(),
    )
}

#[test]
fn long_lists_are_merged_and_read() {
    let stack = stack(&[mounts(4000, "/a"), mounts(4096, "/b")]);
    assert_eq!(stack.services["s0"].task.container.mounts.len(), 4096);
    assert_eq!(
        first_error(mounts(4097, "/a")),
        "expected at most 4096, found 4097"
    );
}

#[test]
fn many_cross_referencing_services_load() {
    let keys = |n| format!("extends: s0, depends_on: [s{n}], hostname: h{n}, links: ['s{n}:l{n}']");
    let stack = stack(&[services("user: me", 2000, keys)]);
    let service = &stack.services["s1000"];
    assert_eq!(service.task.container.user.as_deref(), Some("me"));
    assert_eq!(service.task.networks[0].aliases, ["h999", "l1000"]);
}

#[test]
fn shared_mounts_are_resolved_once() {
    let stack = stack(&[services("volumes: ['/a:/a']", 15, |n| {
        format!("volumes_from: [{}]", list(10, |_| format!("s{n}")))
    })]);
    assert_eq!(stack.services["s15"].task.container.mounts.len(), 1);
}

#[test]
fn volumes_from_cycle_is_reported_from_any_entry() {
    let keys = |n| format!("volumes_from: [s{}]", 2 - n);
    let message = first_error(services("volumes_from: [s2]", 2, keys));
    assert_eq!(message, "circular reference: s2, s1, s2");
}

#[test]
fn enforces_stack_totals() {
    for (count, keys, expected) in [
        (
            2,
            "scale: 50000",
            "expected at most 100000 replicas in a stack, found 100001",
        ),
        (
            17,
            "ports: ['1-1024']",
            "expected at most 16384 published ports in a stack, found 17408",
        ),
    ] {
        assert_eq!(first_error(services("", count, |_| keys.to_owned())), expected);
    }
}
