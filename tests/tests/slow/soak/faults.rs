//! Injects faults into managers. The remaining quorum must accept writes during a fault, and every manager
//! must accept them afterwards.
//!
//! Each kind of fault occurs once, alone and in random order. After that two members may fail at once, which
//! loses the quorum.

use crate::soak::history::History;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Dice, Host, WAIT_TIMEOUT, leader, until};
use std::{
    fmt,
    time::{Duration, Instant},
};

/// A subnet that covers the managers but not the switch, where the clients run. Partitions therefore separate
/// managers from each other but not from clients.
const MANAGERS: &str = "198.51.100.8/29";

/// Bounds on a fault's duration. An election takes one or two seconds at most.
const MIN_FAULT_DURATION: Duration = Duration::from_secs(1);
const MAX_FAULT_DURATION: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Paused,
    Partitioned,
    InboundBlocked,
    OutboundBlocked,
    DiskFull,
}

const FAULTS: [Fault; 6] = [
    Fault::Killed,
    Fault::Paused,
    Fault::Partitioned,
    Fault::InboundBlocked,
    Fault::OutboundBlocked,
    Fault::DiskFull,
];

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Killed => "killed",
            Self::Paused => "paused",
            Self::Partitioned => "cut off",
            Self::InboundBlocked => "not reached by others",
            Self::OutboundBlocked => "not able to reach others",
            Self::DiskFull => "out of disk space",
        })
    }
}

impl Fault {
    fn apply(self, host: &mut Host) -> Result<()> {
        match self {
            Self::Killed => host.kill_daemon(),
            Self::Paused => host.signal("-STOP", &host.daemon_pid()?.to_string()),
            Self::Partitioned => drop_packets(host, &["input", "output"]),
            Self::InboundBlocked => drop_packets(host, &["input"]),
            Self::OutboundBlocked => drop_packets(host, &["output"]),
            Self::DiskFull => host.fill_disk(),
        }
    }

    fn heal(self, host: &mut Host) -> Result<()> {
        match self {
            Self::Killed => host.start_daemon(),
            Self::Paused => host.signal("-CONT", &host.daemon_pid()?.to_string()),
            Self::Partitioned | Self::InboundBlocked | Self::OutboundBlocked => {
                host.run("nft", "delete table ip fault").map(drop)
            }
            Self::DiskFull => host.free_disk(),
        }
    }
}

/// Drops packets from or to other managers at these netfilter hooks.
fn drop_packets(host: &Host, hooks: &[&str]) -> Result<()> {
    host.run("nft", "add table ip fault")?;
    for hook in hooks {
        let others = match *hook {
            "input" => format!("iifname lan ip saddr {MANAGERS}"),
            _ => format!("oifname lan ip daddr {MANAGERS}"),
        };
        let chain = format!("add chain ip fault {hook} {{ type filter hook {hook} priority 0 ; }}");
        host.run("nft", &chain)?;
        host.run("nft", &format!("add rule ip fault {hook} {others} drop"))?;
    }
    Ok(())
}

/// Injects faults for `seconds`, and until every kind has occurred.
pub(crate) fn inject(hosts: &mut [Host], history: &History, seconds: u64, seed: u64) -> Result<()> {
    let started = Instant::now();
    let duration = Duration::from_secs(seconds);
    let mut dice = Dice::new(seed);
    let mut untried = FAULTS.to_vec();
    while !untried.is_empty() || started.elapsed() < duration {
        let leader = until("a leader", WAIT_TIMEOUT, || leader(&hosts[0]))?;
        let leader = hosts.iter().position(|host| host.name() == leader).unwrap_or(0);
        // Prefer the leader, whose faults are the most disruptive.
        let first = [leader, leader, dice.roll(hosts.len())][dice.roll(3)];
        let mut faults = Vec::new();
        if untried.is_empty() {
            faults.push((first, FAULTS[dice.roll(FAULTS.len())]));
            if dice.roll(4) == 0 {
                let second = (first + 1 + dice.roll(hosts.len() - 1)) % hosts.len();
                faults.push((second, FAULTS[dice.roll(FAULTS.len())]));
            }
        } else {
            faults.push((first, untried.swap_remove(dice.roll(untried.len()))));
        }
        let span = usize::try_from((MAX_FAULT_DURATION - MIN_FAULT_DURATION).as_millis())?;
        let length = MIN_FAULT_DURATION + Duration::from_millis(u64::try_from(dice.roll(span))?);
        let description: Vec<_> = faults
            .iter()
            .map(|(member, fault)| {
                let role = if *member == leader { "leader" } else { "follower" };
                format!("{role} {} {fault}", hosts[*member].name())
            })
            .collect();
        let description = format!("{} for {length:?}", description.join(", "));
        let healed = inject_once(hosts, history, &faults, length).with_context(|| description.clone())?;
        let time = started.elapsed().as_secs_f64();
        report(&format!(
            "{time:>6.1} s: {description}, all accept writes {healed:.1?} later. {history}"
        ));
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "progress output for long manual runs")]
pub(crate) fn report(text: &str) {
    println!("{text}");
}

/// Injects the faults and returns how long after their end every member accepted writes again.
fn inject_once(
    hosts: &mut [Host],
    history: &History,
    faults: &[(usize, Fault)],
    length: Duration,
) -> Result<Duration> {
    for (member, fault) in faults {
        fault.apply(&mut hosts[*member])?;
    }
    let started = Instant::now();
    let since = history.now();
    let is_healthy = |member: &usize| faults.iter().all(|(failed, _)| failed != member);
    let healthy: Vec<usize> = (0..hosts.len()).filter(is_healthy).collect();
    let has_quorum = healthy.len() > hosts.len() / 2;
    until("writes without the failed member", WAIT_TIMEOUT, || {
        ensure!(started.elapsed() >= length, "the fault is not over yet");
        if has_quorum {
            expect_writes(hosts, history, &healthy, since)?;
        }
        Ok(())
    })?;
    let ended = Instant::now();
    for (member, fault) in faults {
        fault.heal(&mut hosts[*member])?;
    }
    let all: Vec<usize> = (0..hosts.len()).collect();
    let since = history.now();
    until("writes through every member", WAIT_TIMEOUT, || {
        expect_writes(hosts, history, &all, since)
    })?;
    Ok(ended.elapsed())
}

fn expect_writes(hosts: &[Host], history: &History, members: &[usize], since: u64) -> Result<()> {
    for member in members {
        let name = hosts[*member].name();
        ensure!(
            history.acknowledged_write_since(*member, since),
            "{name} accepts no writes"
        );
    }
    Ok(())
}
