//! The key sequence that detaches from a container: `ctrl-p,ctrl-q` by default.
//!
//! A partial match is held back until later input completes or breaks it.

use crate::error::ApiError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DetachKeys {
    keys: Vec<u8>,
    /// Length of the partial match so far.
    matched: usize,
}

impl Default for DetachKeys {
    fn default() -> Self {
        Self {
            keys: vec![0x10, 0x11],
            matched: 0,
        }
    }
}

impl DetachKeys {
    /// Parses a list such as `ctrl-a,b`: single characters, or `ctrl-` with a letter or one of `@[\]^_`.
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let key = |word: &str| match word.strip_prefix("ctrl-").map(str::as_bytes) {
            Some([letter @ b'a'..=b'z']) => Some(letter - b'a' + 1),
            Some([sign @ (b'@' | b'['..=b'_')]) => Some(sign - b'@'),
            Some(_) => None,
            None => match word.as_bytes() {
                [one] => Some(*one),
                _ => None,
            },
        };
        let keys = text.split(',').map(key).collect::<Option<_>>();
        let invalid = || {
            ApiError::bad_request(format!(
                "detachKeys: expected keys such as ctrl-p,ctrl-q, found {text:?}"
            ))
        };
        Ok(Self {
            keys: keys.ok_or_else(invalid)?,
            matched: 0,
        })
    }

    /// Returns the input to forward, and whether the sequence is complete.
    pub(super) fn scan(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(input.len());
        for byte in input {
            if self.keys.get(self.matched) != Some(byte) {
                passed.extend(&self.keys[..self.matched]);
                self.matched = 0;
            }
            if self.keys.get(self.matched) == Some(byte) {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (passed, true);
                }
            } else {
                passed.push(*byte);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_sequence_across_chunks() {
        let keys = DetachKeys::parse("ctrl-p,ctrl-q").unwrap();
        assert_eq!(keys, DetachKeys::default());
        assert_eq!(DetachKeys::parse("ctrl-@,a").unwrap().keys, [0, b'a']);
        assert!(DetachKeys::parse("ctrl-pq").is_err());
        for (chunks, expect, left) in [
            (vec!["ab"], "ab", false),
            (vec!["a\u{10}", "\u{11}b"], "a", true),
            (vec!["\u{10}", "x"], "\u{10}x", false),
            (vec!["\u{10}\u{10}\u{11}"], "\u{10}", true),
        ] {
            let mut keys = keys.clone();
            let mut all = Vec::new();
            let mut detached = false;
            for chunk in chunks {
                let (passed, left) = keys.scan(chunk.as_bytes());
                all.extend(passed);
                detached |= left;
            }
            assert_eq!(
                (String::from_utf8(all).unwrap().as_str(), detached),
                (expect, left)
            );
        }
    }
}
