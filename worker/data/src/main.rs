//! `shoal-data`: backs up, restores and moves directories for `shoald`.
//!
//! One process runs one job of `shoal-data-protocol`. `tree` reads and writes directories, `storage` and `backend`
//! reach a backup store, and `transfer` copies directories to another node.

mod backend;
mod backup;
mod catalog;
mod check;
mod cipher;
mod control;
mod damage;
mod error;
mod index;
mod maintenance;
mod pack;
mod progress;
mod prune;
mod repair;
mod repository;
mod restore;
mod snapshot;
mod space;
mod storage;
mod survey;
mod transfer;
mod tree;

use crate::{control::Control, error::Result, repository::Repository};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use shoal_data_protocol::{Job, Outcome};
use std::{io, num::NonZero, process::ExitCode, thread};

/// The bounds of the number of threads that read, hash and download. Some of them wait for a disk or a store, so
/// even a small machine gets several.
const MIN_THREADS: usize = 4;
const MAX_THREADS: usize = 8;

#[expect(clippy::print_stderr, reason = "there is no control socket to report to")]
fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("probe") {
        return probe()
            .inspect_err(|error| eprintln!("{error}"))
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    match prepare().and_then(|()| control::serve(run)) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("shoal-data: expected a job from shoald on a socket as standard input: {error}");
            ExitCode::from(2)
        }
    }
}

/// Lists the store whose location is on standard input, so that `cluster setup` can check keys before it installs.
fn probe() -> std::result::Result<(), Box<dyn std::error::Error>> {
    prepare()?;
    let location = serde_json::from_reader(io::stdin())
        .ok()
        .ok_or("expected the location of a store")?;
    storage::connect(&location)?.directories("volumes")?;
    Ok(())
}

fn prepare() -> io::Result<()> {
    // A core dump would contain passwords and keys.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    rayon::ThreadPoolBuilder::new()
        .num_threads(cores.clamp(MIN_THREADS, MAX_THREADS))
        .build_global()
        .map_err(io::Error::other)
}

fn run(job: Job, control: &Control) -> Result<Outcome> {
    match job {
        Job::Init { repository } => {
            Repository::init(&repository)?;
            // Only a restore reads parts of files. A server that cannot do that must not be found out then.
            storage::connect(&repository.location)?
                .read(&format!("{}/config", repository.path), Some(1..2))?;
        }
        Job::Backup(job) => return backup::run(&job, control).map(Outcome::Backups),
        Job::Restore {
            repository,
            backup,
            target,
            path,
        } => {
            let description = restore::run(&repository, &backup, path.as_ref(), &target, control)
                .map_err(|error| damage::record(&repository, error))?;
            return Ok(Outcome::Restored { description });
        }
        Job::List { repository } => return maintenance::list(&repository).map(Outcome::Backups),
        Job::Describe { repository, backup } => {
            let description = Repository::existing(&repository)?
                .snapshot(&backup)?
                .description
                .unwrap_or_default();
            return Ok(Outcome::Restored { description });
        }
        Job::Repositories { repository } => {
            return maintenance::repositories(&repository).map(Outcome::Repositories);
        }
        Job::Expire { repository, backups } => maintenance::expire(&repository, &backups)?,
        Job::Pin {
            repository,
            backup,
            pinned,
        } => maintenance::pin(&repository, &backup, pinned)?,
        Job::Remove { repository, backup } => maintenance::remove(&repository, &backup)?,
        Job::Check {
            repository,
            read_percent,
        } => check::run(&repository, read_percent).map_err(|error| damage::record(&repository, error))?,
        Job::Send { dirs } => transfer::send(&dirs, control)?,
        Job::Receive { dirs } => transfer::receive(&dirs, control)?,
    }
    Ok(Outcome::Empty)
}
