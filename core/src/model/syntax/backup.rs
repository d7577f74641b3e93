//! Parses the address of a backup store, retention rules and excludes.

mod exclude;

pub use exclude::Excludes;

use crate::model::{Retention, S3Bucket, StoreLocation};

/// Parses `s3://BUCKET[/PREFIX]` or an absolute path. The caller adds a bucket's endpoint and keys.
pub fn parse_store_url(text: &str) -> Result<StoreLocation, String> {
    if let Some(rest) = text.strip_prefix("s3://") {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        return Ok(StoreLocation::S3(S3Bucket {
            bucket: bucket.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            ..S3Bucket::default()
        }));
    }
    match text.trim_end_matches('/') {
        path if path.starts_with('/') => Ok(StoreLocation::Folder(path.to_owned())),
        _ => Err(format!(
            "expected s3://BUCKET/PREFIX or the absolute path of a folder, found {text:?}"
        )),
    }
}

/// Parses rules such as `daily=7,weekly=4`, or `all`.
pub fn parse_retention(text: &str) -> Result<Retention, String> {
    let mut retention = Retention::default();
    if text == "all" {
        return Ok(retention);
    }
    for rule in text.split(',').map(str::trim) {
        let (name, count) = rule.split_once('=').unwrap_or((rule, ""));
        let count = count.parse().ok().filter(|count| *count > 0);
        let (Some(field), Some(count)) = (retention.rule_mut(name), count) else {
            return Err(format!(
                "expected \"all\", or RULE=COUNT with a count above 0 and one of the rules {}, found {rule:?}",
                Retention::RULES.join(", ")
            ));
        };
        *field = count;
    }
    Ok(retention)
}

impl Retention {
    pub const RULES: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

    /// Returns the count of one of [`Self::RULES`].
    pub fn rule_mut(&mut self, name: &str) -> Option<&mut u32> {
        match name {
            "last" => Some(&mut self.last),
            "hourly" => Some(&mut self.hourly),
            "daily" => Some(&mut self.daily),
            "weekly" => Some(&mut self.weekly),
            "monthly" => Some(&mut self.monthly),
            "yearly" => Some(&mut self.yearly),
            _ => None,
        }
    }

    /// Returns the rules in the form that [`parse_retention`] reads.
    pub fn to_rules(mut self) -> String {
        let rules = Self::RULES.into_iter().filter_map(|name| {
            let count = *self.rule_mut(name)?;
            (count > 0).then(|| format!("{name}={count}"))
        });
        match rules.collect::<Vec<_>>().join(",") {
            none if none.is_empty() => "all".to_owned(),
            rules => rules,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn store_urls_lose_their_trailing_slashes() {
        for (text, shown) in [
            ("s3://b", "s3://b"),
            ("s3://b/", "s3://b"),
            ("s3://b/x/y/", "s3://b/x/y"),
            ("/mnt/backups/", "/mnt/backups"),
        ] {
            assert_eq!(parse_store_url(text).unwrap().to_string(), shown);
        }
        for text in ["", "/", "backups", "https://host/bucket"] {
            assert!(parse_store_url(text).is_err(), "{text}");
        }
    }

    #[test]
    fn retention_rejects_unknown_rules_and_zero() {
        assert_eq!(
            parse_retention("weekly=4, last=2").unwrap().to_rules(),
            "last=2,weekly=4"
        );
        for text in ["", "daily", "daily=0", "daily=-1", "dayly=7", "all,daily=1"] {
            assert!(parse_retention(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn accepted_retention_round_trips(text in "(all|daily|last|=|,| |[0-9]{1,11}|\\PC){0,8}") {
            if let Ok(retention) = parse_retention(&text) {
                prop_assert_eq!(parse_retention(&retention.to_rules()), Ok(retention));
            }
        }

        #[test]
        fn accepted_store_url_round_trips(text in "(s3://|/|\\PC){0,8}") {
            if let Ok(location) = parse_store_url(&text) {
                prop_assert_eq!(parse_store_url(&location.to_string()), Ok(location));
            }
        }
    }
}
