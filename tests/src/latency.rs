//! Delays the packets between a host and its switch, on kernels without netem.
//!
//! The host's port moves to a second bridge, and Debian's wirefilter carries the frames between the two bridges.

use crate::{Background, Host, Lan, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use std::{
    os::fd::OwnedFd,
    process::{Command, Stdio},
};

/// Each tap device with its bridge.
const TAPS: [(&str, &str); 2] = [("near", "lan"), ("far", "side")];

/// The delay of one host. A switch can have one at a time.
#[derive(Debug)]
pub struct Latency {
    port: String,
    _processes: Vec<Background>,
}

impl Latency {
    /// Delays each direction by `delay` milliseconds. `15+10` means 5 to 25, which reorders packets.
    pub fn start(lan: &Lan, host: &Host, delay: &str) -> Result<Self> {
        let ip = |args: &str| lan.net.run("ip", args);
        // Unless its MAC address is set, a bridge changes it with its ports.
        let bridge = ip("-brief link show lan")?;
        let mac = bridge.split_whitespace().nth(2).context("no MAC address")?;
        ip(&format!("link set lan address {mac}"))?;
        ip("link add side up type bridge")?;
        for (tap, bridge) in TAPS {
            ip(&format!("tuntap add {tap} mode tap"))?;
            ip(&format!("link set {tap} master {bridge} up"))?;
        }
        let latency = Self {
            port: Lan::port(host)?,
            _processes: start_ring(lan, delay)?,
        };
        for (tap, _) in TAPS {
            until("the tap device to forward", WAIT_TIMEOUT, || {
                let link = ip(&format!("-details link show {tap}"))?;
                ensure!(link.contains("state forwarding"), "{link}");
                Ok(())
            })?;
        }
        ip(&format!("link set {} master side", latency.port))?;
        Ok(latency)
    }

    /// Connects the host to the switch directly again.
    pub fn end(self, lan: &Lan) -> Result<()> {
        lan.net.run("ip", &format!("link set {} master lan", self.port))?;
        drop(self);
        for link in ["near", "far", "side"] {
            lan.net.run("ip", &format!("link delete {link}"))?;
        }
        Ok(())
    }
}

/// Starts the processes that pass the frames of each tap device through a filter to the other one.
fn start_ring(lan: &Lan, delay: &str) -> Result<Vec<Background>> {
    let filter = ["wirefilter", "-N", "-d", delay];
    let ring: [&[&str]; 4] = [
        &["vde_plug", "tap://near"],
        &filter,
        &["vde_plug", "tap://far"],
        &filter,
    ];
    let pipes = ring.iter().map(|_| frame_pipe()).collect::<Result<Vec<_>>>()?;
    let mut processes = Vec::new();
    for (index, args) in ring.iter().enumerate() {
        let mut command = Command::new(args[0]);
        command.args(&args[1..]).stderr(Stdio::null());
        command.stdin(pipes[index].0.try_clone()?);
        command.stdout(pipes[(index + 1) % ring.len()].1.try_clone()?);
        let child = lan.net.inside(|| command.spawn())?;
        let missing = || format!("cannot start {} (Debian's vdeplug and vde-wirefilter)", args[0]);
        processes.push(Background(child.with_context(missing)?));
    }
    Ok(processes)
}

/// Returns the read and write ends of a pipe that delivers one frame per read.
///
/// With an ordinary pipe, a busy wirefilter reads partial frames and garbles or drops some of them.
fn frame_pipe() -> Result<(OwnedFd, OwnedFd)> {
    let ends = pipe_with(PipeFlags::DIRECT | PipeFlags::CLOEXEC)?;
    // Room for 256 frames, more than a test has in flight. A ring of full pipes would deadlock.
    fcntl_setpipe_size(&ends.1, 1 << 20)?;
    Ok(ends)
}
