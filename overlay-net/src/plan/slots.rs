//! Load balancing with two nftables maps. A "key" is a VIP, optionally with protocol and port.
//!
//! One map sends a key with N backends to a shared chain that picks a random slot below N. The other maps
//! (key, slot) to a backend. Changing backends therefore only changes map elements. A new backend's slot is
//! written before N is raised, and N is lowered before a slot is cleared. Each step is its own transaction,
//! so a packet in flight always finds a backend.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Phases;
use super::firewall::reject;
use super::ruleset::{chain_rules, push_add, push_remove};
use crate::nft::{Data, Expression, Family, Key, Operation, Register, Rule, TableState, Verdict, Word};

/// The chains for backend counts up to this value, or this close to a larger count in use, are kept when unused.
/// They are likely to be needed again, and the kernel checks the whole slot map when a chain is created.
const MAX_CACHED_COUNT: u32 = 64;

/// One kind of load balancer, keyed either by address or by address, protocol and port.
#[derive(Debug, Clone, Copy)]
pub(super) struct Balancer {
    pub(super) family: Family,
    /// The map from keys to chains.
    pub(super) verdicts: &'static str,
    /// The map from key and slot to backend.
    pub(super) slots: &'static str,
    /// The prefix of the chain names, which end with the number of backends.
    pub(super) chain: &'static str,
    /// Whether keys and backends include a port.
    pub(super) ports: bool,
}

impl Balancer {
    /// Returns the key length in bytes.
    pub(super) fn key_length(&self) -> u32 {
        self.family.length() + if self.ports { 8 } else { 0 }
    }

    /// Loads the key from a packet into the first registers.
    pub(super) fn load_key(&self) -> Vec<Expression> {
        let mut load = vec![Expression::destination(self.family, Register(0))];
        if self.ports {
            let next = u8::try_from(self.family.length() / 4).unwrap_or_default();
            load.push(Expression::meta(crate::nft::Meta::Protocol, Register(next)));
            load.push(Expression::destination_port(Register(next + 1)));
        }
        load
    }

    /// Returns the rules of the chain that picks one of `count` slots.
    pub(super) fn rules(&self, tag: &str, count: u32) -> Vec<Rule> {
        if count == 0 {
            // No backends: reject immediately. Conntrack keeps no entry for this, so the client's next packet
            // is evaluated again.
            return reject(Expression::unreachable(self.family))
                .into_iter()
                .map(|r| Rule::new(tag, r))
                .collect();
        }
        let slot_register = Register(u8::try_from(self.key_length() / 4).unwrap_or_default());
        let first = Register(0);
        let port = self
            .ports
            .then(|| Register(u8::try_from(self.family.length() / 4).unwrap_or_default()));
        let mut pick = self.load_key();
        pick.push(Expression::random(count, slot_register));
        pick.push(Expression::map_lookup(self.slots, first, first));
        pick.push(Expression::destination_nat(self.family, first, port));
        // If the slot is empty after all, drop the packet instead of forwarding it untranslated. The client
        // retransmits.
        let drop = vec![Expression::verdict(&Verdict::Drop)];
        vec![Rule::new(tag, pick), Rule::new(tag, drop)]
    }

    fn chain_name(&self, count: u32) -> String {
        format!("{}{count}", self.chain)
    }

    fn parse_count(&self, chain: &str) -> Option<u32> {
        chain.strip_prefix(self.chain)?.parse().ok()
    }

    fn slot(key: Word, slot: u32) -> Key {
        Key::plain(key.then(&slot.to_ne_bytes()))
    }
}

/// The keys to compare, with their backends.
#[derive(Debug, Default)]
pub(super) struct BalancerKeys {
    /// The keys that must exist, with their backends.
    pub(super) wanted: BTreeMap<Word, BTreeSet<Word>>,
    /// Keys that keep their backends except for these, each given with whether it is wanted.
    pub(super) edits: BTreeMap<Word, BTreeMap<Word, bool>>,
    /// The keys that must not exist.
    pub(super) removed: BTreeSet<Word>,
    /// Whether to remove all other keys.
    pub(super) all: bool,
}

impl BalancerKeys {
    /// Adds one backend to a key or removes it. If several groups share the key, any of them can keep it.
    pub(super) fn edit(&mut self, key: Word, backend: Word, is_wanted: bool) {
        *self.edits.entry(key).or_default().entry(backend).or_default() |= is_wanted;
    }
}

/// Returns the keys that have a backend in `gone`, with their remaining backends. Uses only the observed
/// table.
pub(super) fn without_backends(
    balancer: &Balancer,
    gone: &BTreeSet<IpAddr>,
    observed: &TableState,
) -> BalancerKeys {
    let change = BalancerChange::new(balancer, observed);
    let mut keys = BalancerKeys::default();
    for key in change.verdicts.keys() {
        let count = change.current_count(key.word);
        let backends: BTreeSet<Word> = (0..count)
            .filter_map(|slot| change.backend_at(key.word, slot))
            .collect();
        let stays = |backend: &Word| {
            backend
                .address(balancer.family)
                .is_none_or(|a| !gone.contains(&a))
        };
        if !backends.iter().all(stays) {
            keys.wanted
                .insert(key.word, backends.into_iter().filter(stays).collect());
        }
    }
    keys
}

/// Plans the changes that give the keys their wanted backends.
pub(super) fn compare(
    balancer: &Balancer,
    tag: &str,
    keys: &BalancerKeys,
    observed: &TableState,
    phases: &mut Phases,
) {
    let mut change = BalancerChange::new(balancer, observed);
    let wanted = &keys.wanted;
    for (key, backends) in wanted {
        change.update_key(*key, Some(backends));
    }
    for (key, edits) in &keys.edits {
        change.edit_key(*key, edits);
    }
    for key in &keys.removed {
        change.update_key(*key, None);
    }
    if keys.all {
        let needs_repair = |count: u32| {
            let name = balancer.chain_name(count);
            let broken = observed.chains.get(&name).is_none_or(|current| {
                let rules = balancer.rules(tag, count);
                current
                    .rules
                    .iter()
                    .map(|r| &r.comment)
                    .ne(rules.iter().map(|r| &r.comment))
            });
            broken.then_some(count)
        };
        let in_use: Vec<u32> = BalancerChange::counts_in_use(wanted)
            .into_iter()
            .filter_map(needs_repair)
            .collect();
        change.counts.extend(in_use);
        for key in change.stray_keys(keys) {
            change.update_key(key, None);
        }
    }
    change.finish(tag, keys, phases);
}

struct BalancerChange<'a> {
    balancer: &'a Balancer,
    observed: &'a TableState,
    verdicts: &'a BTreeMap<Key, Data>,
    slots: &'a BTreeMap<Key, Data>,
    counts: BTreeSet<u32>,
    write: Vec<(Key, Data)>,
    rewritten: Vec<Key>,
    switch: Vec<(Key, Data)>,
    switched: Vec<Key>,
    cleared: BTreeSet<Key>,
    gone: BTreeSet<Word>,
}

static EMPTY: BTreeMap<Key, Data> = BTreeMap::new();

impl<'a> BalancerChange<'a> {
    fn new(balancer: &'a Balancer, observed: &'a TableState) -> Self {
        let elements = |set: &str| observed.sets.get(set).map_or(&EMPTY, |set| &set.elements);
        Self {
            balancer,
            observed,
            verdicts: elements(balancer.verdicts),
            slots: elements(balancer.slots),
            counts: BTreeSet::new(),
            write: Vec::new(),
            rewritten: Vec::new(),
            switch: Vec::new(),
            switched: Vec::new(),
            cleared: BTreeSet::new(),
            gone: BTreeSet::new(),
        }
    }

    /// Plans the changes for one key. `None` removes it.
    fn update_key(&mut self, key: Word, wanted: Option<&BTreeSet<Word>>) {
        let empty = BTreeSet::new();
        let backends = wanted.unwrap_or(&empty);
        let found: Vec<Option<Word>> = self.current_backends(key);
        let arranged = arrange(&found, backends);
        for (number, backend) in (0_u32..).zip(&arranged) {
            self.write_slot(key, number, *backend);
        }
        let count = u32::try_from(arranged.len()).unwrap_or_default();
        self.update_verdict(key, wanted.map(|_| count));
        let beyond = (count..)
            .map(|n| Balancer::slot(key, n))
            .take_while(|slot| self.slots.contains_key(slot));
        self.cleared.extend(beyond);
        self.gone.extend(
            found
                .into_iter()
                .flatten()
                .filter(|backend| !backends.contains(backend)),
        );
    }

    /// Adds and removes single backends of a key, without reading its other slots. New backends and those of
    /// the last slots fill the gaps.
    fn edit_key(&mut self, key: Word, edits: &BTreeMap<Word, bool>) {
        let before = self.current_count(key);
        let mut count = before;
        let mut gaps = BTreeSet::new();
        let mut unplaced = Vec::new();
        for (backend, is_wanted) in edits {
            match (
                self.slot_of(key, *backend).filter(|slot| *slot < before),
                is_wanted,
            ) {
                (None, true) => {
                    count += 1;
                    unplaced.push(*backend);
                }
                (Some(slot), false) => {
                    count -= 1;
                    gaps.insert(slot);
                    self.gone.insert(*backend);
                }
                (Some(_), true) | (None, false) => {}
            }
        }
        let moved = (count..before).filter(|slot| !gaps.contains(slot));
        unplaced.extend(moved.filter_map(|slot| self.backend_at(key, slot)));
        let free = gaps.range(..count).copied().chain(before..count);
        for (slot, backend) in free.zip(unplaced) {
            self.write_slot(key, slot, backend);
        }
        self.update_verdict(key, Some(count));
        self.cleared
            .extend((count..before).map(|slot| Balancer::slot(key, slot)));
    }

    fn write_slot(&mut self, key: Word, number: u32, backend: Word) {
        let slot = Balancer::slot(key, number);
        let data = Data::Word(backend);
        match self.slots.get(&slot) {
            Some(current) if *current == data => return,
            Some(_) => self.rewritten.push(slot),
            None => {}
        }
        self.write.push((slot, data));
    }

    /// Returns the number of the key's slot that holds `backend`.
    fn slot_of(&self, key: Word, backend: Word) -> Option<u32> {
        let slot = self
            .observed
            .sets
            .get(self.balancer.slots)?
            .key_of(backend, key)?;
        let number = slot.word.after(key.as_bytes().len()).first_chunk()?;
        Some(u32::from_ne_bytes(*number))
    }

    /// Removes the chains that are neither used nor cached once the planned changes are made.
    fn remove_unused_chains(&self, out: &mut Vec<Operation>) {
        let switched: BTreeSet<&Key> = self.switched.iter().collect();
        let unchanged = self.verdicts.keys().filter(|key| !switched.contains(key));
        let used = unchanged
            .map(|key| self.current_count(key.word))
            .chain(self.counts.iter().copied());
        let large: BTreeSet<u32> = used.filter(|count| *count > MAX_CACHED_COUNT).collect();
        let is_unused = |count: u32| {
            count > MAX_CACHED_COUNT && large.iter().all(|used| used.abs_diff(count) > MAX_CACHED_COUNT)
        };
        for name in self.observed.chains.keys() {
            if self.balancer.parse_count(name).is_some_and(is_unused) {
                out.push(Operation::FlushChain { chain: name.clone() });
                out.push(Operation::RemoveChain { chain: name.clone() });
            }
        }
    }

    /// Returns a key's backends in slot order: the slots that its chain picks from, plus any filled slots
    /// directly after them.
    fn current_backends(&self, key: Word) -> Vec<Option<Word>> {
        let counted = self.current_count(key);
        let at = |slot| self.backend_at(key, slot);
        let uncounted = (counted..).map(at).take_while(Option::is_some);
        (0..counted).map(at).chain(uncounted).collect()
    }

    fn current_count(&self, key: Word) -> u32 {
        match self.verdicts.get(&Key::plain(key)) {
            Some(Data::Verdict(Verdict::Goto(chain))) => self.balancer.parse_count(chain).unwrap_or(0),
            _ => 0,
        }
    }

    fn backend_at(&self, key: Word, slot: u32) -> Option<Word> {
        match self.slots.get(&Balancer::slot(key, slot)) {
            Some(Data::Word(backend)) => Some(*backend),
            _ => None,
        }
    }

    fn update_verdict(&mut self, key: Word, count: Option<u32>) {
        let key = Key::plain(key);
        let current = self.verdicts.get(&key);
        let data = count.map(|count| Data::Verdict(Verdict::Goto(self.balancer.chain_name(count))));
        if current == data.as_ref() {
            return;
        }
        if current.is_some() {
            self.switched.push(key);
        }
        if let (Some(data), Some(count)) = (data, count) {
            self.counts.insert(count);
            self.switch.push((key, data));
        }
    }

    /// Returns the backend counts in use, whose chains must be intact.
    fn counts_in_use(wanted: &BTreeMap<Word, BTreeSet<Word>>) -> BTreeSet<u32> {
        let counts = wanted
            .values()
            .map(|backends| u32::try_from(backends.len()).unwrap_or_default());
        counts.collect()
    }

    /// Returns the keys that are in the table but not in `keys`.
    fn stray_keys(&self, keys: &BalancerKeys) -> BTreeSet<Word> {
        let length = usize::try_from(self.balancer.key_length()).unwrap_or_default();
        let slot_keys = self
            .slots
            .keys()
            .map(|slot| Word::new(&slot.word.as_bytes()[..length]));
        let all = self.verdicts.keys().map(|key| key.word).chain(slot_keys);
        all.filter(|key| !keys.wanted.contains_key(key) && !keys.removed.contains(key))
            .collect()
    }

    fn finish(mut self, tag: &str, keys: &BalancerKeys, phases: &mut Phases) {
        for count in &self.counts {
            let name = self.balancer.chain_name(*count);
            let current = self.observed.chains.get(&name);
            if current.is_none() {
                phases.make.push(Operation::AddChain {
                    chain: name.clone(),
                    base: None,
                });
            }
            chain_rules(
                &name,
                &self.balancer.rules(tag, *count),
                current,
                &mut phases.make,
            );
        }
        let was_large = |key: &Key| self.current_count(key.word) > MAX_CACHED_COUNT;
        if keys.all || self.switched.iter().any(was_large) {
            self.remove_unused_chains(&mut phases.clear);
        }
        push_remove(self.balancer.slots, self.rewritten, &mut phases.make);
        push_add(self.balancer.slots, self.write, &mut phases.make);
        push_remove(self.balancer.verdicts, self.switched, &mut phases.switch);
        push_add(self.balancer.verdicts, self.switch, &mut phases.switch);
        if keys.all {
            let stray = stray_slots(self.balancer, self.slots, &keys.wanted);
            self.cleared.extend(stray);
        }
        push_remove(
            self.balancer.slots,
            self.cleared.into_iter().collect(),
            &mut phases.clear,
        );
        let family = self.balancer.family;
        phases
            .removed
            .extend(self.gone.iter().filter_map(|backend| backend.address(family)));
    }
}

/// Returns the slots whose number is at or above their key's number of backends.
fn stray_slots(
    balancer: &Balancer,
    slots: &BTreeMap<Key, Data>,
    wanted: &BTreeMap<Word, BTreeSet<Word>>,
) -> Vec<Key> {
    let length = usize::try_from(balancer.key_length()).unwrap_or_default();
    let stray = |slot: &&Key| {
        let key = Word::new(&slot.word.as_bytes()[..length]);
        let number = slot
            .word
            .after(length)
            .first_chunk()
            .copied()
            .map(u32::from_ne_bytes);
        let count = wanted.get(&key).map_or(0, BTreeSet::len);
        number.is_none_or(|number| number as usize >= count)
    };
    slots.keys().filter(stray).copied().collect()
}

/// Assigns backends to slots. A backend keeps its slot if that is still in range, and the others fill the
/// free ones.
fn arrange(found: &[Option<Word>], wanted: &BTreeSet<Word>) -> Vec<Word> {
    let mut missing = wanted.clone();
    let mut slots: Vec<Option<Word>> = Vec::with_capacity(wanted.len());
    for slot in 0..wanted.len() {
        let kept = found
            .get(slot)
            .copied()
            .flatten()
            .filter(|backend| missing.remove(backend));
        slots.push(kept);
    }
    let mut missing = missing.into_iter();
    slots
        .into_iter()
        .filter_map(|slot| slot.or_else(|| missing.next()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Word, arrange};
    use proptest::prelude::*;

    #[test]
    fn remaining_backends_keep_their_slots() {
        let word = |n: u8| Word::new(&[10, 0, 0, n]);
        for (found, wanted, expect) in [
            (vec![], vec![1, 2], vec![1, 2]),
            (vec![Some(1), Some(2)], vec![1, 2, 3], vec![1, 2, 3]),
            (vec![Some(1), Some(2), Some(3)], vec![1, 3], vec![1, 3]),
            (vec![Some(1), Some(2), Some(3)], vec![2, 4, 3], vec![4, 2, 3]),
            (vec![None, Some(2), Some(2)], vec![2, 3], vec![3, 2]),
            (vec![Some(1)], vec![], vec![]),
        ] {
            let found: Vec<_> = found.into_iter().map(|n| n.map(word)).collect();
            let wanted = wanted.into_iter().map(word).collect();
            let expect: Vec<_> = expect.into_iter().map(word).collect();
            assert_eq!(arrange(&found, &wanted), expect, "{found:?} {wanted:?}");
        }
    }

    proptest! {
        #[test]
        fn every_backend_has_one_place(
            found in proptest::collection::vec(proptest::option::of(0_u8..8), 0..8),
            wanted in proptest::collection::btree_set(0_u8..8, 0..8),
        ) {
            let word = |n: u8| Word::new(&[n; 4]);
            let found: Vec<_> = found.into_iter().map(|n| n.map(word)).collect();
            let wanted: std::collections::BTreeSet<_> = wanted.into_iter().map(word).collect();
            let arranged = arrange(&found, &wanted);
            prop_assert_eq!(arranged.len(), wanted.len());
            prop_assert_eq!(arranged.into_iter().collect::<std::collections::BTreeSet<_>>(), wanted);
        }
    }
}
