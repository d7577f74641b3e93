//! Short faults of one host, which its containers survive.

use crate::{Host, Lan, WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// How long a slow disk delays a write. It is enough for a leader to hand over.
const DISK_STALL: Duration = Duration::from_secs(2);

/// How long a slow disk accepts writes between two stalls.
const DISK_PROGRESS: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outage {
    /// The host's link has no carrier.
    LinkCut,
    /// The switch drops the IP packets to the host.
    InboundLoss,
    /// The switch drops the IP packets from the host.
    OutboundLoss,
    /// The daemon gets SIGKILL.
    DaemonKilled,
    /// The daemon gets SIGTERM. A leader hands over before it exits.
    DaemonStopped,
    /// All processes are stopped, including those in containers.
    Frozen,
    /// The disk stalls repeatedly. The host needs a dedicated ext4 disk.
    SlowDisk,
}

impl Outage {
    /// Keeps the fault on a host for `length`, and then ends it. Calls `observe` repeatedly in the meantime.
    pub fn inject(
        self,
        lan: &Lan,
        host: &mut Host,
        length: Duration,
        mut observe: impl FnMut(),
    ) -> Result<()> {
        let mut wait = |length| observe_for(length, &mut observe);
        match self {
            Self::LinkCut => lan.with_link_down(host, || wait(length)),
            Self::InboundLoss => with_loss(lan, host, "egress", || wait(length)),
            Self::OutboundLoss => with_loss(lan, host, "ingress", || wait(length)),
            Self::DaemonKilled => {
                host.kill_daemon()?;
                wait(length)?;
                host.start_daemon()
            }
            Self::DaemonStopped => {
                host.stop_daemon()?;
                wait(length)?;
                host.start_daemon()
            }
            Self::Frozen => host.with_frozen_processes(|| wait(length)),
            Self::SlowDisk => {
                let started = Instant::now();
                while let Some(remaining) = length.checked_sub(started.elapsed()) {
                    host.with_frozen_disk(|| wait(DISK_STALL.min(remaining)))?;
                    wait(DISK_PROGRESS)?;
                }
                Ok(())
            }
        }
    }
}

/// Drops the IP packets at a netfilter hook of the host's switch port while `during` runs.
fn with_loss(lan: &Lan, host: &Host, hook: &str, during: impl FnOnce() -> Result<()>) -> Result<()> {
    let port = Lan::port(host)?;
    let chain = format!("type filter hook {hook} device {port} priority 0 ; meta protocol ip drop ;");
    let table = format!("add table netdev outage {{ chain loss {{ {chain} }} ; }}");
    lan.net.run("nft", &table)?;
    let result = during();
    lan.net.run("nft", "delete table netdev outage")?;
    result
}

fn observe_for(length: Duration, observe: &mut impl FnMut()) -> Result<()> {
    let started = Instant::now();
    until("the end of the outage", length + WAIT_TIMEOUT, || {
        observe();
        ensure!(started.elapsed() >= length, "it is not over yet");
        Ok(())
    })
}
