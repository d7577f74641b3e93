//! Compares the parts of a table that are always planned in full: chains, rules, sets, and the elements of
//! small sets.
//!
//! A table that is missing or has the wrong sets or hooks is deleted and recreated in one transaction, so no
//! packet is lost. Smaller differences are fixed in place.

use std::collections::{BTreeMap, BTreeSet};

use super::cross_node::MULTI_NODE_OBJECTS;
use super::{Phases, from_host, host};
use crate::nft::{
    BaseChain, ChainState, Data, Expression, Key, Operation, Rule, SetDefinition, SetState, TableState,
};

/// Sets that the tables of earlier releases lack. They are added to the existing table.
const ADDED_ON_UPGRADE: [&str; 3] = [host::SUBNETS, from_host::SUBNETS, from_host::PORTS];

/// The desired contents of a table.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    /// The prefix of the rules' comments.
    tag: String,
    chains: BTreeMap<String, (Option<BaseChain>, Vec<Rule>)>,
    sets: BTreeMap<String, Set>,
    /// Chains named with one of these prefixes and a number are managed elsewhere and left alone.
    keep: Vec<&'static str>,
}

#[derive(Debug)]
struct Set {
    definition: SetDefinition,
    /// `None` if the elements are managed elsewhere.
    elements: Option<BTreeMap<Key, Data>>,
}

impl Ruleset {
    /// Creates an empty ruleset. Chains named with a prefix in `keep` and a number are left alone.
    pub(super) fn new(tag: String, keep: Vec<&'static str>) -> Self {
        Self {
            tag,
            keep,
            ..Self::default()
        }
    }

    pub(super) fn chain(&mut self, name: &str, base: Option<BaseChain>, rules: Vec<Vec<Expression>>) {
        let rules = rules
            .into_iter()
            .map(|expressions| Rule::new(&self.tag, expressions))
            .collect();
        self.chains.insert(name.to_owned(), (base, rules));
    }

    pub(super) fn set(&mut self, name: &str, definition: SetDefinition, elements: BTreeMap<Key, Data>) {
        let elements = Some(elements);
        self.sets.insert(name.to_owned(), Set { definition, elements });
    }

    /// Adds a set whose elements are managed elsewhere.
    pub(super) fn unmanaged_set(&mut self, name: &str, definition: SetDefinition) {
        let elements = None;
        self.sets.insert(name.to_owned(), Set { definition, elements });
    }

    /// Returns the desired elements of a set.
    pub(super) fn elements(&self, set: &str) -> Option<&BTreeMap<Key, Data>> {
        self.sets.get(set).and_then(|set| set.elements.as_ref())
    }

    /// Returns the operations that reconcile the table. If it is recreated, the caller must treat `observed`
    /// as empty.
    pub(super) fn compare(&self, observed: Option<&TableState>) -> Phases {
        let mut phases = Phases::default();
        let current = observed.filter(|state| self.can_update_in_place(state));
        if current.is_none() {
            phases.recreate = true;
            phases.make.push(Operation::AddTable);
            if observed.is_some() {
                phases.make.extend([Operation::RemoveTable, Operation::AddTable]);
            }
        }
        let empty = TableState::default();
        let current = current.unwrap_or(&empty);
        self.add_chains_and_sets(current, &mut phases);
        self.compare_elements(current, &mut phases);
        self.update_rules(current, &mut phases);
        self.remove_leftovers(current, &mut phases);
        phases
    }

    /// Plans only the changes to the elements of the sets.
    pub(super) fn compare_elements(&self, current: &TableState, phases: &mut Phases) {
        for (name, set) in &self.sets {
            if let Some(elements) = &set.elements {
                let found = current.sets.get(name).map(|set| &set.elements);
                update_elements(name, elements, found, phases);
            }
        }
    }

    /// Returns whether the table can be updated without recreating it.
    fn can_update_in_place(&self, observed: &TableState) -> bool {
        let is_optional = |name: &str| MULTI_NODE_OBJECTS.contains(&name) || ADDED_ON_UPGRADE.contains(&name);
        let chains = self
            .chains
            .iter()
            .all(|(name, (base, _))| match observed.chains.get(name) {
                Some(current) => current.base == *base,
                // A missing base chain means that the table was tampered with, so recreate it.
                None => base.is_none() || is_optional(name),
            });
        let foreign_hook = observed.chains.iter().any(|(name, state)| {
            state.base.is_some() && !self.chains.contains_key(name) && !is_optional(name)
        });
        let sets = self.sets.iter().all(|(name, set)| match observed.sets.get(name) {
            Some(current) => current.has_same_definition(&SetState::new(&set.definition)),
            None => is_optional(name),
        });
        let mut foreign = observed.sets.keys().filter(|name| !self.sets.contains_key(*name));
        let foreign_set = foreign.any(|name| !is_optional(name));
        chains && sets && !foreign_hook && !foreign_set
    }

    fn add_chains_and_sets(&self, current: &TableState, phases: &mut Phases) {
        for (name, (base, _)) in &self.chains {
            if !current.chains.contains_key(name) {
                phases.make.push(Operation::AddChain {
                    chain: name.clone(),
                    base: *base,
                });
            }
        }
        for (name, set) in &self.sets {
            if !current.sets.contains_key(name) {
                phases.make.push(Operation::AddSet {
                    set: name.clone(),
                    definition: set.definition.clone(),
                });
            }
        }
    }

    fn update_rules(&self, current: &TableState, phases: &mut Phases) {
        let mut operations = Vec::new();
        for (name, (_, rules)) in &self.chains {
            chain_rules(name, rules, current.chains.get(name), &mut operations);
        }
        // Create the timeout policy along with any new rule that uses it. It needs no repair otherwise,
        // because the kernel refuses to remove it while a rule refers to it.
        let reference = Expression::idle_timeouts();
        let needs_policy = operations.iter().any(|operation| {
            matches!(operation, Operation::AppendRule { rule, .. } if rule.expressions.contains(&reference))
        });
        phases
            .make
            .extend(needs_policy.then_some(Operation::AddIdleTimeouts));
        phases.make.extend(operations);
    }

    fn remove_leftovers(&self, current: &TableState, phases: &mut Phases) {
        let numbered = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
        let kept = |name: &String| {
            self.keep
                .iter()
                .any(|start| name.strip_prefix(start).is_some_and(numbered))
        };
        let chains = current.chains.keys();
        let chains = chains.filter(|name| !self.chains.contains_key(*name) && !kept(name));
        let sets = current.sets.keys().filter(|name| !self.sets.contains_key(*name));
        // Rules refer to sets and sets to chains, so remove them in that order.
        let flush = chains
            .clone()
            .map(|name| Operation::FlushChain { chain: name.clone() });
        phases.clear.extend(flush);
        phases
            .clear
            .extend(sets.map(|set| Operation::RemoveSet { set: set.clone() }));
        phases
            .clear
            .extend(chains.map(|name| Operation::RemoveChain { chain: name.clone() }));
    }
}

/// Rewrites a chain's rules if they differ from `rules`.
pub(super) fn chain_rules(
    name: &str,
    rules: &[Rule],
    current: Option<&ChainState>,
    out: &mut Vec<Operation>,
) {
    let found = current.map(|chain| chain.rules.as_slice()).unwrap_or_default();
    let same = found.len() == rules.len() && found.iter().zip(rules).all(|(f, r)| f.comment == r.comment);
    if same {
        return;
    }
    if !found.is_empty() {
        out.push(Operation::FlushChain {
            chain: name.to_owned(),
        });
    }
    out.extend(rules.iter().map(|rule| Operation::AppendRule {
        chain: name.to_owned(),
        rule: rule.clone(),
    }));
}

/// Adds or removes single members of a set, given each with whether it is wanted. Returns the removed ones.
pub(super) fn update_members(
    set: &str,
    members: impl Iterator<Item = (Key, bool)>,
    current: &TableState,
    phases: &mut Phases,
) -> Vec<Key> {
    let found = current.sets.get(set);
    let mut added = Vec::new();
    let mut removed = Vec::new();
    for (key, is_wanted) in members {
        match (
            found.is_some_and(|found| found.elements.contains_key(&key)),
            is_wanted,
        ) {
            (false, true) => added.push((key, Data::None)),
            (true, false) => removed.push(key),
            (true, true) | (false, false) => {}
        }
    }
    push_add(set, added, &mut phases.make);
    push_remove(set, removed.clone(), &mut phases.clear);
    removed
}

/// Adds new elements and replaces changed ones in the first transaction, and removes old ones in the last.
fn update_elements(
    set: &str,
    wanted: &BTreeMap<Key, Data>,
    found: Option<&BTreeMap<Key, Data>>,
    phases: &mut Phases,
) {
    let empty = BTreeMap::new();
    let found = found.unwrap_or(&empty);
    let intervals = wanted.keys().chain(found.keys()).any(|key| key.end);
    let add: Vec<_> = wanted
        .iter()
        .filter(|(key, data)| found.get(*key) != Some(*data))
        .map(|(key, data)| (*key, data.clone()))
        .collect();
    let old: BTreeSet<Key> = found
        .keys()
        .filter(|key| !wanted.contains_key(*key))
        .copied()
        .collect();
    if intervals && !(add.is_empty() && old.is_empty()) {
        // An interval is two elements, and a new one may overlap an old one, so replace all of them
        // atomically.
        replace_all(set, wanted, found, phases);
        return;
    }
    let replaced: Vec<Key> = add
        .iter()
        .map(|(key, _)| *key)
        .filter(|key| found.contains_key(key))
        .collect();
    push_remove(set, replaced, &mut phases.make);
    push_add(set, add, &mut phases.make);
    push_remove(set, old.into_iter().collect(), &mut phases.clear);
}

fn replace_all(set: &str, wanted: &BTreeMap<Key, Data>, found: &BTreeMap<Key, Data>, phases: &mut Phases) {
    push_remove(set, found.keys().copied().collect(), &mut phases.make);
    let all = wanted.iter().map(|(key, data)| (*key, data.clone())).collect();
    push_add(set, all, &mut phases.make);
}

pub(super) fn push_add(set: &str, elements: Vec<(Key, Data)>, out: &mut Vec<Operation>) {
    if !elements.is_empty() {
        out.push(Operation::AddElements {
            set: set.to_owned(),
            elements,
        });
    }
}

pub(super) fn push_remove(set: &str, keys: Vec<Key>, out: &mut Vec<Operation>) {
    if !keys.is_empty() {
        out.push(Operation::RemoveElements {
            set: set.to_owned(),
            keys,
        });
    }
}
