//! `cargo xtask ci`: runs named parts of the tests, and skips those that are unchanged since they passed.
//!
//! A failed part does not stop the others. The run ends with each part's time and result.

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
    command::{root, run as run_command, run_within},
    tidy,
};
use anyhow::{Context, Result, anyhow};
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
    let (jobs, unprepared) = prepare(selected.iter().map(|(_, part)| *part));
    let preparation = started.elapsed();
    let mut outcomes = run_jobs(jobs, args.force)?;
    outcomes.extend(unprepared);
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

/// Prepares the parts up to the first error, which later parts would mostly repeat. Returns the others as failures.
fn prepare(parts: impl Iterator<Item = &'static Part>) -> (Vec<Job>, Vec<Outcome>) {
    let (mut builds, mut jobs, mut failures) = (Builds::default(), Vec::new(), Vec::new());
    for part in parts {
        let job = if failures.is_empty() {
            builds.prepare(part).context("cannot prepare it")
        } else {
            Err(anyhow!("not run"))
        };
        match job {
            Ok(job) => jobs.push(job),
            Err(error) => failures.push(Outcome {
                part: part.name,
                time: Duration::ZERO,
                result: Err(error),
            }),
        }
    }
    (jobs, failures)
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
    let (part, started) = (job.part.name, Instant::now());
    let result = records::run_unless_passed(&root(), part, &job.inputs, !force, || {
        eprintln!("xtask: starting {part}");
        execute(job.part.work, job.commands)
    });
    let outcome = Outcome {
        part,
        time: started.elapsed(),
        result,
    };
    eprint!("xtask: {outcome}");
    outcome
}

/// Runs a part's commands and the checks that belong to its kind. Returns the tests that were skipped.
fn execute(work: Work, commands: Vec<Command>) -> Result<String> {
    let run = |command| match work {
        Work::Unit(_) | Work::Hosts(..) | Work::Simulation(_) => run_within(command, TEST_TIMEOUT),
        // These may have to compile first.
        Work::Tidy | Work::Clippy | Work::Make(_) => run_command(command),
    };
    // A failed command does not stop the others, so that one run reports all failures.
    let run_commands = || {
        Vec::from_iter(commands.into_iter().map(run))
            .into_iter()
            .collect::<Result<()>>()
    };
    match work {
        Work::Unit(_) => return skipped_during(run_commands),
        Work::Hosts(..) => return skipped_during(|| leaks::check(run_commands)),
        Work::Tidy => {
            tidy::run()?;
            run_commands()?;
            clients::scenarios::lint()?;
            clients::dashboard::lint()?;
        }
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
        let error = run_within(command, Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("SIGKILL"), "{error}");
    }

    #[test]
    fn a_failure_of_either_side_fails_the_run() {
        let run = |programs: [&str; 2]| execute(Work::Clippy, programs.map(Command::new).into());
        assert!(run(["true", "true"]).is_ok());
        assert!(run(["false", "true"]).is_err());
        assert!(run(["true", "false"]).is_err());
    }
}
