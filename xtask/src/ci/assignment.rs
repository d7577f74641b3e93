//! Assigns every host test to exactly one part, so that no test is left out or runs twice.

use super::parts::{self, Needs, PROMISES, Pace, SLOW_PROMISES, Work};
use anyhow::{Context, Result, ensure};

/// Returns the part of a host test. A test that the page of promises names runs in `make test`, unless it needs the
/// package.
pub(super) fn part_of(test: &str, promises: &str) -> Result<&'static str> {
    let matching = rules().filter(|rule| test.starts_with(rule.prefix));
    let rule = matching.max_by_key(|rule| rule.prefix.len());
    let rule =
        rule.with_context(|| format!("no part has the test {test}: add it to xtask/src/ci/parts.rs"))?;
    let is_promise = promised_tests(promises).any(|name| has_name(test, name));
    Ok(match rule.pace {
        _ if !is_promise || rule.needs == Needs::Package => rule.part,
        Pace::Crowded => PROMISES,
        Pace::PerCore | Pace::Alone => SLOW_PROMISES,
    })
}

/// Fails if the table or the page of promises names a test that does not exist, as after a rename.
pub(super) fn check(tests: &[String], promises: &str) -> Result<()> {
    for Rule { part, prefix, .. } in rules() {
        ensure!(
            tests.iter().any(|test| test.starts_with(prefix)),
            "no host test starts with {prefix}: correct the part {part} in xtask/src/ci/parts.rs"
        );
    }
    for name in promised_tests(promises) {
        ensure!(
            tests.iter().any(|test| has_name(test, name)),
            "there is no host test {name}: correct docs/promises.md"
        );
    }
    Ok(())
}

/// One prefix in the table of parts.
struct Rule {
    prefix: &'static str,
    part: &'static str,
    needs: Needs,
    pace: Pace,
}

fn rules() -> impl Iterator<Item = Rule> {
    let host_parts = parts::all().filter_map(|(_, part)| match part.work {
        Work::Hosts(needs, pace, prefixes) => Some((part.name, needs, pace, prefixes)),
        _ => None,
    });
    host_parts.flat_map(|(part, needs, pace, prefixes)| {
        prefixes.iter().map(move |prefix| Rule {
            prefix,
            part,
            needs,
            pace,
        })
    })
}

/// Returns the names in the last column of the page's tables, except for commands.
fn promised_tests(page: &str) -> impl Iterator<Item = &str> {
    let cells = page
        .lines()
        .filter_map(|row| row.trim_end().strip_suffix("` |")?.rsplit('`').next());
    cells.filter(|cell| !cell.contains(' '))
}

fn has_name(test: &str, name: &str) -> bool {
    test.rsplit("::").next() == Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "| A `flag` | None | `kept` |\r\n| B | None | `make test-upgrade` |\n";

    #[test]
    fn a_promise_or_else_the_longest_prefix_decides() {
        for (test, part) in [
            ("regular::new_module::works", "hosts-other"),
            ("regular::network::ports::not_kept", "hosts-network"),
            ("regular::network::heal::works", "hosts-timed"),
            ("regular::network::ports::kept", PROMISES),
            ("regular::network::heal::kept", SLOW_PROMISES),
            ("slow::soak::explore::random::works", "slow-explore"),
            ("slow::crash::kept", SLOW_PROMISES),
            ("slow::release::mirrors::kept", "mirror-failovers"),
        ] {
            assert_eq!(part_of(test, PAGE).unwrap(), part, "{test}");
        }
        assert!(part_of("third::works", PAGE).is_err());
    }

    #[test]
    fn a_name_without_a_test_is_an_error() {
        let mut tests = Vec::from_iter(rules().map(|rule| format!("{}works", rule.prefix)));
        assert!(check(&tests, PAGE).unwrap_err().to_string().contains("kept"));
        tests.push("slow::kept".to_owned());
        check(&tests, PAGE).unwrap();
        tests.retain(|test| !test.contains("tutorial"));
        assert!(check(&tests, PAGE).unwrap_err().to_string().contains("tutorial"));
    }
}
