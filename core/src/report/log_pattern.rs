//! The pattern of `logs --grep`: a regular expression that runs in linear time on any input.
//!
//! The client and the manager validate it before any log is opened. The nodes apply it, so only matching
//! lines are sent.

use regex::bytes::{Regex, RegexBuilder};

/// Maximum pattern length in bytes; far above normal use.
const MAX_PATTERN_BYTES: usize = 4096;
/// Maximum number of lines of context on each side of a match.
pub const MAX_LOG_CONTEXT: u32 = 100;
/// Memory limit of a compiled pattern, the `regex` crate's default. Each task's log reader compiles its own.
const MAX_COMPILED_BYTES: usize = 10 << 20;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PatternError {
    #[error("expected a regular expression of at most {MAX_PATTERN_BYTES} bytes, found {found}")]
    TooLong { found: usize },
    #[error("expected a regular expression: {0}")]
    Invalid(#[from] regex::Error),
}

pub fn log_pattern(text: &str) -> Result<Regex, PatternError> {
    if text.len() > MAX_PATTERN_BYTES {
        return Err(PatternError::TooLong { found: text.len() });
    }
    Ok(RegexBuilder::new(text).size_limit(MAX_COMPILED_BYTES).build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_patterns() {
        for (text, valid) in [
            ("GET /.* 5\\d\\d", true),
            ("(?i)error|warn", true),
            ("[\\w.]{1,64}@\\w+", true),
            ("", true),
            ("(unclosed", false),
            ("a{100000}{100000}", false),
            (&"x".repeat(5000), false),
        ] {
            assert_eq!(log_pattern(text).is_ok(), valid, "{text:.20}");
        }
    }
}
