//! Checks that no code depends on an entry format below the previous release's.
//!
//! A cluster's only older neighbour is the previous release, and an older store is raised before anything is planned. A
//! comparison with an older format is therefore dead code.

use super::{Finding, Source, files::without_comments};
use anyhow::{Context, Result};
use regex::Regex;

/// The file that defines the previous release's format.
const FORMATS: &str = "core/src/store/format.rs";

/// The file that replays old logs, whose entries it must apply as their leader did.
const REPLAY: &str = "core/src/store/tables.rs";

/// The expressions whose value is an entry format.
const FORMAT: &str = r"(?:view(?:\(\))?\.version\(\)|\b(?:tx|ctx)\.version|\b(?:model_version|entry_version|entry_format|known_format|min_version))";

/// A comparison operator, and a number or a constant.
const BOUND: &str = r"(?:<=?|>=?|[=!]=)\s*(?:\w+::)*(\d+|[A-Z][A-Z_0-9]+)\b";

pub(super) fn check(sources: &[Source]) -> Result<Vec<Finding>> {
    let constant = Regex::new(r"const ([A-Z_0-9]+): u32 = (\d+);")?;
    let comparison = Regex::new(&format!(r"{FORMAT}\s*{BOUND}"))?;
    let value_in = |text: &str, name: &str| {
        let found = constant.captures_iter(text).find(|found| found[1] == *name)?;
        found[2].parse::<u32>().ok()
    };
    let formats = sources
        .iter()
        .find(|source| source.path == FORMATS)
        .context(FORMATS)?;
    let previous = value_in(&formats.text, "PREVIOUS_RELEASE").context("PREVIOUS_RELEASE is not a number")?;
    let mut findings = Vec::new();
    for source in sources
        .iter()
        .filter(|source| source.path != REPLAY && !is_test(&source.path))
    {
        let code = without_comments(
            source
                .text
                .split("\n#[cfg(test)]\nmod tests {")
                .next()
                .unwrap_or_default(),
        );
        let mut gates = Vec::from_iter(comparison.captures_iter(&code).map(|found| found[1].to_owned()));
        if source.path.starts_with(FORMATS.trim_end_matches(".rs")) {
            gates.extend(constant.captures_iter(&code).map(|found| found[1].to_owned()));
        }
        for gate in gates {
            let format = gate.parse().ok().or_else(|| value_in(&code, &gate));
            // 0 means that a program has stated no format.
            if format.is_some_and(|format| (1..previous).contains(&format)) {
                findings.push(Finding {
                    location: source.path.clone(),
                    message: format!("{gate} is a format below the previous release's, {previous}: delete the code that depends on it"),
                    fatal: true,
                });
            }
        }
    }
    Ok(findings)
}

fn is_test(path: &str) -> bool {
    path.contains("tests/") || path.ends_with("/tests.rs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_gates_below_the_previous_release() {
        let source = |path: &str, text: &str| Source {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        for (path, text, is_found) in [
            ("core/src/a.rs", "if view.version() < 18 {}", true),
            ("core/src/a.rs", "if node.model_version\n >= 11 {}", true),
            (
                "manager/src/a.rs",
                "const OLD: u32 = 12;\nif it.model_version < OLD {}",
                true,
            ),
            (
                "core/src/store/format/settings.rs",
                "const ROUTES: u32 = 15;",
                true,
            ),
            (
                "core/src/a.rs",
                "if tx.version < format::PREVIOUS_RELEASE {}",
                false,
            ),
            (
                "core/src/a.rs",
                "if tx.version < 20 || entry_format == 0 {}",
                false,
            ),
            ("core/src/a.rs", "if record.version > 1 {}", false),
            (REPLAY, "entry.min_version >= 3", false),
        ] {
            let sources = [
                source(FORMATS, "pub const PREVIOUS_RELEASE: u32 = 19;"),
                source(path, text),
            ];
            assert_eq!(!check(&sources).unwrap().is_empty(), is_found, "{path}: {text}");
        }
    }
}
