//! Clients read and write through every manager while members fail, one or two at a time.
//!
//! No acknowledged write may be lost, all operations must be linearizable, and the members must end with the
//! same state. `SHOAL_SOAK_SECONDS` sets the duration and `SHOAL_SOAK_SEED` the random seed; `cargo xtask
//! soak` sets both. `explore` tests an operator's commands in the same way.

mod explore;
pub(crate) mod faults;
mod history;
mod users;

use anyhow::{Context, Result, ensure};
use history::{Action, History, Operation};
use shoal_tests::{
    Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, cluster_with, finish, json_lines, text, until,
};
use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use users::{LABEL, REGISTERS, Users, parse_value, service_name};

/// Default duration, as in `make test`: each kind of fault once, plus a few more.
const SECONDS: u64 = 40;

const MANAGERS: [&str; 3] = ["one", "two", "three"];

/// Size of each host's state disk. Managers reject writes when less than 12 MB is free.
const DISK: &str = "128m";

#[test]
fn acknowledged_writes_outlast_the_faults_of_members() -> Result<()> {
    let seconds = setting("SHOAL_SOAK_SECONDS", SECONDS)?;
    let seed = setting("SHOAL_SOAK_SEED", 1)?;
    let lan = Lan::new()?;
    let options = HostOptions {
        disk: Some(DISK),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &MANAGERS, &[], &options)?;
    let initial = format!("{LABEL}={}", history::INITIAL);
    for register in 0..REGISTERS {
        let flags = ["-d", "--replicas", "0", "--label", &initial];
        hosts[0].create(&service_name(register), &flags, &SLEEP)?;
    }
    let history = Arc::new(History::default());
    let users = Users::start(&lan, &hosts[0], &history, seed)?;
    let outcome = faults::inject(&mut hosts, &history, seconds, seed)
        .and_then(|()| users.finish())
        .and_then(|()| read_everywhere(&hosts, &history))
        .and_then(|()| wait_for_agreement(&hosts))
        .and_then(|()| history.check());
    if let Err(error) = outcome {
        let dir = save_artifacts("soak", &hosts, &history.text())?;
        return Err(error.context(format!(
            "seed {seed}; the history and the daemons' logs are in {}",
            dir.display()
        )));
    }
    finish(hosts)
}

pub(crate) fn setting(name: &str, default: u64) -> Result<u64> {
    match env::var(name) {
        Ok(text) => text.parse().with_context(|| format!("{name}={text}")),
        Err(_) => Ok(default),
    }
}

/// Reads every register from every manager after the faults have ended.
fn read_everywhere(hosts: &[Host], history: &History) -> Result<()> {
    for (manager, host) in hosts.iter().enumerate() {
        for register in 0..REGISTERS {
            let started = history.now();
            let service = host.inspect("service", &service_name(register))?;
            history.add(Operation {
                register,
                action: Action::Read,
                value: parse_value(service["Spec"]["Labels"][LABEL].as_str()),
                manager,
                started,
                completed: Some(history.now()),
            });
        }
    }
    Ok(())
}

/// Waits until all managers report the same Raft index and the same digest of their state. Digests are
/// comparable only at the same index.
fn wait_for_agreement(hosts: &[Host]) -> Result<()> {
    until("the same state on all managers", WAIT_TIMEOUT, || {
        let states = hosts
            .iter()
            .map(|host| {
                let rows = json_lines(&host.shoal(&["cluster", "info", "--format", "json"])?)?;
                let info = rows.first().context("no output")?;
                Ok([text(info, "Epoch"), text(info, "Index"), text(info, "Digest")])
            })
            .collect::<Result<Vec<_>>>()?;
        ensure!(states.iter().all(|state| *state == states[0]), "{states:?}");
        Ok(())
    })
}

/// Saves the history and the daemons' logs to a directory below `target`, which outlives the hosts.
pub(crate) fn save_artifacts(name: &str, hosts: &[Host], history: &str) -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target").join(name);
    fs::create_dir_all(&dir)?;
    let dir = dir.canonicalize()?;
    fs::write(dir.join("history.txt"), history)?;
    for host in hosts {
        fs::write(dir.join(format!("{}.log", host.name())), host.daemon_log())?;
    }
    Ok(dir)
}
