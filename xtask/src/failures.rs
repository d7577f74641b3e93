//! Keeps the errors of failed programs, so that a run can repeat them at its end.
//!
//! A CI system may keep only the end of a run's output. Each error is therefore short, and shorter if there are many.

mod capture;
mod parse;

pub(crate) use capture::{run, run_within};
pub(crate) use parse::Format;

use anyhow::{Error, Result};
use std::fmt;

/// The size of one error in the report: about a screen.
const MAX_ERROR_BYTES: usize = 2_000;

/// The errors share this size, until each has only `MIN_ERROR_BYTES`.
const REPORT_BYTES: usize = 16_000;

/// Enough for the location and message of a failed assertion.
const MIN_ERROR_BYTES: usize = 300;

/// One failed test, seed or lint.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Failure {
    pub(crate) name: String,
    pub(crate) error: String,
}

/// The error of a program that has failed, with the failures that its output shows.
#[derive(Debug)]
struct FailedProgram {
    error: Error,
    failures: Vec<Failure>,
}

/// The errors of steps that do not stop each other.
#[derive(Debug)]
struct Errors(Vec<Error>);

/// Consumes all results, and fails with all of their errors.
pub(crate) fn combine(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    if errors.is_empty() {
        return Ok(());
    }
    Err(Errors(errors).into())
}

/// Lists the failures behind the errors of these parts. The report is empty if there are none.
pub(crate) fn report<'a>(errors: impl Iterator<Item = (&'a str, &'a Error)>) -> String {
    let mut failures = Vec::new();
    for (part, error) in errors {
        failures.extend(failures_of(error).into_iter().map(|failure| (part, failure)));
    }
    let limit = (REPORT_BYTES / failures.len().max(1)).clamp(MIN_ERROR_BYTES, MAX_ERROR_BYTES);
    let mut report = String::new();
    for (part, failure) in failures {
        let title = shorten(&failure.name, MIN_ERROR_BYTES);
        let error = shorten(failure.error.trim(), limit);
        report += &format!("\nFAILED {part}: {title}\n{error}\n");
    }
    report
}

fn failures_of(error: &Error) -> Vec<Failure> {
    if let Some(Errors(errors)) = error.downcast_ref() {
        return errors.iter().flat_map(failures_of).collect();
    }
    if let Some(program) = error.downcast_ref::<FailedProgram>() {
        return program.failures.clone();
    }
    vec![Failure {
        name: "the part".to_owned(),
        error: format!("{error:#}"),
    }]
}

/// Removes the middle of a long text. An error starts with its context and ends with its cause.
fn shorten(text: &str, limit: usize) -> String {
    const GAP: &str = "\n[...]\n";
    if text.len() <= limit {
        return text.to_owned();
    }
    let half = (limit - GAP.len()) / 2;
    let head = &text[..text.floor_char_boundary(half)];
    let tail = &text[text.ceil_char_boundary(text.len() - half)..];
    format!("{head}{GAP}{tail}")
}

impl fmt::Display for FailedProgram {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:#}", self.error)
    }
}

impl std::error::Error for FailedProgram {}

impl fmt::Display for Errors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let messages = Vec::from_iter(self.0.iter().map(|error| format!("{error:#}")));
        out.write_str(&messages.join("; "))
    }
}

impl std::error::Error for Errors {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::root;
    use anyhow::anyhow;
    use std::{env, fs, process::Command};

    fn fail_with(output: &str, format: Format) -> Result<()> {
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"echo "$OUTPUT" >&2; exit 1"#])
            .env("OUTPUT", output);
        run(command, format)
    }

    #[test]
    fn the_report_has_the_failures_of_every_step() {
        let steps = [
            fail_with("error: first\n\nerror: second", Format::Diagnostics),
            Ok(()),
            Err(anyhow!("a leak")),
        ];
        let error = combine(steps).unwrap_err().context("a context");
        let expected = "\nFAILED one: error\nerror: first\n\nFAILED one: error\nerror: second\n\
                        \nFAILED one: the part\na leak\n";
        assert_eq!(report([("one", &error)].into_iter()), expected);
    }

    #[test]
    fn a_long_error_keeps_both_ends_and_many_errors_share_the_report() {
        let error = anyhow!("context{}cause", "é".repeat(100_000));
        for (count, limit) in [
            (1, MAX_ERROR_BYTES),
            (20, REPORT_BYTES / 20),
            (500, MIN_ERROR_BYTES),
        ] {
            let report = report(std::iter::repeat_n(("one", &error), count));
            let errors = Vec::from_iter(report.split("\nFAILED one: the part\n").skip(1).map(str::trim));
            assert_eq!(errors.len(), count);
            for error in errors {
                assert!(
                    error.starts_with("context") && error.ends_with("cause"),
                    "{error}"
                );
                assert!(error.len() <= limit, "{} bytes", error.len());
            }
        }
    }

    /// Runs a copy of `.ci/run` with a shell script in place of `make`. Returns whether it passed, and its output.
    fn run_ci_script(make: &str) -> (bool, String) {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(".ci")).unwrap();
        fs::copy(root().join(".ci/run"), dir.path().join(".ci/run")).unwrap();
        shoal_tests::script(&format!("#!/bin/sh\n{make}\n"), &dir.path().join("make")).unwrap();
        let output = Command::new("bash")
            .arg(".ci/run")
            .current_dir(dir.path())
            .env(
                "PATH",
                format!("{}:{}", dir.path().display(), env::var("PATH").unwrap()),
            )
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn the_ci_script_ends_with_the_error_of_the_demo() {
        let marker = "demo: failed; the log of";
        let demo = fs::read_to_string(root().join("xtask/scripts/demo")).unwrap();
        assert!(demo.contains(marker));
        let (has_passed, output) = run_ci_script(&format!(
            "printf '%09999d\\n' 0; echo 'demo: requests were lost' >&2; echo '{marker} one' >&2; seq 999; exit 2"
        ));
        assert!(!has_passed);
        let (_, error) = output.split_once("\nFAILED demo\n").unwrap();
        assert!(error.ends_with("demo: requests were lost\n"), "{error}");
        assert!(error.len() <= MAX_ERROR_BYTES, "{error}");
    }

    #[test]
    fn the_ci_script_prints_nothing_after_a_failed_target() {
        let (has_passed, output) = run_ci_script(r#"echo "$1"; test "$1" != test"#);
        assert!(!has_passed);
        assert_eq!(output, "demo\ntest\n");
        assert_eq!(
            run_ci_script(r#"echo "$1""#),
            (true, "demo\ntest\nparts\n".to_owned())
        );
    }
}
