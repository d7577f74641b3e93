//! Runs simulated clusters, one a seed, on all cores, and prints the seeds that failed.
//!
//! `--seeds N --start S` run the product as it is; `--bug NAME` with a planted bug; `--planted` looks for
//! every planted bug within as many seeds; `--placements` prints placements a second, one line a sample;
//! `--sessions` prints the milliseconds that many workers' sessions cost, a word and a sample on each line.
//! Exit code 1 means that something was found that should not be there, or not found that should.

use shoal_core::model::TaskId;
use shoal_machine::Planted;
use shoal_sim::{Counters, Fleet, Options, Outcome, Placements, PlantedBug, run};
use std::{
    io::{self, Write as _},
    num::NonZero,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// From so many seeds on, every fault must have struck and every wait code must have been seen.
const SEEDS_THAT_PROVE: u64 = 100;

/// Placements are measured on so many nodes, with so many tasks a sample.
const NODES: usize = 5_000;
const TASKS: u32 = 20_000;
const SAMPLES: usize = 5;

/// Sessions are measured with so many published endpoints.
const ENDPOINTS: u32 = 10_000;

/// Sessions that are timed together: more than the driver takes between two ticks.
const SESSIONS_TOGETHER: usize = 100;

#[derive(Clone, Copy)]
struct Arguments {
    seeds: u64,
    start: u64,
    bug: Option<PlantedBug>,
    mode: Mode,
}

#[derive(Clone, Copy)]
enum Mode {
    Seeds,
    Planted,
    Placements,
    Sessions,
}

fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(message) => {
            writeln!(io::stderr(), "shoal-sim: {message}").ok();
            return ExitCode::from(2);
        }
    };
    // A panic of a member is a finding with a seed, printed as such.
    std::panic::set_hook(Box::new(|_| {}));
    let result = match arguments.mode {
        Mode::Seeds => run_seeds(&arguments),
        Mode::Planted => find_planted(&arguments),
        Mode::Placements => measure_placements(),
        Mode::Sessions => measure_changes()
            .and_then(|()| measure_reconnects())
            .map(|()| true),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            writeln!(io::stderr(), "shoal-sim: {error}").ok();
            ExitCode::FAILURE
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut parsed = Arguments {
        seeds: 100,
        start: 1,
        bug: None,
        mode: Mode::Seeds,
    };
    while let Some(argument) = arguments.next() {
        let mut number = |name: &str| {
            let text = arguments.next().unwrap_or_default();
            text.parse::<u64>()
                .map_err(|_error| format!("{name} takes a number, found {text:?}"))
        };
        match argument.as_str() {
            "--seeds" => parsed.seeds = number("--seeds")?,
            "--start" => parsed.start = number("--start")?,
            "--planted" => parsed.mode = Mode::Planted,
            "--placements" => parsed.mode = Mode::Placements,
            "--sessions" => parsed.mode = Mode::Sessions,
            "--bug" => {
                let name = arguments.next().unwrap_or_default();
                let names = || {
                    PlantedBug::ALL
                        .iter()
                        .map(|bug| bug.name())
                        .collect::<Vec<_>>()
                        .join(", ")
                };
                let bug = PlantedBug::from_name(&name);
                parsed.bug =
                    Some(bug.ok_or_else(|| format!("no bug is called {name:?}; known are {}", names()))?);
            }
            other => return Err(format!("unknown argument {other:?}")),
        }
    }
    if !Planted::POSSIBLE && (parsed.bug.is_some() || matches!(parsed.mode, Mode::Planted)) {
        return Err("bugs can only be planted in a build with the feature planted-bugs".to_owned());
    }
    Ok(parsed)
}

/// Runs seeds from `start` on all cores until they are done or a visit says that it is enough.
fn each_seed(arguments: &Arguments, visit: impl Fn(Outcome) -> bool + Sync) {
    let (next, enough) = (AtomicU64::new(0), AtomicBool::new(false));
    let work = || {
        while !enough.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= arguments.seeds {
                return;
            }
            let outcome = run(Options {
                bug: arguments.bug,
                ..Options::of_seed(arguments.start + number)
            });
            enough.fetch_or(visit(outcome), Ordering::Relaxed);
        }
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
}

fn run_seeds(arguments: &Arguments) -> io::Result<bool> {
    let begun = Instant::now();
    let total = Mutex::new((0_u64, Vec::new(), Counters::default()));
    each_seed(arguments, |outcome| {
        if let Ok(mut total) = total.lock() {
            total.0 += outcome.steps;
            total.2.add(&outcome.counters);
            total
                .1
                .extend(outcome.failure.map(|failure| (outcome.seed, failure)));
        }
        false
    });
    let (steps, mut failed, counters) = total.into_inner().unwrap_or_default();
    failed.sort();
    let mut out = io::stdout();
    for (seed, failure) in &failed {
        writeln!(out, "seed {seed}: {failure}")?;
    }
    let time = begun.elapsed().as_secs_f64();
    let rate = steps as f64 / time;
    let (seeds, count) = (arguments.seeds, failed.len());
    writeln!(
        out,
        "{seeds} seeds, {count} failed; {steps} steps in {time:.1} s, {rate:.0} steps/s"
    )?;
    print_counters(&mut out, &counters)?;
    let (faults, waits) = (counters.missing_faults(), counters.missing_waits());
    writeln!(out, "never struck: {faults:?}; never waited: {waits:?}")?;
    let proves = seeds < SEEDS_THAT_PROVE || (faults.is_empty() && waits.is_empty());
    Ok(failed.is_empty() && proves)
}

fn print_counters(out: &mut io::Stdout, counters: &Counters) -> io::Result<()> {
    let (acknowledged, refused, unknown) =
        (counters.acknowledged, counters.refused, counters.outcome_unknown);
    writeln!(
        out,
        "writes: {acknowledged} acknowledged, {refused} refused, {unknown} of unknown outcome"
    )?;
    let (reads, refused) = (counters.reads, counters.reads_refused);
    writeln!(out, "reads: {reads} answered, {refused} refused")?;
    writeln!(out, "network tables compared: {}", counters.tables)?;
    for (fault, count) in &counters.faults {
        writeln!(out, "fault {fault:?}: {count}")?;
    }
    for (code, count) in &counters.waits {
        writeln!(out, "wait {}: {count}", code.name())?;
    }
    Ok(())
}

fn find_planted(arguments: &Arguments) -> io::Result<bool> {
    let mut out = io::stdout();
    let mut all = true;
    for bug in PlantedBug::ALL {
        let found: Mutex<Option<(u64, String)>> = Mutex::new(None);
        let arguments = Arguments {
            bug: Some(*bug),
            ..*arguments
        };
        each_seed(&arguments, |outcome| {
            let Some(failure) = outcome.failure else {
                return false;
            };
            if let Ok(mut found) = found.lock() {
                let earlier = found.take().filter(|(seed, _)| *seed < outcome.seed);
                *found = Some(earlier.unwrap_or((outcome.seed, failure)));
            }
            true
        });
        match found.into_inner().unwrap_or_default() {
            Some((seed, failure)) => {
                let short: String = failure.chars().take(150).collect();
                writeln!(out, "{}: found by seed {seed}: {short}", bug.name())?;
            }
            None => {
                all = false;
                writeln!(out, "{}: NOT FOUND within {} seeds", bug.name(), arguments.seeds)?;
            }
        }
    }
    Ok(all)
}

fn measure_placements() -> io::Result<bool> {
    let mut cluster = Placements::prepare(NODES).map_err(io::Error::other)?;
    let mut out = io::stdout();
    for sample in 0..SAMPLES {
        let begun = Instant::now();
        let placed = cluster.place(&format!("sample-{sample}"), TASKS);
        let time = begun.elapsed().as_secs_f64();
        if placed != usize::try_from(TASKS).unwrap_or(0) {
            let why = &cluster.refused;
            return Err(io::Error::other(format!(
                "{placed} of {TASKS} tasks were placed; refused: {why:?}"
            )));
        }
        writeln!(out, "{:.0}", placed as f64 / time)?;
    }
    Ok(true)
}

/// From a worker's report until each of 100 nodes has the diff.
fn measure_changes() -> io::Result<()> {
    let nodes = 100;
    let mut fleet = Fleet::prepare(nodes, ENDPOINTS).map_err(io::Error::other)?;
    fleet.connect(0..nodes);
    // The sessions' first messages are no part of a change.
    let begun = Instant::now();
    fleet.catch_up().map_err(io::Error::other)?;
    print_time("open", begun.elapsed())?;
    for node in 0..20 {
        let begun = Instant::now();
        let ended = fleet.fail_task(node).map_err(io::Error::other)?;
        deliver_to_all(&mut fleet, &ended, nodes)?;
        print_time("change", begun.elapsed())?;
    }
    Ok(())
}

/// 1,000 nodes come back, and have missed a change.
fn measure_reconnects() -> io::Result<()> {
    let nodes = 1_000;
    let mut fleet = Fleet::prepare(nodes, ENDPOINTS).map_err(io::Error::other)?;
    for node in 0..SAMPLES {
        fleet.connect(node..node + 1);
        let ended = fleet.fail_task(node).map_err(io::Error::other)?;
        let (begun, mut longest) = (Instant::now(), Duration::ZERO);
        for first in (0..nodes).step_by(SESSIONS_TOGETHER) {
            let step = Instant::now();
            fleet.connect(first..first + SESSIONS_TOGETHER);
            longest = longest.max(step.elapsed());
        }
        deliver_to_all(&mut fleet, &ended, nodes)?;
        print_time("reconnect", begun.elapsed())?;
        print_time("step", longest)?;
        fleet.disconnect(0..nodes);
    }
    Ok(())
}

fn deliver_to_all(fleet: &mut Fleet, ended: &TaskId, nodes: usize) -> io::Result<()> {
    match fleet.deliver(ended).map_err(io::Error::other)? {
        informed if informed == nodes => Ok(()),
        informed => Err(io::Error::other(format!(
            "only {informed} of {nodes} nodes got the change"
        ))),
    }
}

fn print_time(word: &str, time: Duration) -> io::Result<()> {
    writeln!(io::stdout(), "{word} {:.3}", time.as_secs_f64() * 1000.0)
}
