//! Checks single source files: their size, header and location, and what their code may use.
//!
//! A file's size excludes its trailing test module, which grows with the number of cases.

use super::{Finding, Source};

/// Line counts above which a file should, and must, be split.
const WARN_LINES: usize = 600;
const MAX_LINES: usize = 800;

/// Allowed length of a module header, short enough to read at a glance.
const HEADER_LINES: std::ops::RangeInclusive<usize> = 1..=10;

/// Suffixes of `cfg` attributes that include or exclude code by a test feature.
const TEST_ONLY_CODE: [&str; 4] = [
    r#"feature = "crash-points")]"#,
    r#"feature = "crash-points"))]"#,
    r#"feature = "planted-bugs")]"#,
    r#"feature = "planted-bugs"))]"#,
];

/// Identifiers that would make the state machine depend on a runtime, clock, socket or file.
const FORBIDDEN_IN_STATE_MACHINE: [&str; 8] = [
    "tokio",
    "std::net",
    "std::fs",
    "Instant::now",
    "SystemTime",
    "std::thread",
    "thread_rng",
    "getrandom",
];

/// Directories that may contain unsafe code: one per crate that calls the kernel directly.
const UNSAFE_DIRS: [&str; 6] = [
    "agent-runtime/src/sys",
    "agent-runtime/shim/src/sys",
    "agent-runtime/spawn/src/sys",
    "agent-runtime/images/src/sys",
    "overlay-net/src/sys",
    "overlay-net/wireguard/src/sys",
];

pub(super) fn check(sources: &[Source]) -> Vec<Finding> {
    sources.iter().flat_map(check_one).collect()
}

fn check_one(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |message: String, fatal: bool| {
        findings.push(Finding {
            location: source.path.clone(),
            message,
            fatal,
        });
    };
    let is_test = source.path.contains("/tests/") || source.path.ends_with("/tests.rs");
    let lines = code_lines(&source.text);
    if lines > MAX_LINES && !is_test {
        report(
            format!("{lines} lines, at most {MAX_LINES}: split it by topic"),
            true,
        );
    } else if lines > WARN_LINES && !is_test {
        report(format!("{lines} lines, better under {WARN_LINES}"), false);
    }
    let header = source
        .text
        .lines()
        .take_while(|line| line.starts_with("//!"))
        .count();
    if !HEADER_LINES.contains(&header) {
        report(
            format!("a header of {header} lines; describe the file in 1 to 10 lines of `//!`"),
            true,
        );
    }
    if source.path.ends_with("/mod.rs") {
        report("mod.rs is written foo.rs beside foo/".to_owned(), true);
    }
    if source.path.starts_with("manager/machine/") {
        for word in FORBIDDEN_IN_STATE_MACHINE
            .iter()
            .filter(|word| source.text.contains(**word))
        {
            report(
                format!("the machine names {word}: time, randomness and I/O are its caller's"),
                true,
            );
        }
    }
    check_code(source, is_test, &mut report);
    findings
}

/// Checks for forbidden constructs in the code.
fn check_code(source: &Source, is_test: bool, report: &mut impl FnMut(String, bool)) {
    let code = without_comments(&source.text);
    let uses_unsafe =
        code.contains("unsafe {") || code.contains("unsafe fn") || code.contains("unsafe extern");
    // The tidy sources contain the patterns that they search for.
    let here = source.path.starts_with("xtask/src/tidy/");
    if !is_test && !here && TEST_ONLY_CODE.iter().any(|words| code.contains(words)) {
        report(
            "code that depends on a feature for tests: CI compiles only one side of it; ask `cfg!` instead"
                .to_owned(),
            true,
        );
    }
    if !here
        && code
            .lines()
            .any(|line| line.contains("include_str!") && line.contains(".md\""))
    {
        report(
            "an embedded document: read it at run time, so that editing it compiles nothing".to_owned(),
            true,
        );
    }
    // CI lints a library while compiling its tests, where Clippy does not check for wildcard imports.
    let is_wildcard = |line: &str| line.starts_with("use ") && line.contains('*') && line != "use super::*;";
    if !is_test
        && source
            .text
            .lines()
            .take(code_lines(&source.text))
            .any(is_wildcard)
    {
        report("an import with `*`: name what is used".to_owned(), true);
    }
    if uses_unsafe && !here && !UNSAFE_DIRS.iter().any(|dir| source.path.starts_with(dir)) {
        report(format!("unsafe code outside {}", UNSAFE_DIRS.join(", ")), true);
    }
}

/// Returns the number of lines before the file's test module.
fn code_lines(text: &str) -> usize {
    text.lines().take_while(|line| *line != "#[cfg(test)]").count()
}

pub(super) fn without_comments(text: &str) -> String {
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        check_one(&Source {
            path: path.to_owned(),
            text: text.to_owned(),
        })
        .into_iter()
        .map(|finding| finding.message)
        .collect()
    }

    const HEADER: &str = "//! What it owns.\n//! Who calls it.\n";

    #[test]
    fn each_rule_reports_its_violation() {
        let long = format!("{HEADER}{}", "fn f() {}\n".repeat(900));
        let cases = [
            ("core/src/a.rs", HEADER.to_owned(), None),
            ("core/src/a.rs", String::new(), Some("header of 0")),
            ("core/src/a.rs", long, Some("902 lines")),
            (
                "node/src/a.rs",
                format!("{HEADER}#[cfg(not(feature = \"crash-points\"))]"),
                Some("only one side"),
            ),
            (
                "node/src/a.rs",
                format!("{HEADER}const A: bool = cfg!(feature = \"crash-points\");"),
                None,
            ),
            (
                "core/src/a.rs",
                format!("{HEADER}use crate::model::*;"),
                Some("name what is used"),
            ),
            ("core/src/a/mod.rs", HEADER.to_owned(), Some("mod.rs")),
            (
                "manager/machine/src/a.rs",
                format!("{HEADER}use tokio::sync;"),
                Some("names tokio"),
            ),
            (
                "core/src/a.rs",
                format!("{HEADER}fn f() {{ unsafe {{}} }}"),
                Some("unsafe code outside"),
            ),
            (
                "agent-runtime/src/sys/a.rs",
                format!("{HEADER}fn f() {{ unsafe {{}} }}"),
                None,
            ),
        ];
        for (path, text, expect) in cases {
            let found = found(path, &text);
            match expect {
                None => assert!(found.is_empty(), "{path}: {found:?}"),
                Some(part) => assert!(
                    found.iter().any(|message| message.contains(part)),
                    "{path}: {found:?}"
                ),
            }
        }
    }

    #[test]
    fn tests_at_the_end_do_not_count() {
        let text = format!("{HEADER}#[cfg(test)]\n{}", "fn f() {}\n".repeat(900));
        assert!(found("core/src/a.rs", &text).is_empty());
    }
}
