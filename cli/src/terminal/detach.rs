//! Detects the key sequence that detaches from a container: ctrl-p ctrl-q by default, as in Docker.
//!
//! Input is held back only while it is a prefix of the sequence.

use std::str::FromStr;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DetachKeys {
    sequence: Vec<u8>,
    /// Number of keys of the sequence matched so far.
    matched: usize,
}

impl Default for DetachKeys {
    fn default() -> Self {
        Self {
            sequence: vec![control(b'p'), control(b'q')],
            matched: 0,
        }
    }
}

const fn control(letter: u8) -> u8 {
    letter & 0x1f
}

impl FromStr for DetachKeys {
    type Err = String;

    /// Parses a list such as `a,ctrl-x`.
    fn from_str(text: &str) -> Result<Self, String> {
        let key = |key: &str| match key.strip_prefix("ctrl-").map(str::as_bytes) {
            Some([letter @ (b'a'..=b'z' | b'@' | b'[' | b'\\' | b']' | b'^' | b'_')]) => {
                Some(control(*letter))
            }
            Some(_) => None,
            None => match key.as_bytes() {
                [byte] if byte.is_ascii_graphic() => Some(*byte),
                _ => None,
            },
        };
        let sequence: Option<Vec<u8>> = text.split(',').map(key).collect();
        let sequence =
            sequence.ok_or_else(|| format!("expected keys such as ctrl-p,ctrl-q, found {text:?}"))?;
        Ok(Self { sequence, matched: 0 })
    }
}

impl DetachKeys {
    /// Returns the bytes to forward to the container, and whether the sequence was completed.
    pub(crate) fn filter(&mut self, bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut forwarded = Vec::with_capacity(bytes.len());
        for &byte in bytes {
            if byte != self.sequence[self.matched] {
                // The sequence is broken: forward the keys that were held back.
                forwarded.extend_from_slice(&self.sequence[..self.matched]);
                self.matched = 0;
            }
            if byte != self.sequence[self.matched] {
                forwarded.push(byte);
                continue;
            }
            self.matched += 1;
            if self.matched == self.sequence.len() {
                self.matched = 0;
                return (forwarded, true);
            }
        }
        (forwarded, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_sequence_detaches() {
        for (typed, forwarded, detaches) in [
            (&["ls\r"][..], "ls\r", false),
            (&["\x10\x11"], "", true),
            (&["a\x10", "\x11b"], "a", true),
            (&["\x10x"], "\x10x", false),
            (&["\x10\x10\x11"], "\x10", true),
            (&["\x10"], "", false),
            (&["\x10", "\x03"], "\x10\x03", false),
        ] {
            let mut keys = DetachKeys::default();
            let mut got = Vec::new();
            let mut detached = false;
            for part in typed {
                let (data, now) = keys.filter(part.as_bytes());
                got.extend(data);
                detached |= now;
            }
            assert_eq!(
                (String::from_utf8(got).unwrap().as_str(), detached),
                (forwarded, detaches),
                "{typed:?}"
            );
        }
    }

    #[test]
    fn parses_docker_key_names() {
        assert_eq!("ctrl-p,ctrl-q".parse(), Ok(DetachKeys::default()));
        assert_eq!("a,ctrl-@".parse::<DetachKeys>().unwrap().sequence, [b'a', 0]);
        for text in ["", "ctrl-", "ctrl-P", "ab", "a,"] {
            assert!(text.parse::<DetachKeys>().is_err(), "{text}");
        }
    }
}
