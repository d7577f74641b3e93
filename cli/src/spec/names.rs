//! Generates random names for unnamed services and containers.
//!
//! Used by `service create` and `run`. The managers check that a name is unique.

use std::{collections::hash_map::RandomState, hash::BuildHasher};

const ADJECTIVES: [&str; 24] = [
    "agile", "amber", "brave", "bright", "calm", "clever", "coral", "deep", "eager", "gentle", "happy",
    "keen", "lively", "lucid", "merry", "nimble", "quick", "quiet", "silver", "steady", "swift", "tidal",
    "vivid", "wise",
];
const FISH: [&str; 24] = [
    "anchovy", "barbel", "bass", "bream", "carp", "char", "cod", "dace", "eel", "goby", "grayling",
    "haddock", "hake", "herring", "mackerel", "minnow", "perch", "pike", "roach", "salmon", "smelt", "sprat",
    "tench", "trout",
];

/// Returns a random service name: an adjective, a fish and a number.
pub(crate) fn random_service_name() -> String {
    // The standard library seeds `RandomState` from the operating system.
    let random = |salt: u64| RandomState::new().hash_one(salt);
    format_name(random(1), random(2), random(3))
}

/// Returns a random name for a container created by `run`.
pub(crate) fn random_container_name() -> String {
    format!("run-{:06x}", RandomState::new().hash_one(0_u64) & 0xff_ffff)
}

fn format_name(adjective: u64, fish: u64, number: u64) -> String {
    let pick = |words: &[&'static str; 24], random: u64| words[usize::try_from(random % 24).unwrap_or(0)];
    format!(
        "{}_{}{}",
        pick(&ADJECTIVES, adjective),
        pick(&FISH, fish),
        number % 100
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_adjective_fish_and_number() {
        assert_eq!(format_name(0, 1, 207), "agile_barbel7");
        assert_eq!(
            format_name(u64::MAX, 0, 0),
            format!("{}_anchovy0", ADJECTIVES[15])
        );
        assert!(random_service_name().contains('_'));
    }
}
