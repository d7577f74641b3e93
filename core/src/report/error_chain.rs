//! Formats an error together with its sources, for errors that are passed on as text.

use std::error::Error;

/// Formats an error and its sources on one line, separated by colons.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        // Some errors already include their source's message.
        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Message(&'static str, #[source] Option<Box<dyn Error>>);

    #[test]
    fn appends_each_source_unless_already_included() {
        let root = Message("disk full", None);
        let write = Message("cannot write: disk full", Some(root.into()));
        let save = Message("cannot save", Some(write.into()));
        assert_eq!(error_chain(&save), "cannot save: cannot write: disk full");
    }
}
