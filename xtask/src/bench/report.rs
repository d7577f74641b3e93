//! Formats the figures of a benchmark run as sections of docs/benchmarks.md, each with its machine.

use anyhow::{Context, Result};
use std::{env, fmt::Write as _, fs, path::Path, process::Command};

const TABLE_HEAD: &str = "| Figure | Median | Worst | Runs | Notes |\n|---|--:|--:|--:|---|";

/// Whether lower or higher values of a figure are better.
#[derive(Clone, Copy)]
pub(crate) enum Better {
    Less,
    More,
}

pub(crate) struct Report {
    machine: String,
    section: &'static str,
    tables: String,
}

/// One measured figure with its samples.
pub(crate) struct Figure<'a> {
    pub(crate) name: &'a str,
    /// `×` for a ratio, and empty for a count.
    pub(crate) unit: &'a str,
    pub(crate) better: Better,
    pub(crate) samples: Vec<f64>,
    pub(crate) remark: String,
}

impl Report {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            machine: machine()?,
            section: "",
            tables: String::new(),
        })
    }

    /// Starts a new table, unless the current one has this title.
    pub(crate) fn start_section(&mut self, title: &'static str) {
        if std::mem::replace(&mut self.section, title) != title {
            self.tables += &format!("\n## {title}\n\n{}\n\n{TABLE_HEAD}\n", self.machine);
        }
    }

    pub(crate) fn add(&mut self, mut figure: Figure<'_>) -> Result<()> {
        figure.samples.sort_by(f64::total_cmp);
        let samples = &figure.samples;
        let median = samples.get(samples.len() / 2);
        let worst = match figure.better {
            Better::Less => samples.last(),
            Better::More => samples.first(),
        };
        let (median, worst) = median.zip(worst).context("a figure without samples")?;
        let row = format!(
            "| {} | {} | {} | {} | {} |",
            figure.name,
            quantity(*median, figure.unit),
            quantity(*worst, figure.unit),
            samples.len(),
            figure.remark
        );
        // Print the row now, because a later benchmark may fail.
        eprintln!("xtask: {row}");
        Ok(writeln!(self.tables, "{row}")?)
    }

    /// Records a figure that cannot be measured because the product to compare with is not set up.
    pub(crate) fn add_unmeasured(&mut self, name: &str) -> Result<()> {
        Ok(writeln!(
            self.tables,
            "| {name} | | | 0 | not measured: the peer is not set up |"
        )?)
    }

    /// Returns the measured sections.
    pub(crate) fn text(&self) -> &str {
        &self.tables
    }

    /// Returns the whole page. The method, and sections that this run did not measure, are taken from the `old` page.
    pub(crate) fn document<'a>(&self, old: &str, titles: impl Iterator<Item = &'a str>) -> String {
        let mut titles: Vec<&str> = titles.collect();
        titles.dedup();
        let mut page = "# Benchmarks\n\nEach section is one run on one machine.\n".to_owned();
        for title in titles {
            if let Some(section) = section(&self.tables, title).or_else(|| section(old, title)) {
                page += &format!("\n## {section}");
            }
        }
        page + old.find("\n## Method\n").map_or("", |start| &old[start..])
    }
}

/// Returns a section of a page, from its title to its last row.
fn section<'a>(page: &'a str, title: &str) -> Option<&'a str> {
    page.split("\n## ")
        .find(|section| section.lines().next() == Some(title))
}

/// Formats a number with a noun in the singular or plural.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn quantity(value: f64, unit: &str) -> String {
    match unit {
        "" => format!("{value:.0}"),
        _ => format!("{} {unit}", short(value)),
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
    let has_cgroup_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    Ok(format!(
        "Shoal {} on {cores} cores ({model}), {} GiB, {}, cgroup v{}.",
        env!("CARGO_PKG_VERSION"),
        total_kb / 1024 / 1024,
        String::from_utf8_lossy(&kernel.stdout).trim(),
        if has_cgroup_v2 { 2 } else { 1 },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figure(unit: &'static str, better: Better, samples: &[f64]) -> Figure<'static> {
        Figure {
            name: "name",
            unit,
            better,
            samples: samples.to_vec(),
            remark: String::new(),
        }
    }

    #[test]
    fn one_loss_shows_as_the_worst_run() {
        let mut report = Report::new().unwrap();
        report.add(figure("", Better::Less, &[0.0, 1.0, 0.0])).unwrap();
        assert!(report.text().contains("| name | 0 | 1 | 3 |"));
    }

    #[test]
    fn rows_have_units_and_share_their_section() {
        let mut report = Report::new().unwrap();
        report.start_section("Rates");
        report
            .add(figure("/s", Better::More, &[300.0, 2.0, 20.0]))
            .unwrap();
        report.start_section("Rates");
        report.add_unmeasured("ratio").unwrap();
        let text = report.text();
        assert_eq!(text.matches("## Rates").count(), 1);
        let rows = "| name | 20.0 /s | 2.00 /s | 3 |  |\n| ratio | | | 0 | not measured";
        assert!(text.contains(rows), "{text}");
    }

    #[test]
    fn saving_replaces_only_the_measured_sections() {
        let mut report = Report::new().unwrap();
        report.start_section("B");
        report.add_unmeasured("new").unwrap();
        let old = "# Benchmarks\n\n## A\n\nkept\n\n## B\n\nreplaced\n\n## Gone\n\n## Method\n\nkept too\n";
        let page = report.document(old, ["A", "A", "B", "C"].into_iter());
        let expected = format!("\n## A\n\nkept\n{}\n## Method\n\nkept too\n", report.text());
        assert_eq!(page.split_once("machine.\n").unwrap().1, expected);
    }
}
