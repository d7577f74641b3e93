//! Renders objects as table rows and as Docker-compatible JSON.
//!
//! Pure functions, with one file per kind of object. `shoal-docker-json` writes the JSON of stored objects;
//! the views add what the managers report next to them, such as task counts.

pub(crate) mod backup;
pub(crate) mod container;
pub(crate) mod disk;
#[cfg(test)]
mod golden;
pub(crate) mod history;
pub(crate) mod image;
pub(crate) mod job;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod payload;
pub(crate) mod process;
pub(crate) mod route;
pub(crate) mod service;
pub(crate) mod stack;
pub(crate) mod stats;
pub(crate) mod task;
pub(crate) mod trash;
pub(crate) mod usage;
pub(crate) mod user;
pub(crate) mod volume;

use shoal_core::model::Labels;

/// Length of an ID in a table, as in Docker.
const SHORT_ID_LEN: usize = 12;

pub(crate) fn short_id(id: &str, no_trunc: bool) -> String {
    if no_trunc {
        id.to_owned()
    } else {
        id.chars().take(SHORT_ID_LEN).collect()
    }
}

/// Truncates `text` to `width` characters, ending in an ellipsis.
pub(crate) fn ellipsis(text: &str, width: usize, no_trunc: bool) -> String {
    if no_trunc || text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width - 1).chain(['…']).collect()
}

pub(crate) fn format_labels(labels: &Labels) -> String {
    let pairs: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    pairs.join(",")
}

fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    let first: String = chars.next().into_iter().flat_map(char::to_uppercase).collect();
    first + chars.as_str()
}
