//! Single flag values: limits, pairs, hosts. Each parser names what it expected.
//!
//! Called by clap, so that a wrong value is a usage error before anything is asked of a daemon.

use shoal_core::model::{Preference, Ulimit};
use std::net::IpAddr;

/// `KEY=value` with a key; `KEY_FILE` alone is the caller's own variable (for `--env`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) value: Option<String>,
}

pub(crate) fn pair(text: &str) -> Result<Pair, String> {
    let (key, value) = match text.split_once('=') {
        Some((key, value)) => (key, Some(value.to_owned())),
        None => (text, None),
    };
    if key.is_empty() {
        return Err(format!("expected KEY=VALUE, found {text:?}"));
    }
    Ok(Pair {
        key: key.to_owned(),
        value,
    })
}

/// `name=soft[:hard]`; -1 is no limit.
pub(crate) fn ulimit(text: &str) -> Result<(String, Ulimit), String> {
    let fail = || format!("expected NAME=SOFT[:HARD], found {text:?}");
    let limit = |text: &str| match text {
        "-1" | "unlimited" => Ok(u64::MAX),
        _ => text.parse().map_err(|_error| fail()),
    };
    let (name, limits) = text.split_once('=').ok_or_else(fail)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let limits = Ulimit {
        soft: limit(soft)?,
        hard: limit(hard)?,
    };
    if name.is_empty() || limits.soft > limits.hard {
        return Err(fail());
    }
    Ok((name.to_owned(), limits))
}

/// `spread=node.labels.zone`.
pub(crate) fn preference(text: &str) -> Result<Preference, String> {
    match text.split_once('=') {
        Some(("spread", label)) if !label.is_empty() => Ok(Preference::Spread(label.to_owned())),
        _ => Err(format!("expected spread=node.labels.NAME, found {text:?}")),
    }
}

/// Stands for the address under which a container reaches its host.
const HOST_GATEWAY: &str = "host-gateway";

/// `name:address`, an IPv6 address perhaps in brackets.
pub(crate) fn host(text: &str) -> Result<(String, String), String> {
    let fail = || format!("expected NAME:ADDRESS or NAME:{HOST_GATEWAY}, found {text:?}");
    let (name, address) = text.split_once([':', '=']).ok_or_else(fail)?;
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(address);
    if name.is_empty() || bare != HOST_GATEWAY && bare.parse::<IpAddr>().is_err() {
        return Err(fail());
    }
    Ok((name.to_owned(), bare.to_owned()))
}

/// The fields of a flag such as `a=1,b=2`. As in CSV, one that has commas itself stands in quotes: `a=1,"o=rw,sync"`.
pub(super) fn fields(text: &str) -> Result<Vec<String>, String> {
    let (mut fields, mut field) = (Vec::new(), String::new());
    let mut quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(found) = chars.next() {
        match found {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted || field.is_empty() => quoted = !quoted,
            ',' if !quoted => fields.push(std::mem::take(&mut field)),
            found => field.push(found),
        }
    }
    fields.push(field);
    if quoted {
        return Err(format!("a quote is never closed in {text:?}"));
    }
    Ok(fields)
}

/// A share between 0 and 1 in thousandths.
pub(crate) fn permille(text: &str) -> Result<u32, String> {
    let share: f64 = text.parse().unwrap_or(-1.0);
    if !(0.0..=1.0).contains(&share) {
        return Err(format!("expected a share between 0 and 1, found {text:?}"));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between 0 and 1000 by the check above"
    )]
    let permille = (share * 1000.0).round() as u32;
    Ok(permille)
}

/// Words as a shell splits them: quotes and backslashes, nothing expanded.
pub(crate) fn split_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(found) = chars.next() {
        match (quote, found) {
            (Some(open), found) if open == found => quote = None,
            (Some('"') | None, '\\') => word.get_or_insert_default().extend(chars.next()),
            (Some(_), found) => word.get_or_insert_default().push(found),
            (None, '"' | '\'') => {
                quote = Some(found);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\n') => words.extend(word.take()),
            (None, found) => word.get_or_insert_default().push(found),
        }
    }
    words.extend(word);
    match quote {
        Some(open) => Err(format!("the quote {open} is never closed")),
        None => Ok(words),
    }
}

/// For flags of Docker's that are known and not built: a usage error with the reason.
pub(crate) fn not_built(
    reason: &'static str,
) -> impl Fn(&str) -> Result<String, String> + Clone + Send + Sync {
    move |_: &str| Err(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_those_of_csv() {
        for (text, expect) in [
            ("a", Ok(&["a"][..])),
            ("a=1,b", Ok(&["a=1", "b"])),
            ("a,\"o=rw,sync\",b", Ok(&["a", "o=rw,sync", "b"])),
            ("\"say \"\"hi\"\"\"", Ok(&["say \"hi\""])),
            ("a=\"b\"", Ok(&["a=\"b\""])),
            ("a,", Ok(&["a", ""])),
            ("\"a,b", Err("never closed")),
        ] {
            match (fields(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
