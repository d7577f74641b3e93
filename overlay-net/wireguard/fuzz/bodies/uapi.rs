//! Fuzzes the UAPI parser. Any text yields a request or an error of bounded length.

use shoal_wireguard::uapi::Request;

/// Called by the fuzz target, and with random input by `tests/fuzz.rs`.
pub(crate) fn uapi(text: &str) {
    if let Err(error) = Request::parse(text) {
        // Errors include the key, which may be as long as the line.
        assert!(error.to_string().len() < text.len() + 200);
    }
}
