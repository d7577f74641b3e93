//! Runs pasta or slirp4netns, which carry the outgoing traffic of a rootless cluster's containers.
//!
//! Neither forwards a port or exposes the machine's loopback addresses.

use super::{Files, find_program};
use shoal_overlay_net::namespace::Namespace;
use shoal_worker::network::uplink::FAILURE_FILE;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The uplink's addresses are in 198.19.253.0/24, part of the range for benchmarks (RFC 2544). With the machine's own
/// address, which pasta would copy, containers could not reach the machine.
const PASTA: &str = "--foreground --quiet --config-net --ns-ifname uplink --ipv4-only --mtu 1500 --no-map-gw \
    --address 198.19.253.100 --netmask 24 --gateway 198.19.253.2 \
    --tcp-ports none --udp-ports none --tcp-ns none --udp-ns none --netns";

/// It exits when its standard input closes, and so with the holder.
const SLIRP4NETNS: &str = "--configure --disable-host-loopback --disable-dns --mtu=1500 --cidr=198.19.253.0/24 \
    --exit-fd=0 --netns-type=path";

/// An installed program that provides the uplink.
#[derive(Debug)]
pub(super) enum Uplink {
    Pasta(PathBuf),
    Slirp(PathBuf),
}

impl Uplink {
    /// Returns the installed programs, the faster one first.
    pub(super) fn installed() -> Vec<Self> {
        let pasta = find_program("pasta").map(Self::Pasta);
        pasta
            .into_iter()
            .chain(find_program("slirp4netns").map(Self::Slirp))
            .collect()
    }

    /// Runs the program for the namespace at `network` until it exits, and returns the reason.
    pub(super) fn run(&self, files: &Files, network: &Path) -> String {
        let (program, options, link) = match self {
            Self::Pasta(program) => (program, PASTA, None),
            Self::Slirp(program) => (program, SLIRP4NETNS, Some("uplink")),
        };
        let log = files.0.join("uplink.log");
        let run = || {
            let mut command = Command::new(program);
            command.args(options.split_whitespace()).arg(network).args(link);
            let mut child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(fs::File::create(&log)?)
                .spawn()?;
            let _open_while_it_runs = child.stdin.take();
            child.wait()
        };
        let outcome = run().map_or_else(|error| error.to_string(), |status| status.to_string());
        let printed = fs::read_to_string(&log).unwrap_or_default();
        format!(
            "{}: {}",
            program.display(),
            printed.lines().next_back().unwrap_or(&outcome)
        )
    }
}

/// Returns the paths of the cluster's network namespace: its mount, and that of a thread which stays in it.
///
/// Debian 13's AppArmor profile lets pasta open the first only below `/run/user`, and Debian 12's pasta cannot use the second.
pub(super) fn network_paths(files: &Files) -> Vec<PathBuf> {
    let pinned = files.network();
    let (found, path) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        Namespace::open(&pinned)?.enter(|| {
            let thread = rustix::thread::gettid().as_raw_nonzero();
            let _holder_waits = found.send(format!("/proc/{thread}/ns/net").into());
            loop {
                std::thread::park();
            }
        })
    });
    [files.network()].into_iter().chain(path.recv()).collect()
}

impl Files {
    /// Returns the file that explains why the uplink programs last exited.
    pub(super) fn uplink_failure(&self) -> PathBuf {
        self.0.join(FAILURE_FILE)
    }
}
