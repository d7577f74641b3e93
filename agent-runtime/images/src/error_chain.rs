//! Formats an error together with its sources, for errors that are passed on as text.
//!
//! `shoal-core` has the same function, but this crate does not depend on the cluster model.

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
