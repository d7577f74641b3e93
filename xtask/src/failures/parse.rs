//! Finds the failed tests, seeds and lints in a program's output.

use super::Failure;

/// The end of an output that stands for an error of unknown form.
const LAST_LINES: usize = 30;

/// The form in which a program prints its failures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    /// The report of Rust's test harness.
    Tests,
    /// The simulator's failed seeds and undetected bugs.
    Simulation,
    /// The errors of the compiler, Clippy and `tidy`, and the differences of rustfmt.
    Diagnostics,
    /// Any other output, of which only the end is kept.
    Other,
}

impl Format {
    /// Returns the failures of a program that has failed. If its output shows none, the one failure has the name
    /// `program` and the end of the output.
    pub(super) fn failures(self, program: &str, output: &str) -> Vec<Failure> {
        let failures = match self {
            Self::Tests => failed_tests(output),
            Self::Simulation => failed_seeds(output),
            Self::Diagnostics => diagnostics(output),
            Self::Other => Vec::new(),
        };
        if !failures.is_empty() {
            return failures;
        }
        let mut failures = match self {
            Self::Tests => unreported_tests(output),
            Self::Simulation | Self::Diagnostics | Self::Other => Vec::new(),
        };
        failures.push(Failure {
            name: program.to_owned(),
            error: last_lines(output),
        });
        failures
    }
}

fn failed_tests(output: &str) -> Vec<Failure> {
    // The harness prints each failed test's output, and then a list of their names.
    let Some((details, names)) = output.rsplit_once("\nfailures:\n") else {
        return Vec::new();
    };
    let names = Vec::from_iter(names.lines().map_while(|line| line.strip_prefix("    ")));
    let header = |name: &str| format!("\n---- {name} stdout ----\n");
    let mut failures = Vec::new();
    for name in &names {
        let rest = details.split_once(&header(name)).map_or("", |(_, rest)| rest);
        let end = names.iter().filter_map(|other| rest.find(&header(other))).min();
        failures.push(Failure {
            name: (*name).to_owned(),
            error: test_error(&rest[..end.unwrap_or(rest.len())]),
        });
    }
    failures
}

/// Returns a test's error or panic, without its earlier output and its backtrace.
fn test_error(output: &str) -> String {
    let is_start = |line: &str| {
        line.starts_with("Error: ") || (line.starts_with("thread '") && line.contains(" panicked at "))
    };
    let lines = output
        .lines()
        .skip_while(|line| !is_start(line))
        .take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"))
        .filter(|line| !line.starts_with("note: run with `RUST_BACKTRACE"));
    let error = Vec::from_iter(lines).join("\n");
    if error.is_empty() {
        return last_lines(output);
    }
    error.trim_end().to_owned()
}

/// Returns the tests that failed in a program that was killed or crashed before its report.
fn unreported_tests(output: &str) -> Vec<Failure> {
    let names = output
        .lines()
        .filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    let failure = |name: &str| Failure {
        name: name.to_owned(),
        error: "The program ended before it printed this test's error.".to_owned(),
    };
    names.map(failure).collect()
}

fn failed_seeds(output: &str) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    // A seed's error may have several lines. The totals follow the last one.
    let is_total = |line: &str| line.contains(" seeds, ") && line.contains(" failed; ");
    for line in output.lines().take_while(|line| !is_total(line)) {
        let is_failure = line.starts_with("seed ") || line.contains(": NOT FOUND ");
        if is_failure && let Some((name, error)) = line.split_once(": ") {
            failures.push(Failure {
                name: name.to_owned(),
                error: error.to_owned(),
            });
        } else if let Some(failure) = failures.last_mut()
            && failure.name.starts_with("seed ")
        {
            failure.error += &format!("\n{line}");
        }
    }
    failures
}

fn diagnostics(output: &str) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    let mut is_in_error = false;
    for line in output.lines() {
        let name = match line.split([':', '[', ' ']).next() {
            Some("error") => Some("error"),
            Some("Diff") => Some("formatting"),
            _ => None,
        };
        if let Some(name) = name {
            is_in_error = true;
            failures.push(Failure {
                name: name.to_owned(),
                error: line.to_owned(),
            });
        } else if line.is_empty() || line.starts_with("warning") {
            is_in_error = false;
        } else if is_in_error && let Some(failure) = failures.last_mut() {
            failure.error += &format!("\n{line}");
        }
    }
    failures
}

fn last_lines(output: &str) -> String {
    let lines = Vec::from_iter(output.trim_end().lines());
    lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(format: Format, output: &str) -> Vec<String> {
        let failures = format.failures("program", output).into_iter();
        failures
            .map(|failure| format!("{} => {}", failure.name, failure.error))
            .collect()
    }

    #[test]
    fn each_test_has_its_error_without_its_log_or_backtrace() {
        let output = "
running 4 tests
test passes ... ok

failures:

---- returns stdout ----
a line of its log
Error: seed 7 failed

Caused by:
    a record is lost

Stack backtrace:
   0: main

---- panics stdout ----

thread 'panics' (12) panicked at src/lib.rs:3:5:
assertion failed: is_ready
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace

---- quiet stdout ----
note: test did not panic as expected

failures:
    panics
    quiet
    returns

test result: FAILED. 1 passed; 3 failed
";
        let expected = [
            "panics => thread 'panics' (12) panicked at src/lib.rs:3:5:\nassertion failed: is_ready",
            "quiet => note: test did not panic as expected",
            "returns => Error: seed 7 failed\n\nCaused by:\n    a record is lost",
        ];
        assert_eq!(parse(Format::Tests, output), expected);
    }

    #[test]
    fn a_killed_test_program_names_its_failed_and_unfinished_tests() {
        let output = "test one ... FAILED\ntest two has been running for over 60 seconds\n";
        let failures = parse(Format::Tests, output);
        assert_eq!(failures.len(), 2);
        assert!(failures[0].starts_with("one => ") && failures[1].contains("test two has been running"));
    }

    #[test]
    fn a_simulation_has_its_seeds_and_undetected_bugs_without_the_counters() {
        let output = "seed 3: two writers\n  on n1\nseed 9: lost\n40 seeds, 2 failed; 9 steps\nreads: 1\n";
        let expected = ["seed 3 => two writers\n  on n1", "seed 9 => lost"];
        assert_eq!(parse(Format::Simulation, output), expected);
        let output = "one: NOT FOUND within 9 seeds\ntwo: found by seed 1: lost\n";
        assert_eq!(
            parse(Format::Simulation, output),
            ["one => NOT FOUND within 9 seeds"]
        );
    }

    #[test]
    fn lints_have_their_errors_without_warnings_and_progress() {
        let output = "    Checking core\nerror[E0308]: mismatched types\n --> a.rs:1:1\n\n    Checking api\n\
                      error: b.rs: 601 lines\nwarning: c.rs: 401 lines\nDiff in d.rs:1:\n-a\n+b\n";
        let expected = [
            "error => error[E0308]: mismatched types\n --> a.rs:1:1",
            "error => error: b.rs: 601 lines",
            "formatting => Diff in d.rs:1:\n-a\n+b",
        ];
        assert_eq!(parse(Format::Diagnostics, output), expected);
    }

    #[test]
    fn an_output_without_known_failures_is_reported_by_its_end() {
        let end = "last\n".repeat(LAST_LINES);
        for format in [
            Format::Tests,
            Format::Simulation,
            Format::Diagnostics,
            Format::Other,
        ] {
            let failures = parse(format, &format!("first\n{end}"));
            assert_eq!(failures, [format!("program => {}", end.trim_end())]);
        }
    }
}
