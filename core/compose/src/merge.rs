//! Merges trees by the rules of the Compose specification.
//!
//! Mappings merge by key, and lists are appended without duplicates. Environment and labels merge by name,
//! volumes by target, and ports by their mapping. Commands, entrypoints and health tests are replaced. A null
//! value keeps the earlier one, `!reset` removes a key, and `!override` replaces it entirely.

use crate::tree::{Directive, Entry, NULL_TEXT, Node, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Merges `over` onto `base`.
pub(crate) fn merge(base: Node, over: Node) -> Node {
    merge_at(base, over, &mut Vec::new())
}

/// Merges a service onto the one that it extends.
pub(crate) fn merge_service(base: Node, over: Node) -> Node {
    merge_at(base, over, &mut vec!["services".to_owned(), String::new()])
}

fn merge_at(base: Node, over: Node, path: &mut Vec<String>) -> Node {
    if over.directive == Directive::Override {
        return over;
    }
    let how = strategy(path);
    if over.is_null() && !null_overrides(&how, path) {
        return base;
    }
    let at = over.at;
    let directive = over.directive;
    let value = match how {
        Strategy::Replace => over.value,
        Strategy::Pairs(separators) => {
            let base = pairs_as_mapping(base.value, separators);
            let over = pairs_as_mapping(over.value, separators);
            merge_values(base, over, path)
        }
        Strategy::Dependencies => {
            let [base, over] = [base.value, over.value].map(|value| match pairs_as_mapping(value, &[]) {
                Value::Mapping(entries) => Value::Mapping(entries.into_iter().map(with_condition).collect()),
                other => other,
            });
            merge_values(base, over, path)
        }
        Strategy::Build => {
            let [base, over] = [base, over].map(with_context);
            merge_values(base, over, path)
        }
        Strategy::Items(identity) => {
            Value::Sequence(merge_items(one_or_list(base), one_or_list(over), identity))
        }
        Strategy::Hosts => Value::Sequence(merge_items(host_lines(base), host_lines(over), host_identity)),
        Strategy::List(identity) => match (base.value, over.value) {
            (Value::Sequence(base), Value::Sequence(over)) => {
                Value::Sequence(merge_items(base, over, identity))
            }
            (base, over) => merge_values(base, over, path),
        },
    };
    Node { at, directive, value }
}

/// Returns whether a null in the later file replaces the earlier value instead of keeping it. It does where
/// null has a meaning: a null command selects the image's, a null variable takes its value from the caller's
/// environment, and a null label is empty.
fn null_overrides(how: &Strategy, path: &[String]) -> bool {
    let within_pairs = || {
        let above = path.split_last().map(|(_, above)| strategy(above));
        matches!(above, Some(Strategy::Pairs(['='])))
    };
    matches!(how, Strategy::Replace) || within_pairs()
}

fn merge_values(base: Value, over: Value, path: &mut Vec<String>) -> Value {
    let (base, over) = match (base, over) {
        (Value::Mapping(base), Value::Mapping(over)) => (base, over),
        (_, over) => return over,
    };
    // Keys in a mapping are unique, so each entry of `base` is taken out at most once below.
    let indexes: BTreeMap<String, usize> = base.iter().map(|entry| entry.key.clone()).zip(0..).collect();
    let mut entries: Vec<Option<Entry>> = base.into_iter().map(Some).collect();
    for entry in over {
        let index = indexes.get(&entry.key).copied();
        let before = index.and_then(|index| Some((index, entries[index].take()?)));
        match (before, entry.value.directive) {
            (_, Directive::Reset) => {}
            (None, Directive::Merge | Directive::Override) => entries.push(Some(entry)),
            (Some((index, before)), Directive::Merge | Directive::Override) => {
                path.push(entry.key.clone());
                let value = merge_at(before.value, entry.value, path);
                path.pop();
                entries[index] = Some(Entry {
                    key: entry.key,
                    at: entry.at,
                    value,
                });
            }
        }
    }
    Value::Mapping(entries.into_iter().flatten().collect())
}

/// Removes the remaining values tagged `!reset`.
pub(crate) fn drop_resets(node: &mut Node) {
    match &mut node.value {
        Value::Scalar(_) => {}
        Value::Sequence(items) => {
            items.retain(|item| item.directive != Directive::Reset);
            items.iter_mut().for_each(drop_resets);
        }
        Value::Mapping(entries) => {
            entries.retain(|entry| entry.value.directive != Directive::Reset);
            entries.iter_mut().for_each(|entry| drop_resets(&mut entry.value));
        }
    }
}

type Identity = fn(&Node) -> Option<String>;

enum Strategy {
    /// The default: mappings merge by key, and list items with the same identity are replaced.
    List(Identity),
    Replace,
    Pairs(&'static [char]),
    /// `depends_on`, whose list form is expanded to a mapping with explicit conditions.
    Dependencies,
    /// Like `List`, but a single value counts as a one-item list.
    Items(Identity),
    /// `build`, where a string is the context.
    Build,
    /// `extra_hosts`, where one name may have several addresses.
    Hosts,
}

fn strategy(path: &[String]) -> Strategy {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    match path.as_slice() {
        ["services", _, "command" | "entrypoint"] | ["services", _, "healthcheck", "test"] => {
            Strategy::Replace
        }
        [
            "services",
            _,
            "environment" | "labels" | "sysctls" | "annotations",
        ]
        | ["services", _, "deploy", "labels"]
        | ["services", _, "build", "args" | "labels"]
        | ["volumes" | "networks", _, "labels"] => Strategy::Pairs(&['=']),
        ["services", _, "networks"] => Strategy::Pairs(&[]),
        ["services", _, "depends_on"] => Strategy::Dependencies,
        ["services", _, "dns" | "dns_search" | "label_file"] => Strategy::Items(scalar_text),
        ["services", _, "env_file"] => Strategy::Items(env_file_path),
        ["services", _, "tmpfs"] => Strategy::Items(tmpfs_target),
        ["services", _, "extra_hosts"] | ["services", _, "build", "extra_hosts"] => Strategy::Hosts,
        ["services", _, "build"] => Strategy::Build,
        ["services", _, "volumes"] => Strategy::List(mount_target),
        ["services", _, "ports"] => Strategy::List(port_identity),
        _ => Strategy::List(scalar_text),
    }
}

/// Converts `[A=1, B]` to `{A: 1, B: null}`. A list with non-scalar items is returned unchanged.
fn pairs_as_mapping(value: Value, separators: &[char]) -> Value {
    let Value::Sequence(items) = value else {
        return value;
    };
    let mut entries: Vec<Entry> = Vec::with_capacity(items.len());
    for item in &items {
        let Value::Scalar(scalar) = &item.value else {
            return Value::Sequence(items);
        };
        let (key, value) = match scalar.text.split_once(separators) {
            Some((key, value)) if !separators.is_empty() => (key, Node::text(item.at, value, false)),
            _ => (scalar.text.as_str(), Node::text(item.at, NULL_TEXT, true)),
        };
        entries.push(Entry {
            key: key.to_owned(),
            at: item.at,
            value,
        });
    }
    // The last duplicate key wins.
    let mut seen = BTreeSet::new();
    entries.reverse();
    entries.retain(|entry| seen.insert(entry.key.clone()));
    entries.reverse();
    Value::Mapping(entries)
}

/// Expands the list item `a` to `a: {condition: service_started}`.
fn with_condition(mut entry: Entry) -> Entry {
    if entry.value.is_null() && entry.value.directive == Directive::Merge {
        let condition = Entry {
            key: "condition".to_owned(),
            at: entry.at,
            value: Node::text(entry.at, "service_started", true),
        };
        entry.value = Node::mapping(entry.at, vec![condition]);
    }
    entry
}

/// Expands `build: path` to `build: {context: path}`.
fn with_context(node: Node) -> Value {
    match &node.value {
        Value::Scalar(_) if !node.is_null() => {
            let key = "context".to_owned();
            let at = node.at;
            Value::Mapping(vec![Entry { key, at, value: node }])
        }
        Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => node.value,
    }
}

fn one_or_list(node: Node) -> Vec<Node> {
    match node.value {
        Value::Sequence(items) => items,
        Value::Scalar(_) if node.is_null() => Vec::new(),
        Value::Scalar(_) | Value::Mapping(_) => vec![node],
    }
}

/// Converts `{a: [1, 2], b: 3}` to `[a=1, a=2, b=3]`.
fn host_lines(node: Node) -> Vec<Node> {
    let Value::Mapping(entries) = node.value else {
        return one_or_list(node);
    };
    let mut lines = Vec::with_capacity(entries.len());
    for entry in entries {
        for address in one_or_list(entry.value) {
            lines.push(match scalar_text(&address) {
                Some(text) => Node::text(address.at, format!("{}={text}", entry.key), false),
                // Keep an invalid address, so that the reader reports it.
                None => address,
            });
        }
    }
    lines
}

/// Appends `over` to `base`. An item with the same identity as an earlier one replaces it in place.
fn merge_items(mut base: Vec<Node>, over: Vec<Node>, identity: Identity) -> Vec<Node> {
    let mut indexes: BTreeMap<String, usize> = BTreeMap::new();
    for (index, name) in base
        .iter()
        .enumerate()
        .filter_map(|(index, item)| Some((index, identity(item)?)))
    {
        indexes.entry(name).or_insert(index);
    }
    for item in over {
        let index = identity(&item).map_or(base.len(), |name| *indexes.entry(name).or_insert(base.len()));
        match base.get_mut(index) {
            Some(old) => *old = item,
            None => base.push(item),
        }
    }
    base
}

fn scalar_text(node: &Node) -> Option<String> {
    match &node.value {
        Value::Scalar(scalar) => Some(scalar.text.clone()),
        Value::Sequence(_) | Value::Mapping(_) => None,
    }
}

/// Normalizes `NAME:ADDRESS` and `NAME=ADDRESS` to the same identity.
fn host_identity(node: &Node) -> Option<String> {
    let text = scalar_text(node)?;
    let (name, address) = text.split_once(['=', ':'])?;
    Some(format!("{name}={address}"))
}

fn env_file_path(node: &Node) -> Option<String> {
    match &node.value {
        Value::Mapping(_) => scalar_text(node.get("path")?),
        Value::Scalar(_) | Value::Sequence(_) => scalar_text(node),
    }
}

fn tmpfs_target(node: &Node) -> Option<String> {
    let text = scalar_text(node)?;
    Some(text.split(':').next()?.to_owned())
}

fn mount_target(node: &Node) -> Option<String> {
    match &node.value {
        Value::Scalar(scalar) => {
            let mut parts = scalar.text.split(':');
            let first = parts.next()?;
            Some(parts.next().unwrap_or(first).to_owned())
        }
        Value::Mapping(_) => scalar_text(node.get("target")?),
        Value::Sequence(_) => None,
    }
}

fn port_identity(node: &Node) -> Option<String> {
    match &node.value {
        Value::Scalar(scalar) => Some(scalar.text.clone()),
        Value::Mapping(_) => {
            let part = |key: &str| node.get(key).and_then(scalar_text).unwrap_or_default();
            Some(format!(
                "{}:{}:{}/{}",
                part("host_ip"),
                part("published"),
                part("target"),
                part("protocol")
            ))
        }
        Value::Sequence(_) => None,
    }
}
