//! `cargo xtask ci`: runs named parts of the tests, and skips those that are unchanged since they passed.
//!
//! A failed part does not stop the others. The run ends with each part's time and result, and then with the error
//! of each failed test.

mod assignment;
mod executables;
mod inputs;
mod jobs;
mod leaks;
mod parts;
mod records;
mod summary;

use crate::{
    clients,
    command::{root, run as run_command},
    failures::{self, Format},
};
use anyhow::{Context, Result};
use clap::Args;
use jobs::{Builds, Job};
use parts::{Pace, Part, Seeds, Work};
use std::{
    collections::BTreeSet,
    fs::File,
    process::Command,
    thread,
    time::{Duration, Instant},
};
use summary::{Outcome, Summary};

/// A test program that runs longer hangs. A part takes at most 30 minutes on two cores, and this allows for slower ones.
const TEST_TIMEOUT: Duration = Duration::from_secs(45 * 60);

#[derive(Args)]
#[command(arg_required_else_help = true, after_help = format!("Targets and their parts. A host test belongs to the longest prefix that it has.\n\n{}", parts::listing()))]
pub(crate) struct CiArgs {
    /// The parts or targets to run.
    #[arg(value_name = "PART", required = true)]
    names: Vec<String>,
    /// Also run the parts that are unchanged since they passed.
    #[arg(long)]
    force: bool,
}

pub(crate) fn run(args: &CiArgs) -> Result<()> {
    let started = Instant::now();
    let selected = parts::select(&args.names)?;
    let _lock = lock()?;
    let packages = selected.iter().flat_map(|(target, _)| target.packages);
    let mut setup = Command::new(root().join("xtask/scripts/setup"));
    setup.args(BTreeSet::from_iter(packages));
    run_command(setup)?;
    let jobs = prepare(selected.iter().map(|(_, part)| *part))?;
    let preparation = started.elapsed();
    let outcomes = run_jobs(jobs, args.force)?;
    let summary = Summary {
        preparation,
        outcomes,
        total: started.elapsed(),
    };
    print!("\n{summary}");
    summary.result()
}

/// Excludes other runs in this tree until the file is closed. They would replace the programs and images under the tests.
fn lock() -> Result<File> {
    let file = File::create(root().join("target/ci.lock")).context("cannot create target/ci.lock")?;
    file.try_lock()
        .context("another run of the tests uses this tree: wait until it has ended")?;
    Ok(file)
}

/// Builds and fetches what the parts need. An error ends the run, so that the compiler's messages end the output.
fn prepare(parts: impl Iterator<Item = &'static Part>) -> Result<Vec<Job>> {
    let mut builds = Builds::default();
    let mut jobs = Vec::new();
    for part in parts {
        let job = builds.prepare(part);
        jobs.push(job.with_context(|| format!("cannot prepare the part {}", part.name))?);
    }
    Ok(jobs)
}

/// Runs the jobs in turn, except that Clippy and the short simulation use the CPU while crowded host tests wait.
fn run_jobs(mut jobs: Vec<Job>, force: bool) -> Result<Vec<Outcome>> {
    let mut take =
        |is_wanted: fn(Work) -> bool| Vec::from_iter(jobs.extract_if(.., |job| is_wanted(job.part.work)));
    let quick = take(|work| matches!(work, Work::Tidy | Work::Unit(_)));
    let computing = take(|work| matches!(work, Work::Clippy | Work::Simulation(Seeds::Fixed)));
    let waiting = take(|work| matches!(work, Work::Hosts(_, Pace::Crowded, _)));
    let run_all = |jobs: Vec<Job>| Vec::from_iter(jobs.into_iter().map(|job| run_job(job, force)));
    let mut outcomes = run_all(quick);
    let must_yield = !waiting.is_empty();
    let computed = thread::scope(|scope| {
        let background = scope.spawn(|| {
            if must_yield {
                // On Linux this affects the calling thread and the programs that it starts.
                rustix::process::setpriority_process(None, 19)?;
            }
            anyhow::Ok(run_all(computing))
        });
        outcomes.extend(run_all(waiting));
        background.join().ok().context("a part has panicked")?
    })?;
    outcomes.extend(computed);
    outcomes.extend(run_all(jobs));
    Ok(outcomes)
}

fn run_job(job: Job, force: bool) -> Outcome {
    let part = job.part.name;
    let started = Instant::now();
    let result = records::run_unless_passed(&root(), part, &job.inputs, !force, || {
        match &job.seed {
            Some(seed) => eprintln!("xtask: starting {part} with {seed}"),
            None => eprintln!("xtask: starting {part}"),
        }
        execute(job.part.work, job.commands)
    });
    let outcome = Outcome {
        part,
        seed: job.seed,
        time: started.elapsed(),
        result,
    };
    eprint!("xtask: {outcome}");
    outcome
}

/// Runs a part's commands and the checks that belong to its kind. Returns the tests that were skipped.
fn execute(work: Work, commands: Vec<Command>) -> Result<String> {
    let run = |command| match work {
        Work::Unit(_) | Work::Hosts(..) => failures::run_within(command, Format::Tests, TEST_TIMEOUT),
        Work::Simulation(_) => failures::run_within(command, Format::Simulation, TEST_TIMEOUT),
        // These may have to compile first.
        Work::Tidy | Work::Clippy => failures::run(command, Format::Diagnostics),
        Work::Make(_) => failures::run(command, Format::Other),
    };
    // A failed command does not stop the others, so that one run reports all failures.
    let run_commands = || failures::combine(commands.into_iter().map(run));
    match work {
        Work::Unit(_) => return skipped_during(run_commands),
        Work::Hosts(..) => return skipped_during(|| leaks::check(run_commands)),
        Work::Tidy => failures::combine([
            run_commands(),
            clients::scenarios::lint(),
            clients::dashboard::lint(),
        ])?,
        Work::Clippy | Work::Simulation(_) | Work::Make(_) => run_commands()?,
    }
    Ok(String::new())
}

fn skipped_during(tests: impl FnOnce() -> Result<()>) -> Result<String> {
    shoal_tests::take_skipped()?;
    tests()?;
    shoal_tests::take_skipped()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_is_killed_and_fails() {
        let mut command = Command::new("sleep");
        command.arg("infinity");
        let error = failures::run_within(command, Format::Other, Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("SIGKILL"), "{error}");
    }

    #[test]
    fn the_error_of_a_real_test_program_reaches_the_report() {
        // Without `sleep` on its path, the test above fails.
        let name = "ci::tests::a_program_that_hangs_is_killed_and_fails";
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", name]);
        command
            .env("PATH", "/nonexistent")
            .env_remove("RUST_TEST_NOCAPTURE");
        let error = failures::run(command, Format::Tests).unwrap_err();
        let report = failures::report([("unit", &error)].into_iter());
        assert!(
            report.starts_with(&format!("\nFAILED unit: {name}\nthread '")),
            "{report}"
        );
        assert!(report.contains("cannot start sleep"), "{report}");
    }

    #[test]
    fn a_failure_of_either_side_fails_the_run() {
        let run = |programs: [&str; 2]| execute(Work::Clippy, programs.map(Command::new).into());
        assert!(run(["true", "true"]).is_ok());
        assert!(run(["false", "true"]).is_err());
        assert!(run(["true", "false"]).is_err());
    }
}
