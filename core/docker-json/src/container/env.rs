//! `Env`: environment variables as a list of `NAME=VALUE`.

use std::collections::BTreeMap;

pub fn write(env: &BTreeMap<String, String>) -> Vec<String> {
    env.iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect()
}

/// Skips a bare name, which means that the variable is unset in the client's environment.
pub fn read(pairs: Vec<String>) -> BTreeMap<String, String> {
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
