//! Parsers for simple flag values: key-value pairs, ulimits, hosts and more.
//!
//! clap calls them, so an invalid value is a usage error before the daemon is contacted.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use shoal_core::model::{Preference, Ulimit};
use std::net::IpAddr;

/// `KEY=VALUE` or a bare `KEY`. For `--env`, a bare key refers to the local environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) value: Option<String>,
}

pub(crate) fn parse_pair(text: &str) -> Result<Pair, String> {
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

/// Parses `name=soft[:hard]`. -1 means unlimited.
pub(crate) fn parse_ulimit(text: &str) -> Result<(String, Ulimit), String> {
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

/// Parses a placement preference such as `spread=node.labels.zone`.
pub(crate) fn parse_preference(text: &str) -> Result<Preference, String> {
    match text.split_once('=') {
        Some(("spread", label)) if !label.is_empty() => Ok(Preference::Spread(label.to_owned())),
        _ => Err(format!("expected spread=node.labels.NAME, found {text:?}")),
    }
}

/// A placeholder for the address at which a container reaches its host.
const HOST_GATEWAY: &str = "host-gateway";

/// Parses `name:address`. An IPv6 address may be in brackets.
pub(crate) fn parse_extra_host(text: &str) -> Result<(String, String), String> {
    let fail = || format!("expected NAME:ADDRESS or NAME:{HOST_GATEWAY}, found {text:?}");
    let (name, address) = text.split_once([':', '=']).ok_or_else(fail)?;
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(address);
    if name.is_empty() || bare != HOST_GATEWAY && bare.parse::<IpAddr>().is_err() {
        return Err(fail());
    }
    Ok((name.to_owned(), bare.to_owned()))
}

/// Splits a value such as `a=1,b=2` into fields. As in CSV, a field with commas is quoted: `a=1,"o=rw,sync"`.
pub(super) fn split_csv(text: &str) -> Result<Vec<String>, String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(ch) = chars.next() {
        match ch {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted || field.is_empty() => quoted = !quoted,
            ',' if !quoted => fields.push(std::mem::take(&mut field)),
            ch => field.push(ch),
        }
    }
    fields.push(field);
    if quoted {
        return Err(format!("a quote is never closed in {text:?}"));
    }
    Ok(fields)
}

/// Parses a ratio between 0 and 1 into thousandths.
pub(crate) fn parse_permille(text: &str) -> Result<u32, String> {
    let ratio: f64 = text.parse().unwrap_or(-1.0);
    if !(0.0..=1.0).contains(&ratio) {
        return Err(format!("expected a ratio between 0 and 1, found {text:?}"));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between 0 and 1000 by the check above"
    )]
    let permille = (ratio * 1000.0).round() as u32;
    Ok(permille)
}

/// Returns a parser for an enum's `NAMES`. The names appear in the help and in completions.
pub(crate) fn one_of<T: Copy + Send + Sync + 'static, const N: usize>(
    names: [(&'static str, T); N],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(names.map(|(name, _)| name)).try_map(move |text| {
        let found = names.iter().find(|(name, _)| *name == text);
        found.map(|(_, value)| *value).ok_or("unknown name")
    })
}

/// Returns a parser that rejects any value with `reason`, for Docker flags that Shoal does not support.
pub(crate) fn unsupported(
    reason: &'static str,
) -> impl Fn(&str) -> Result<String, String> + Clone + Send + Sync {
    move |_: &str| Err(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_csv_fields() {
        for (text, expect) in [
            ("a", Ok(&["a"][..])),
            ("a=1,b", Ok(&["a=1", "b"])),
            ("a,\"o=rw,sync\",b", Ok(&["a", "o=rw,sync", "b"])),
            ("\"say \"\"hi\"\"\"", Ok(&["say \"hi\""])),
            ("a=\"b\"", Ok(&["a=\"b\""])),
            ("a,", Ok(&["a", ""])),
            ("\"a,b", Err("never closed")),
        ] {
            match (split_csv(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
