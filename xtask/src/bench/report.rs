//! The results table of a benchmark run: figure, goal, median, worst and verdict.
//!
//! It is written to docs/benchmarks.md, together with a description of the machine.

use anyhow::{Context, Result};
use std::{fmt::Write as _, fs, process::Command};

/// How a figure is compared with its goal.
#[derive(Clone, Copy)]
pub(crate) enum Better {
    Less,
    More,
}

pub(crate) struct Report {
    machine: String,
    rows: String,
    missed: Vec<String>,
    unmeasured: Vec<String>,
}

/// One measured figure with its goal and samples.
pub(crate) struct Figure<'a> {
    pub(crate) name: &'a str,
    pub(crate) unit: &'a str,
    pub(crate) goal: f64,
    pub(crate) better: Better,
    pub(crate) samples: Vec<f64>,
    pub(crate) remark: String,
}

impl Report {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            machine: machine()?,
            rows: String::new(),
            missed: Vec::new(),
            unmeasured: Vec::new(),
        })
    }

    pub(crate) fn add(&mut self, mut figure: Figure<'_>) -> Result<()> {
        figure.samples.sort_by(f64::total_cmp);
        let median = *figure
            .samples
            .get(figure.samples.len() / 2)
            .context("a figure without samples")?;
        let worst = match figure.better {
            Better::Less => figure.samples.last(),
            Better::More => figure.samples.first(),
        };
        let worst = *worst.context("a figure without samples")?;
        let met = match figure.better {
            // A goal of zero losses is missed by a single loss in any run.
            Better::Less if figure.goal <= 0.0 => worst <= 0.0,
            Better::Less => median <= figure.goal,
            Better::More => median >= figure.goal,
        };
        let verdict = if met { "reached" } else { "**not reached**" };
        if !met {
            self.missed.push(format!(
                "{}: median {} {}, goal {} {}",
                figure.name,
                short(median),
                figure.unit,
                short(figure.goal),
                figure.unit
            ));
        }
        let row = format!(
            "| {} | {} {} | {} | {} | {} | {verdict} | {} |",
            figure.name,
            short(figure.goal),
            figure.unit,
            short(median),
            short(worst),
            figure.samples.len(),
            figure.remark
        );
        // Print the row now, because a later benchmark may fail.
        eprintln!("xtask: {row}");
        writeln!(self.rows, "{row}")?;
        Ok(())
    }

    /// Records a figure that cannot be measured because its peer is unavailable.
    pub(crate) fn add_unmeasured(&mut self, name: &str) -> Result<()> {
        writeln!(
            self.rows,
            "| {name} | | | | | **not measured** | the peer was not there |"
        )?;
        self.unmeasured.push(name.to_owned());
        Ok(())
    }

    pub(crate) fn text(&self) -> String {
        let summary = self.summary();
        format!(
            "# Benchmarks\n\nThe last run of `cargo xtask bench`, with optimised programs. Medians of the runs \
             counted in each row; the worst beside them. Absolute times differ from machine to machine and from \
             hour to hour: where a peer is named it ran in the same minutes, interleaved.\n\n{}\n\n\
             | figure | goal | median | worst | runs | | remark |\n|---|---|---|---|---|---|---|\n{}\n{summary}\n",
            self.machine, self.rows
        )
    }

    /// Returns the summary. An unmeasured figure does not count as reached.
    fn summary(&self) -> String {
        let lists = [("Not reached", &self.missed), ("Not measured", &self.unmeasured)];
        let lists: Vec<String> = lists
            .into_iter()
            .filter(|(_, lines)| !lines.is_empty())
            .map(|(title, lines)| {
                let lines: String = lines.iter().map(|line| format!("- {line}\n")).collect();
                format!("{title}:\n\n{lines}")
            })
            .collect();
        if lists.is_empty() {
            "Every goal was reached.".to_owned()
        } else {
            lists.join("\n")
        }
    }
}

fn short(value: f64) -> String {
    if value >= 100.0 {
        format!("{value:.0}")
    } else if value >= 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.2}")
    }
}

fn machine() -> Result<String> {
    let kernel = Command::new("uname").arg("-sr").output().context("uname")?;
    let cpu = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name\t: "))
        .unwrap_or("unknown processor");
    let cores = std::thread::available_parallelism()?;
    let memory = fs::read_to_string("/proc/meminfo")?;
    let total_kb: u64 = memory
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.trim().trim_end_matches(" kB").parse().ok())
        .context("MemTotal")?;
    Ok(format!(
        "Machine: a virtual machine with {cores} cores ({model}), {} GiB, {}, cgroup v1 beside an empty v2.",
        total_kb / 1024 / 1024,
        String::from_utf8_lossy(&kernel.stdout).trim()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figure(name: &str, sample: f64) -> Figure<'_> {
        Figure {
            name,
            unit: "ms",
            goal: 2.0,
            better: Better::Less,
            samples: vec![sample],
            remark: String::new(),
        }
    }

    #[test]
    fn one_loss_misses_a_goal_of_none() {
        let mut report = Report::new().unwrap();
        let losses = Figure {
            goal: 0.0,
            samples: vec![0.0, 1.0, 0.0],
            ..figure("lost", 0.0)
        };
        report.add(losses).unwrap();
        assert!(report.text().contains("**not reached**"));
    }

    #[test]
    fn every_goal_was_reached_only_if_all_were_measured_and_met() {
        let all = "Every goal was reached.";
        let mut report = Report::new().unwrap();
        report.add(figure("quick", 1.0)).unwrap();
        assert!(report.text().ends_with(&format!("{all}\n")));
        report.add_unmeasured("beside the peer").unwrap();
        let text = report.text();
        assert!(!text.contains(all), "{text}");
        assert!(text.ends_with("Not measured:\n\n- beside the peer\n\n"), "{text}");
        report.add(figure("slow", 3.0)).unwrap();
        let text = report.text();
        assert!(
            text.contains("Not reached:\n\n- slow: median 3.00 ms, goal 2.00 ms\n\nNot measured:"),
            "{text}"
        );
    }
}
