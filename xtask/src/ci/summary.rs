//! The end of a run: the table of times and results, and the error of each failed test.

use super::records::Pass;
use crate::failures;
use anyhow::{Result, ensure};
use std::{fmt, time::Duration};

pub(super) struct Summary {
    /// The time for building programs and fetching tools.
    pub(super) preparation: Duration,
    pub(super) outcomes: Vec<Outcome>,
    /// The elapsed time. Parts that ran side by side count once.
    pub(super) total: Duration,
}

pub(super) struct Outcome {
    pub(super) part: &'static str,
    /// The assignment of the variable with the part's first seed.
    pub(super) seed: Option<String>,
    pub(super) time: Duration,
    pub(super) result: Result<Pass>,
}

impl Summary {
    /// Fails if any part has failed.
    pub(super) fn result(&self) -> Result<()> {
        let failed = self.outcomes.iter().filter(|outcome| outcome.result.is_err());
        let names = Vec::from_iter(failed.map(|outcome| outcome.part)).join(" ");
        ensure!(
            names.is_empty(),
            "some parts failed; repeat them with `cargo xtask ci {names}`"
        );
        Ok(())
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}  building and fetching", minutes(self.preparation))?;
        self.outcomes.iter().try_for_each(|outcome| outcome.fmt(out))?;
        writeln!(out, "{}  total", minutes(self.total))?;
        let errors = self
            .outcomes
            .iter()
            .filter_map(|outcome| Some((outcome.part, outcome.result.as_ref().err()?)));
        out.write_str(&failures::report(errors))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}  {}", minutes(self.time), self.part)?;
        if let Some(seed) = &self.seed {
            write!(out, " with {seed}")?;
        }
        out.write_str(": ")?;
        match &self.result {
            Ok(pass) => {
                writeln!(
                    out,
                    "{}",
                    if pass.is_earlier {
                        "unchanged since it passed"
                    } else {
                        "passed"
                    }
                )?;
                pass.skipped
                    .lines()
                    .try_for_each(|line| writeln!(out, "        SKIPPED: {line}"))
            }
            Err(error) => writeln!(out, "FAILED: {error:#}"),
        }
    }
}

fn minutes(time: Duration) -> String {
    format!("{:3}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_step_and_the_total_and_the_errors_follow_it() {
        let outcome = |part, seconds, result| Outcome {
            part,
            seed: None,
            time: Duration::from_secs(seconds),
            result,
        };
        let pass = Pass {
            is_earlier: true,
            skipped: "s3\n".to_owned(),
        };
        let mut summary = Summary {
            preparation: Duration::from_secs(605),
            outcomes: vec![outcome("one", 0, Ok(pass))],
            total: Duration::from_secs(664),
        };
        summary.result().unwrap();
        summary
            .outcomes
            .push(outcome("two", 59, Err(anyhow::anyhow!("a leak"))));
        summary.outcomes[1].seed = Some("SEED=7".to_owned());
        assert!(summary.result().unwrap_err().to_string().ends_with("ci two`"));
        let expected = [
            " 10:05  building and fetching",
            "  0:00  one: unchanged since it passed",
            "        SKIPPED: s3",
            "  0:59  two with SEED=7: FAILED: a leak",
            " 11:04  total",
            "",
            "FAILED two: the part",
            "a leak",
        ];
        assert_eq!(Vec::from_iter(summary.to_string().lines()), expected);
    }
}
