//! `--filter KEY=VALUE`: values of the same key are ORed, different keys are ANDed.
//!
//! Each list command supplies its valid keys and how an item matches them.

/// One `KEY=VALUE` filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    key: String,
    value: String,
}

impl std::str::FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok(Self {
                key: key.trim().to_owned(),
                value: value.trim().to_owned(),
            }),
            _ => Err(format!("expected KEY=VALUE, found {text:?}")),
        }
    }
}

// The `--filter` flag of list commands.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct FilterArgs {
    /// Filter output by KEY=VALUE; repeat a key to match any of its values
    #[arg(short, long = "filter", value_name = "FILTER")]
    filters: Vec<Filter>,
}

impl From<Vec<Filter>> for FilterArgs {
    fn from(filters: Vec<Filter>) -> Self {
        Self { filters }
    }
}

impl FilterArgs {
    /// Rejects unknown keys, so that a typo does not silently match nothing.
    pub(crate) fn check(&self, keys: &[&str]) -> anyhow::Result<()> {
        match self
            .filters
            .iter()
            .find(|filter| !keys.contains(&filter.key.as_str()))
        {
            None => Ok(()),
            Some(filter) => Err(crate::failure::usage(format!(
                "--filter: expected one of {}, found {:?}",
                keys.join(", "),
                filter.key
            ))),
        }
    }

    /// Returns all filters, for filtering by the daemon.
    pub(crate) fn pairs(&self) -> Vec<(String, String)> {
        let pairs = self.filters.iter();
        pairs
            .map(|filter| (filter.key.clone(), filter.value.clone()))
            .collect()
    }

    /// Returns the values of one key, for filtering by the daemon.
    pub(crate) fn values(&self, key: &str) -> Vec<String> {
        let same = self.filters.iter().filter(|filter| filter.key == key);
        same.map(|filter| filter.value.clone()).collect()
    }

    /// Returns whether an item passes all filters. `matches` tests the item against one key and value.
    pub(crate) fn accepts(&self, matches: impl Fn(&str, &str) -> bool) -> bool {
        self.filters.iter().all(|filter| {
            let mut same = self.filters.iter().filter(|other| other.key == filter.key);
            same.any(|other| matches(&other.key, &other.value))
        })
    }
}

/// Matches `label=KEY` or `label=KEY=VALUE`.
pub(crate) fn label_matches(labels: &shoal_core::model::Labels, filter: &str) -> bool {
    match filter.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|actual| actual == value),
        None => labels.contains_key(filter),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_key_is_or_and_different_keys_are_and() {
        let args = |texts: &[&str]| FilterArgs {
            filters: texts.iter().map(|text| text.parse().unwrap()).collect(),
        };
        let item = |key: &str, value: &str| matches!((key, value), ("name", "web") | ("mode", "global"));
        for (texts, expect) in [
            (&[][..], true),
            (&["name=web"], true),
            (&["name=db"], false),
            (&["name=db", "name=web"], true),
            (&["name=web", "mode=global"], true),
            (&["name=web", "mode=replicated"], false),
        ] {
            assert_eq!(args(texts).accepts(item), expect, "{texts:?}");
        }
        assert!(args(&["nmae=web"]).check(&["name"]).is_err());
        assert!("novalue".parse::<Filter>().is_err());
    }
}
