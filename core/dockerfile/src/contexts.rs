//! Named build contexts (`--build-context`), which replace the stage or image of the same name.

use crate::plan::Source;
use std::collections::BTreeMap;

/// The content of a named context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedContext {
    /// An image, by name.
    Image(String),
    /// A directory among the files that the client uploads.
    Directory(String),
}

/// Returns the source that replaces the stage or image `name`, if there is one.
pub(crate) fn replacement(contexts: &BTreeMap<String, NamedContext>, name: &str) -> Option<Source> {
    let name = short_name(name);
    let mut contexts = contexts.iter();
    let (_, context) = contexts.find(|(known, _)| short_name(known).eq_ignore_ascii_case(name))?;
    Some(match context {
        NamedContext::Image(image) if image == "scratch" => Source::Scratch,
        NamedContext::Image(image) => Source::Image(image.clone()),
        NamedContext::Directory(directory) => Source::Directory(directory.clone()),
    })
}

/// Removes the default registry, namespace and tag from an image name.
pub fn short_name(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}
