//! Runs one simulated cluster per seed on all cores and prints the seeds that failed.
//!
//! - `--seeds N --start S` tests the unmodified product; `--bug NAME` adds a planted bug.
//! - `--planted` checks that every planted bug is detected within that many seeds.
//! - `--placements` prints placements per second, one sample per line.
//! - `--sessions` prints the cost of many worker sessions in milliseconds, one label and sample per line.
//!
//! Exit code 1 means that a check failed or a planted bug went undetected.

use shoal_core::model::TaskId;
use shoal_machine::BugSelection;
use shoal_sim::{Counters, Fleet, Options, Outcome, PlacementBench, PlantedBug, run};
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

/// A run of at least this many seeds fails unless every fault and every `WaitCode` occurred.
const MIN_SEEDS_FOR_COVERAGE: u64 = 100;

/// The number of nodes, and of tasks per sample, in the placement benchmark.
const NODES: usize = 5_000;
const TASKS: u32 = 20_000;
const SAMPLES: usize = 5;

/// The number of published endpoints in the session benchmark.
const ENDPOINTS: u32 = 10_000;

/// The number of sessions timed as one batch. More than the driver handles between two ticks.
const SESSION_BATCH: usize = 100;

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
    // Silence panic messages. A member's panic is caught and reported as a failure with its seed.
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
                    Some(bug.ok_or_else(|| format!("unknown bug {name:?}; expected one of {}", names()))?);
            }
            other => return Err(format!("unknown argument {other:?}")),
        }
    }
    if !BugSelection::POSSIBLE && (parsed.bug.is_some() || matches!(parsed.mode, Mode::Planted)) {
        return Err("bugs can only be planted in a build with the feature planted-bugs".to_owned());
    }
    Ok(parsed)
}

/// Runs seeds from `start` on all cores until all are done or `visit` returns true.
fn for_each_seed(arguments: &Arguments, visit: impl Fn(Outcome) -> bool + Sync) {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= arguments.seeds {
                return;
            }
            let outcome = run(Options {
                bug: arguments.bug,
                ..Options::from_seed(arguments.start + number)
            });
            stop.fetch_or(visit(outcome), Ordering::Relaxed);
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
    let started = Instant::now();
    let total = Mutex::new((0_u64, Vec::new(), Counters::default()));
    for_each_seed(arguments, |outcome| {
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
    let time = started.elapsed().as_secs_f64();
    let rate = steps as f64 / time;
    let seeds = arguments.seeds;
    let count = failed.len();
    writeln!(
        out,
        "{seeds} seeds, {count} failed; {steps} steps in {time:.1} s, {rate:.0} steps/s"
    )?;
    print_counters(&mut out, &counters)?;
    let faults = counters.missing_faults();
    let waits = counters.missing_waits();
    let requests = counters.missing_requests();
    writeln!(
        out,
        "never struck: {faults:?}; never waited: {waits:?}; never accepted: {requests:?}"
    )?;
    let covered =
        seeds < MIN_SEEDS_FOR_COVERAGE || (faults.is_empty() && waits.is_empty() && requests.is_empty());
    Ok(failed.is_empty() && covered)
}

fn print_counters(out: &mut io::Stdout, counters: &Counters) -> io::Result<()> {
    let acknowledged = counters.acknowledged;
    let refused = counters.refused;
    let unknown = counters.outcome_unknown;
    writeln!(
        out,
        "writes: {acknowledged} acknowledged, {refused} refused, {unknown} of unknown outcome"
    )?;
    let reads = counters.reads;
    let refused = counters.reads_refused;
    writeln!(out, "reads: {reads} answered, {refused} refused")?;
    writeln!(out, "network tables compared: {}", counters.tables)?;
    for (fault, count) in &counters.faults {
        writeln!(out, "fault {fault:?}: {count}")?;
    }
    for (kind, count) in &counters.requests {
        writeln!(out, "request {kind:?}: {count}")?;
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
        for_each_seed(&arguments, |outcome| {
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
    let mut cluster = PlacementBench::prepare(NODES).map_err(io::Error::other)?;
    let mut out = io::stdout();
    for sample in 0..SAMPLES {
        let started = Instant::now();
        let placed = cluster.place(&format!("sample-{sample}"), TASKS);
        let time = started.elapsed().as_secs_f64();
        if placed != usize::try_from(TASKS).unwrap_or(0) {
            let error = &cluster.last_error;
            return Err(io::Error::other(format!(
                "{placed} of {TASKS} tasks were placed; refused: {error:?}"
            )));
        }
        writeln!(out, "{:.0}", placed as f64 / time)?;
    }
    Ok(true)
}

/// Measures the time from a worker's report of a failed task until each of 100 nodes has received the change.
fn measure_changes() -> io::Result<()> {
    let nodes = 100;
    let mut fleet = Fleet::prepare(nodes, ENDPOINTS).map_err(io::Error::other)?;
    fleet.connect(0..nodes);
    // The sessions' initial messages are timed separately.
    let started = Instant::now();
    fleet.catch_up().map_err(io::Error::other)?;
    print_time("open", started.elapsed())?;
    for node in 0..20 {
        let started = Instant::now();
        let ended = fleet.fail_task(node).map_err(io::Error::other)?;
        deliver_to_all(&mut fleet, &ended, nodes)?;
        print_time("change", started.elapsed())?;
    }
    Ok(())
}

/// Measures the reconnection of 1,000 nodes that have missed a change.
fn measure_reconnects() -> io::Result<()> {
    let nodes = 1_000;
    let mut fleet = Fleet::prepare(nodes, ENDPOINTS).map_err(io::Error::other)?;
    for node in 0..SAMPLES {
        fleet.connect(node..node + 1);
        let ended = fleet.fail_task(node).map_err(io::Error::other)?;
        let started = Instant::now();
        let mut longest = Duration::ZERO;
        for first in (0..nodes).step_by(SESSION_BATCH) {
            let step = Instant::now();
            fleet.connect(first..first + SESSION_BATCH);
            longest = longest.max(step.elapsed());
        }
        deliver_to_all(&mut fleet, &ended, nodes)?;
        print_time("reconnect", started.elapsed())?;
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

fn print_time(label: &str, time: Duration) -> io::Result<()> {
    writeln!(io::stdout(), "{label} {:.3}", time.as_secs_f64() * 1000.0)
}
