//! The attributes that Docker's log options `labels`, `labels-regex`, `env`, `env-regex` and `tag` add to each
//! line of a container's log.
//!
//! They are constant for a container, so they are computed when the log is read and are not stored.

mod tag;

use crate::{log_pattern, model::Labels};
use std::collections::BTreeMap;

/// The container whose log is read.
#[derive(Clone, Debug, Default)]
pub struct LogOrigin {
    pub id: String,
    /// The name, without Docker's leading slash.
    pub name: String,
    pub image_id: String,
    pub image_name: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    pub labels: Labels,
    pub env: BTreeMap<String, String>,
    /// The host name of the container's node.
    pub hostname: String,
}

/// A log option with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{option}: {reason}")]
pub struct LogOptionError {
    pub option: String,
    pub reason: String,
}

/// The options that select attributes.
pub const OPTIONS: [&str; 5] = ["env", "env-regex", "labels", "labels-regex", "tag"];

/// Returns the attributes that `options` select. A variable overrides a label of the same name.
pub fn attributes(
    options: &BTreeMap<String, String>,
    origin: &LogOrigin,
) -> Result<BTreeMap<String, String>, LogOptionError> {
    let get = |option: &str| options.get(option).filter(|value| !value.is_empty());
    let mut selected = BTreeMap::new();
    for (list, option, values) in [
        ("labels", "labels-regex", &origin.labels),
        ("env", "env-regex", &origin.env),
    ] {
        let names: Vec<&str> = get(list).into_iter().flat_map(|names| names.split(',')).collect();
        let pattern = get(option).map(|text| log_pattern(text)).transpose();
        let pattern = pattern.map_err(|error| invalid(option, &error))?;
        for (name, value) in values {
            let matches = pattern
                .as_ref()
                .is_some_and(|pattern| pattern.is_match(name.as_bytes()));
            if matches || names.contains(&name.as_str()) {
                selected.insert(name.clone(), value.clone());
            }
        }
    }
    let tag = get("tag").map(|text| tag::render(text, origin)).transpose();
    let tag = tag.map_err(|error| invalid("tag", &error))?;
    selected.extend(
        tag.filter(|tag| !tag.is_empty())
            .map(|tag| ("tag".to_owned(), tag)),
    );
    Ok(selected)
}

fn invalid(option: &str, reason: &impl ToString) -> LogOptionError {
    LogOptionError {
        option: option.to_owned(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        pairs.collect()
    }

    fn selected(options: &[(&str, &str)]) -> Result<BTreeMap<String, String>, LogOptionError> {
        let origin = LogOrigin {
            id: "0123456789abcdef".to_owned(),
            name: "web".to_owned(),
            image_id: "sha256:fedcba9876543210".to_owned(),
            image_name: "nginx:1".to_owned(),
            labels: map(&[("tier", "front"), ("team.name", "a"), ("ZONE", "label")]),
            env: map(&[("ZONE", "eu"), ("TOKEN", "x")]),
            ..LogOrigin::default()
        };
        attributes(&map(options), &origin)
    }

    #[test]
    fn selects_labels_and_variables() {
        let options = [
            ("labels", "ZONE,absent"),
            ("labels-regex", "^team"),
            ("env", "ZONE"),
            ("env-regex", ""),
        ];
        assert_eq!(selected(&options), Ok(map(&[("ZONE", "eu"), ("team.name", "a")])));
        assert_eq!(selected(&[("max-size", "1m")]), Ok(map(&[])));
        assert_eq!(selected(&[("env-regex", "(")]).unwrap_err().option, "env-regex");
    }

    #[test]
    fn renders_the_tag() {
        for (template, tag) in [
            ("plain", "plain"),
            ("{{.ImageName}}/{{.Name}}/{{.ID}}", "nginx:1/web/0123456789ab"),
            ("{{.ImageID}} {{.ContainerName}}", "fedcba987654 /web"),
            (
                "{{index .ContainerLabels \"team.name\"}}{{index .ContainerLabels \"x\"}}",
                "a",
            ),
            (
                "{{upper .ContainerLabels.tier}}-{{truncate .FullID 3}}",
                "FRONT-012",
            ),
        ] {
            assert_eq!(selected(&[("tag", template)]), Ok(map(&[("tag", tag)])));
        }
        for template in ["{{.Nothing}}", "{{", "{{unknown .ID}}"] {
            assert_eq!(selected(&[("tag", template)]).unwrap_err().option, "tag");
        }
    }
}
