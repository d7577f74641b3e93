//! Runs the same random projects, edits and commands through Docker Compose and through `shoal compose`.
//!
//! After each command, both must have the same exit code, the same containers in the same states, and the same records.
//! A container records each of its starts, with the number of starts that its own files and its volumes have seen. That
//! shows which containers were recreated, and which data they found.
//!
//! `SHOAL_BENCH_SWARM` reaches a disposable Docker host with the Compose plugin. `SHOAL_COMPOSE_SEED` is the first seed,
//! and `SHOAL_COMPOSE_SEEDS` their number.

mod listed;
mod project;
mod side;
mod steps;

use crate::soak::{faults::report, setting};
use anyhow::{Context, Result, ensure};
use project::Project;
use shoal_tests::{Dice, Host, skip_without_peer};
use side::{Engine, Side};
use std::{
    collections::BTreeSet,
    env,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

const STEPS: usize = 8;

/// The number of seeds that run at a time. Compose spends much of its time waiting.
const WORKERS: usize = 3;

#[test]
fn random_projects_behave_as_under_docker_compose() -> Result<()> {
    let Ok(peer) = env::var("SHOAL_BENCH_SWARM") else {
        return skip_without_peer("SHOAL_BENCH_SWARM");
    };
    let first = setting("SHOAL_COMPOSE_SEED", 1)?;
    let end = first + setting("SHOAL_COMPOSE_SEEDS", 20)?;
    let host = Host::with_cluster("laptop")?;
    let engines = [Engine::Docker(&peer), Engine::Shoal(&host)];
    engines.iter().try_for_each(Engine::import_image)?;
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        Vec::from_iter(
            seeds
                .take_while(|seed| *seed < end)
                .filter(|seed| !passes(*seed, engines)),
        )
    };
    let failed: Vec<u64> = thread::scope(|scope| {
        let workers = Vec::from_iter((0..WORKERS).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    ensure!(failed.is_empty(), "these seeds show a difference: {failed:?}");
    host.finish()
}

fn passes(seed: u64, engines: [Engine<'_>; 2]) -> bool {
    let (sides, mut transcript) = (engines.map(|engine| Side::new(engine, seed)), String::new());
    let result = compare(seed, &sides, &mut transcript);
    let removed = sides.each_ref().map(Side::remove);
    let result = result.and_then(|end| removed.into_iter().collect::<Result<()>>().map(|()| end));
    match &result {
        Ok(end) => report(&format!("seed {seed}: {end}")),
        Err(error) => report(&format!("seed {seed} failed:\n{transcript}{error:#}\n")),
    }
    result.is_ok()
}

/// Runs the steps of a seed on both sides, and describes how far they were compared.
fn compare(seed: u64, sides: &[Side<'_>; 2], transcript: &mut String) -> Result<String> {
    let mut dice = Dice::new(seed);
    let mut project = Project::generate(&mut dice);
    let (mut written, mut volumes, mut has_had_replicas) = (String::new(), BTreeSet::new(), false);
    for count in 1..=STEPS {
        if count > 1 {
            steps::edit(&mut dice, &mut project);
        }
        let files = project.script();
        if files != written {
            *transcript += &project.summary();
            sides.iter().try_for_each(|side| side.run(&files).map(drop))?;
            written = files;
        }
        let command = steps::command(&mut dice, &project, count == 1);
        *transcript += &format!("$ {command}\n");
        let [docker, shoal] = sides.each_ref().map(|side| side.attempt(&command));
        let (docker, shoal) = (docker?, shoal?);
        let outputs = || format!("Docker printed:\n{}Shoal printed:\n{}", docker.text, shoal.text);
        if let Some(difference) = listed::in_outcomes(&command, &docker, &shoal) {
            return Ok(format!("{difference} in command {count}"));
        }
        ensure!(
            docker.code == shoal.code,
            "exit code {} with Docker, and {} with Shoal\n{}",
            docker.code,
            shoal.code,
            outputs()
        );
        // Which of the other containers have started by then is a matter of timing, in Compose too.
        if docker.code != 0 && project.has_failing_service() {
            return Ok(format!("a dependency fails in command {count}"));
        }
        let [theirs, ours] = sides.each_ref().map(Side::observe);
        let (theirs, ours) = (theirs.context("Docker")?, ours.context("Shoal")?);
        let theirs = listed::without_unused_volumes(&theirs, &ours, &mut volumes);
        if listed::may_renew_volumes(&command, &docker, has_had_replicas)
            && listed::has_kept_volumes(&theirs, &ours)
        {
            return Ok(format!("Shoal keeps anonymous volumes in command {count}"));
        }
        has_had_replicas |=
            command.ends_with("=2") || project.services.iter().any(|service| service.replicas > 1);
        ensure!(
            theirs == ours,
            "Docker has:\n{theirs}Shoal has:\n{ours}{}",
            outputs()
        );
    }
    Ok(format!("{STEPS} commands agree"))
}

fn pick<T: Clone>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.roll(choices.len())].clone()
}
