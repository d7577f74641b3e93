//! Finds the values of `--*-rm` flags that match nothing. As in Docker they are no error, so that a script can be repeated.

use std::{collections::BTreeSet, fmt::Display};

/// Returns a warning for each of the `removed` values that is not `present`.
pub(crate) fn unmatched<T: Ord + Display>(
    flag: &str,
    removed: impl IntoIterator<Item = T>,
    present: impl IntoIterator<Item = T>,
) -> Vec<String> {
    let present = BTreeSet::from_iter(present);
    let absent = removed.into_iter().filter(|value| !present.contains(value));
    absent
        .map(|value| crate::output::one_line(&format!("--{flag}-rm {value} matches nothing")))
        .collect()
}
