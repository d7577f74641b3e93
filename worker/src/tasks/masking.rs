//! Replaces a task's secret values in the output of its health checks and hooks, which viewers can read and nodes store.

use std::cmp::Reverse;
use zeroize::Zeroizing;

const MASK: &[u8] = b"[secret]";

/// A shorter line of a secret with several lines, such as a brace, reveals nothing.
const MIN_LINE_BYTES: usize = 8;

/// Returns the output without the secrets. If it `is_cut_off`, its end may be the start of one.
pub(crate) fn mask(output: &[u8], secrets: &[Zeroizing<Vec<u8>>], is_cut_off: bool) -> Vec<u8> {
    let mut forms = Vec::from_iter(secrets.iter().flat_map(|secret| forms(secret)));
    forms.retain(|form| !form.is_empty() && (is_cut_off || form.len() <= output.len()));
    forms.sort_by_key(|form| Reverse(form.len()));
    let mut masked = Vec::with_capacity(output.len());
    // The number of bytes that still belong to a secret. Secrets can overlap.
    let mut hidden = 0_usize;
    for (index, byte) in output.iter().enumerate() {
        let rest = &output[index..];
        let found = forms
            .iter()
            .find(|form| rest.starts_with(form) || (is_cut_off && form.starts_with(rest)));
        match (found, hidden) {
            (Some(_), 0) => masked.extend(MASK),
            (None, 0) => masked.push(*byte),
            _ => {}
        }
        hidden = hidden.max(found.map_or(0, |form| form.len())).saturating_sub(1);
    }
    masked
}

/// Returns the ways in which a program may print the secret: whole, in a URL, or line by line.
fn forms(secret: &[u8]) -> Vec<Zeroizing<Vec<u8>>> {
    let whole = secret.trim_ascii();
    let mut in_url = Vec::new();
    for byte in whole {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) {
            in_url.push(*byte);
        } else {
            in_url.extend(format!("%{byte:02X}").bytes());
        }
    }
    let lines = whole.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let lines = lines
        .filter(|line| line.len() >= MIN_LINE_BYTES)
        .map(<[u8]>::to_vec);
    lines
        .chain([whole.to_vec(), in_url])
        .map(Zeroizing::new)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn masked(output: &str, secrets: &[&str], is_cut_off: bool) -> String {
        let secrets = Vec::from_iter(
            secrets
                .iter()
                .map(|text| Zeroizing::new(text.as_bytes().to_vec())),
        );
        String::from_utf8(mask(output.as_bytes(), &secrets, is_cut_off)).unwrap()
    }

    #[test]
    fn a_secret_is_masked_in_each_form() {
        let secrets = ["p@ss word\n", "{\n  \"token\": \"abcdef\"\n}"];
        assert_eq!(masked("bad: p@ss word!", &secrets, false), "bad: [secret]!");
        assert_eq!(
            masked("db://a:p%40ss%20word@h", &secrets, false),
            "db://a:[secret]@h"
        );
        assert_eq!(
            masked("{ \"token\": \"abcdef\" }", &secrets, false),
            "{ [secret] }"
        );
        assert_eq!(masked("ends with p@s", &secrets, true), "ends with [secret]");
        assert_eq!(masked("ends with p@s", &secrets, false), "ends with p@s");
        assert_eq!(masked("-abcde-", &["abc", "cde"], false), "-[secret]-");
    }

    proptest! {
        #[test]
        fn no_secret_remains(parts in prop::collection::vec("[A-C ]{0,4}", 0..20), secret in "[A-C]{1,5}") {
            prop_assert!(!masked(&parts.join(&secret), &[&secret], false).contains(&secret));
        }
    }
}
