//! Entry-by-entry diffs of sorted maps and sets.
//!
//! Used to compute the scope of a plan and the updates sent to `shoal-net`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, ordmap, ordset};

/// An entry's old and new value.
pub(crate) type Changed<'a, V> = [Option<&'a V>; 2];

/// Returns, in key order, the entries that are in only one map or differ between the two.
pub(crate) fn changed<'a, K: Ord, V>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
    same: impl Fn(&V, &V) -> bool,
) -> impl Iterator<Item = (&'a K, Changed<'a, V>)> {
    let mut old = old.iter().peekable();
    let mut new = new.iter().peekable();
    std::iter::from_fn(move || {
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => return None,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some((key, _)), Some((other, _))) => key.cmp(other),
            };
            let before = if order.is_le() { old.next() } else { None };
            let after = if order.is_ge() { new.next() } else { None };
            if let (Some((_, before)), Some((_, after))) = (before, after)
                && same(before, after)
            {
                continue;
            }
            let (key, _) = after.or(before)?;
            return Some((key, [before, after].map(|entry| entry.map(|(_, value)| value))));
        }
    })
}

/// Like [`changed`], for persistent maps. Skips the parts that both maps share.
pub(crate) fn changed_entries<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Changed<'a, V>)> {
    old.diff(new).map(|item| match item {
        ordmap::DiffItem::Add(key, new) => (key, [None, Some(new)]),
        ordmap::DiffItem::Update { old, new } => (new.0, [Some(old.1), Some(new.1)]),
        ordmap::DiffItem::Remove(key, old) => (key, [Some(old), None]),
    })
}

/// Returns the members of only one set, each with whether it was added. Skips the parts that both sets share.
pub(crate) fn changed_members<'a, T: Ord>(
    old: &'a OrdSet<T>,
    new: &'a OrdSet<T>,
) -> impl Iterator<Item = (&'a T, bool)> {
    old.diff(new).map(|item| match item {
        ordset::DiffItem::Add(member) => (member, true),
        ordset::DiffItem::Remove(member) => (member, false),
    })
}

/// Returns whether two values are the same allocation or equal.
pub(crate) fn same<T: PartialEq>(one: &Arc<T>, other: &Arc<T>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

#[cfg(test)]
mod tests {
    use super::{OrdSet, changed, changed_members};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn finds_every_edit_of_a_shared_set(edits in proptest::collection::btree_set(0_u16..4000, 0..60)) {
            let old: OrdSet<u16> = (0..4000_u16).step_by(2).collect();
            let mut new = old.clone();
            for edit in &edits {
                new.remove(edit).or_else(|| new.insert(*edit));
            }
            let found: Vec<_> = changed_members(&old, &new).collect();
            let expect: Vec<_> = edits.iter().map(|edit| (edit, edit % 2 == 1)).collect();
            prop_assert_eq!(found, expect);
        }

        #[test]
        fn nothing_that_differs_is_passed_over(
            old in proptest::collection::btree_map(0_u8..12, 0_u8..3, 0..12),
            new in proptest::collection::btree_map(0_u8..12, 0_u8..3, 0..12),
        ) {
            let found: BTreeMap<u8, [Option<u8>; 2]> = changed(&old, &new, PartialEq::eq)
                .map(|(key, values)| (*key, values.map(Option::<&u8>::copied)))
                .collect();
            let keys = (0..12).map(|key| (key, [&old, &new].map(|map| map.get(&key).copied())));
            let expect = keys.filter(|(_, [before, after])| before != after).collect();
            prop_assert_eq!(found, expect);
        }
    }
}
