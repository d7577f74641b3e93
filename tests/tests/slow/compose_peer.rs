//! Runs the same random projects, edits and commands through Docker Compose and through `shoal compose`.
//!
//! After each command, both must have the same exit code, the same containers in the same states, and the same records.
//! A container records each of its starts, with the number of starts that its own files and its volumes have seen. That
//! shows which containers were recreated, and which data they found.
//!
//! Compose's answers come from a recording, or from the Docker host that `SHOAL_COMPOSE_PEER` reaches. For that host,
//! `SHOAL_COMPOSE_SEED` is the first seed, and `SHOAL_COMPOSE_SEEDS` their number.

mod answers;
mod listed;
mod project;
mod recording;
mod side;
mod steps;

use crate::soak::{faults::report, setting};
use answers::Answer;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Dice, Host, skip_without_peer};
use side::{Engine, PEER_VARIABLE, Peer, Side};
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ops::Range,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};
use steps::Step;

const RECORDED_SEEDS: Range<u64> = 1..41;

/// The recorded seeds of `make test`. Choose them again if the generator changes: their commands should differ, and all
/// of them must be compared.
const QUICK_SEEDS: [u64; 3] = [1, 16, 30];

/// The default number of seeds for a live peer.
const NEW_SEEDS: u64 = 20;

/// The number of seeds that run at a time. Compose spends much of its time waiting.
const WORKERS: usize = 3;

#[test]
fn a_few_recorded_projects_behave_as_under_docker_compose() -> Result<()> {
    let recorded = recording::read()?;
    for (seed, end) in compare_all(&QUICK_SEEDS, &recorded)? {
        ensure!(
            end == End::Complete,
            "seed {seed} was not compared to its end: {end:?}"
        );
    }
    Ok(())
}

#[test]
fn all_recorded_projects_behave_as_under_docker_compose() -> Result<()> {
    let seeds = Vec::from_iter(RECORDED_SEEDS);
    if env::var_os("SHOAL_BLESS").is_some() {
        let peer = Peer::connect()?.with_context(|| format!("set {PEER_VARIABLE} to record"))?;
        recording::write(&peer.versions()?, &ask_all(&peer, &seeds)?)?;
    }
    compare_all(&seeds, &recording::read()?).map(drop)
}

#[test]
fn new_projects_behave_as_under_docker_compose() -> Result<()> {
    let Some(peer) = Peer::connect()? else {
        return skip_without_peer(PEER_VARIABLE);
    };
    let first = setting("SHOAL_COMPOSE_SEED", RECORDED_SEEDS.end)?;
    let seeds = Vec::from_iter(first..first + setting("SHOAL_COMPOSE_SEEDS", NEW_SEEDS)?);
    ensure!(!seeds.is_empty(), "SHOAL_COMPOSE_SEEDS must be at least 1");
    compare_all(&seeds, &ask_all(&peer, &seeds)?).map(drop)
}

/// How far a seed was compared.
#[derive(Debug, PartialEq)]
enum End {
    Complete,
    /// The two sides may differ for this reason after the command with this number.
    Early(usize, &'static str),
}

fn ask_all(peer: &Peer, seeds: &[u64]) -> Result<BTreeMap<u64, Vec<Answer>>> {
    for_each_seed(seeds, Engine::Docker(peer), answers::ask).context("Docker Compose gave no answers")
}

fn compare_all(seeds: &[u64], answers: &BTreeMap<u64, Vec<Answer>>) -> Result<BTreeMap<u64, End>> {
    let host = Host::with_cluster("laptop")?;
    let ends = for_each_seed(seeds, Engine::Shoal(&host), |seed, side| {
        let answers = answers.get(&seed).context(recording::OUTDATED)?;
        let mut transcript = String::new();
        let end = compare(seed, answers, side, &mut transcript);
        report(&match &end {
            Ok(end) => format!("seed {seed}: {end:?}"),
            Err(_) => format!("seed {seed} failed after these steps:\n{transcript}"),
        });
        end
    })?;
    host.finish()?;
    Ok(ends)
}

/// Calls `run` for each seed in a project folder of its own, and fails with the errors of all seeds.
fn for_each_seed<T: Send>(
    seeds: &[u64],
    engine: Engine<'_>,
    run: impl Fn(u64, &Side<'_>) -> Result<T> + Sync,
) -> Result<BTreeMap<u64, T>> {
    engine.import_image()?;
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        while let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            let side = Side::new(engine, seed);
            let result = run(seed, &side);
            let removed = side.remove();
            results.push((seed, result.and_then(|value| removed.map(|()| value))));
        }
        results
    };
    let results: BTreeMap<u64, Result<T>> = thread::scope(|scope| {
        let workers = Vec::from_iter((0..WORKERS).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("a comparison does not panic"))
            .collect()
    });
    let mut values = BTreeMap::new();
    let mut failed = Vec::new();
    let mut errors = String::new();
    for (seed, result) in results {
        match result {
            Ok(value) => drop(values.insert(seed, value)),
            Err(error) => {
                failed.push(seed);
                errors += &format!("\nseed {seed}: {error:#}");
            }
        }
    }
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}{errors}");
    Ok(values)
}

/// Runs the steps of a seed through Shoal, and compares each with Compose's answer.
fn compare(seed: u64, answers: &[Answer], side: &Side<'_>, transcript: &mut String) -> Result<End> {
    let mut volumes = BTreeSet::new();
    let mut has_had_replicas = false;
    for (index, step) in steps::generate(seed).iter().enumerate() {
        let number = index + 1;
        let answer = answers.get(index).filter(|answer| answer.is_for(step));
        let answer = answer.context(recording::OUTDATED)?;
        let Step { command, project, .. } = step;
        if step.files.is_some() {
            *transcript += &project.summary();
        }
        *transcript += &format!("$ {command}\n");
        let docker = &answer.outcome;
        let shoal = side.perform(step)?;
        let outputs = format!("Docker printed:\n{}Shoal printed:\n{}", docker.text, shoal.text);
        if let Some(difference) = listed::in_outcomes(command, docker, &shoal) {
            return Ok(End::Early(number, difference));
        }
        ensure!(
            docker.code == shoal.code,
            "command {number}, `{command}`: exit code {} with Docker, and {} with Shoal\n{outputs}",
            docker.code,
            shoal.code
        );
        let Some(theirs) = &answer.state else {
            return Ok(End::Early(number, "a dependency fails"));
        };
        let ours = side.observe()?;
        let theirs = listed::without_unused_volumes(theirs, &ours, &mut volumes);
        if listed::may_renew_volumes(command, docker, has_had_replicas)
            && listed::has_kept_volumes(&theirs, &ours)
        {
            return Ok(End::Early(number, "Shoal keeps anonymous volumes"));
        }
        has_had_replicas |=
            command.ends_with("=2") || project.services.iter().any(|service| service.replicas > 1);
        ensure!(
            theirs == ours,
            "command {number}, `{command}`: Docker has:\n{theirs}Shoal has:\n{ours}{outputs}"
        );
    }
    Ok(End::Complete)
}

fn pick<T: Clone>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.roll(choices.len())].clone()
}
