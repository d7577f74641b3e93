//! Checks that each writing RPC has a step in `explore --changes`, or a stated reason for having none.
//!
//! An RPC counts as writing if the audit log records it.

use super::{Finding, Source};
use crate::command::root;
use anyhow::Result;
use regex::Regex;
use std::{collections::BTreeSet, fs};

const SCHEMA: &str = "api/proto/shoal/v1";
const STEPS: &str = "tests/tests/slow/soak/explore/changes/commands.rs";
const REASONS: &str = "tests/tests/slow/soak/explore/changes/excluded.rs";

pub(super) fn check(sources: &[Source]) -> Result<Vec<Finding>> {
    let mut schema = String::new();
    for entry in fs::read_dir(root().join(SCHEMA))? {
        schema += &fs::read_to_string(entry?.path())?;
    }
    let lists = sources
        .iter()
        .filter(|source| [STEPS, REASONS].contains(&source.path.as_str()));
    compare(
        &schema,
        &String::from_iter(lists.map(|source| source.text.as_str())),
    )
}

fn compare(schema: &str, lists: &str) -> Result<Vec<Finding>> {
    let mut writes = BTreeSet::new();
    let mut service = "";
    let mut method = "";
    for line in schema.lines() {
        match Vec::from_iter(line.trim().split([' ', '(']))[..] {
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => method = name,
            ["//", ..] => continue,
            _ => {}
        }
        if line.contains("option (audit)") {
            writes.insert(format!("{service}/{method}"));
        }
    }
    let quoted = Regex::new(r#""([A-Z]\w+/[A-Z]\w+)""#)?;
    let listed = BTreeSet::from_iter(quoted.captures_iter(lists).map(|found| found[1].to_owned()));
    let missing = writes
        .difference(&listed)
        .map(|call| format!("{call} has neither a step here nor a reason in {REASONS}"));
    let unknown = listed
        .difference(&writes)
        .map(|call| format!("{call} is not a writing RPC"));
    let finding = |message| Finding {
        location: STEPS.to_owned(),
        message,
        fatal: true,
    };
    Ok(missing.chain(unknown).map(finding).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_needs_a_step_or_a_reason() {
        let schema = "service Shop {\n  rpc Look(A) returns (B);\n  rpc Buy(A) returns (B) {\n    option (audit) = \"name\";\n  }\n}\n";
        let messages = |lists| {
            Vec::from_iter(
                compare(schema, lists)
                    .unwrap()
                    .into_iter()
                    .map(|finding| finding.message),
            )
        };
        assert!(messages(r#"&["Shop/Buy"]"#).is_empty());
        assert_eq!(
            compare(&schema.replace("{\n    option", "{ option"), "")
                .unwrap()
                .len(),
            1
        );
        assert!(messages("")[0].starts_with("Shop/Buy has neither"));
        assert_eq!(
            messages(r#"&["Shop/Buy", "Shop/Look"]"#),
            ["Shop/Look is not a writing RPC"]
        );
    }
}
