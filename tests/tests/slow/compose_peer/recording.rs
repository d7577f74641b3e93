//! Reads and writes the file with Docker Compose's recorded answers.
//!
//! Its first line names the versions of Compose and Docker. Each further line is one answer in JSON.

use super::{answers::Answer, side::Outcome};
use anyhow::{Context, Result};
use serde_json::json;
use shoal_tests::{json_lines, text};
use std::{collections::BTreeMap, fs};

pub(super) const OUTDATED: &str =
    "the recording lacks this step: record it again, as docs/design/testing.md describes";

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/compose-answers.jsonl");

/// Returns the answers by their seed.
pub(super) fn read() -> Result<BTreeMap<u64, Vec<Answer>>> {
    let file = fs::read_to_string(PATH).with_context(|| format!("cannot read {PATH}"))?;
    let mut answers: BTreeMap<u64, Vec<Answer>> = BTreeMap::new();
    for row in json_lines(&file)?.iter().skip(1) {
        answers
            .entry(text(row, "seed").parse()?)
            .or_default()
            .push(Answer {
                command: text(row, "command"),
                project: text(row, "project"),
                outcome: Outcome {
                    code: text(row, "code").parse()?,
                    text: text(row, "output"),
                },
                state: row["state"].as_str().map(str::to_owned),
            });
    }
    Ok(answers)
}

pub(super) fn write(versions: &str, answers: &BTreeMap<u64, Vec<Answer>>) -> Result<()> {
    let mut file = format!("{}\n", json!({"versions": versions}));
    for (seed, answers) in answers {
        for answer in answers {
            let row = json!({
                "seed": seed,
                "command": answer.command,
                "project": answer.project,
                "code": answer.outcome.code,
                "state": answer.state,
                "output": answer.outcome.text,
            });
            file += &format!("{row}\n");
        }
    }
    fs::write(PATH, file).with_context(|| format!("cannot write {PATH}"))
}
