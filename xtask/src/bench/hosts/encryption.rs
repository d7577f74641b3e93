//! Benchmarks an encrypted network between containers on two hosts against `wireguard-go` between the same
//! hosts.
//!
//! The two alternate, since they share this machine's cores, so only ratios within one run are meaningful.
//! `SHOAL_BENCH_WIREGUARD_GO` selects a build other than the one on `PATH`.

use super::{
    Cluster,
    traffic::{TcpPath, start_pair},
};
use crate::bench::report::{Better, Figure, Report, counted};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};
use std::{
    env,
    ffi::{OsStr, OsString},
    process::{Child, Command, Stdio},
};

const ROUNDS: usize = 9;
/// Numbers of parallel streams to measure.
const STREAMS: [usize; 2] = [1, 4];

const PROGRAM_VARIABLE: &str = "SHOAL_BENCH_WIREGUARD_GO";

const LINK: &str = "reference";
const PORT: u16 = 51_999;

/// Checks for `wireguard-go` and `wg` before anything is built.
pub(crate) fn require_wireguard_go() -> Result<()> {
    for program in [program(), "wg".into()] {
        version(&program).with_context(|| {
            format!(
                "the measurements compare with wireguard-go; {} does not run here: `xtask/scripts/setup wireguard-go \
                 wireguard-tools` installs both programs, and {PROGRAM_VARIABLE} names another wireguard-go",
                program.display()
            )
        })?;
    }
    Ok(())
}

fn program() -> OsString {
    env::var_os(PROGRAM_VARIABLE).unwrap_or_else(|| "wireguard-go".into())
}

/// Returns the first line of `--version`, such as `wireguard-go v0.0.20230223`.
fn version(program: &OsStr) -> Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    ensure!(output.status.success(), "--version: {}", output.status);
    let printed = String::from_utf8(output.stdout)?;
    Ok(printed.lines().next().unwrap_or_default().to_owned())
}

/// Describes the `wireguard-go` build. Builds with and without offloads print the same version, so the
/// running device is checked too.
fn describe_reference(host: &Host) -> Result<String> {
    let link = host.run("ip", &format!("-details link show {LINK}"))?;
    let offloads = if link.contains("vnet_hdr on") {
        "with"
    } else {
        "without"
    };
    Ok(format!("{} {offloads} offloads", version(&program())?))
}

pub(super) fn measure(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let one = &cluster.hosts[0];
    let two = &cluster.hosts[1];
    one.shoal(&["network", "create", "sealed"])?;
    let (from, to, address) = start_pair(cluster, "sealed")?;
    let ours = TcpPath::new(&from, &to, &address)?;
    let reference = Reference::start(one, two)?;
    let peer = describe_reference(one)?;
    let theirs = TcpPath::new(&one.net()?, &two.net()?, "203.0.113.12")?;
    let node = one.inspect("node", "self")?;
    let implementation = text(&node["Description"]["Encryption"], "WireGuard");
    for streams in STREAMS {
        let mut samples = Vec::new();
        let mut rates = Vec::new();
        let mut others = Vec::new();
        for _ in 0..ROUNDS {
            let rate = ours.rate(streams)?;
            let other = theirs.rate(streams)?;
            samples.push(rate / other);
            rates.push(rate);
            others.push(other);
        }
        rates.sort_by(f64::total_cmp);
        others.sort_by(f64::total_cmp);
        report.add(Figure {
            name: &format!(
                "Encrypted throughput between containers, {}, relative to wireguard-go between the hosts",
                counted(streams, "stream")
            ),
            unit: "×",
            better: Better::More,
            samples,
            // Include the absolute rate: on a busy machine wireguard-go loses most packets, which makes the
            // ratio meaningless.
            remark: format!(
                "Shoal ({implementation}): {:.1} Gbit/s; {peer}: {:.1} Gbit/s",
                rates[ROUNDS / 2] * 8e-9,
                others[ROUNDS / 2] * 8e-9
            ),
        })?;
    }
    drop(reference);
    one.shoal(&["service", "rm", "asker", "target"])?;
    Ok(())
}

/// `wireguard-go` on both hosts. It is killed on drop.
struct Reference([Child; 2]);

impl Reference {
    fn start(one: &Host, two: &Host) -> Result<Self> {
        let keys = [one, two].map(new_key);
        let [own, other] = keys;
        let own = own?;
        let other = other?;
        let start = |host: &Host, number: u8, peer: &str, at: u8| -> Result<Child> {
            let mut command = host.command(program());
            command.args(["-f", LINK]).stdin(Stdio::null());
            let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            until("wireguard-go answers", WAIT_TIMEOUT, || {
                host.run("wg", &format!("show {LINK}"))
            })?;
            let key = host.dir().join("reference.key");
            let settings = format!(
                "set {LINK} private-key {} listen-port {PORT} peer {peer} endpoint 198.51.100.{at}:{PORT} allowed-ips \
                 203.0.113.{at}/32",
                key.display()
            );
            host.run("wg", &settings)?;
            host.run("ip", &format!("address add 203.0.113.{number}/24 dev {LINK}"))?;
            host.run("ip", &format!("link set {LINK} mtu 1420 up"))?;
            Ok(process)
        };
        let first = start(one, 11, &other, 12)?;
        Ok(Self([first, start(two, 12, &own, 11)?]))
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        for process in &mut self.0 {
            // The process may have exited already.
            let _ended = process.kill().and_then(|()| process.wait());
        }
    }
}

/// Generates a private key in the host's directory and returns the public key.
fn new_key(host: &Host) -> Result<String> {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 077; wg genkey | tee \"$0\" | wg pubkey"]);
    let output = command
        .arg(host.dir().join("reference.key"))
        .output()
        .context("wg")?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
