//! Network helpers for a host: web services, task namespaces and the host's own settings.
//!
//! A web task serves its hostname, so a response identifies the task that sent it.

use crate::{Host, Netns, json_lines, text};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::{collections::BTreeSet, fs, path::Path};

/// Serves its hostname on port 80. On SIGTERM it gives requests in progress time to finish.
pub const WEB: [&str; 3] = [
    "sh",
    "-c",
    "mkdir -p /www && hostname > /www/index.html && httpd -f -p 80 -h /www & trap 'sleep 0.3; exit 0' TERM; wait",
];

/// A TCP echo server on port 7.
pub const ECHO: [&str; 6] = ["nc", "-ll", "-p", "7", "-e", "cat"];

impl Host {
    /// Drops the UDP packets that arrive from other machines, until `allow_udp`.
    pub fn drop_udp(&self) -> Result<()> {
        let chain = "type filter hook input priority -400 ; iifname != lo meta l4proto udp drop ;";
        self.run(
            "nft",
            &format!("add table inet no_udp {{ chain input {{ {chain} }} ; }}"),
        )
        .map(drop)
    }

    pub fn allow_udp(&self) -> Result<()> {
        self.run("nft", "delete table inet no_udp").map(drop)
    }

    /// Runs a program on the host, which must succeed.
    pub fn run(&self, program: &str, args: &str) -> Result<String> {
        let output = self.output(program, &args.split_whitespace().collect::<Vec<_>>())?;
        ensure!(
            output.status.success(),
            "{program} {args}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Returns the host's network namespace.
    pub fn net(&self) -> Result<Netns> {
        Netns::from_pid(&self.holder.id().to_string())
    }

    /// Returns the network namespace of a task's container.
    pub fn task_net(&self, task: &str) -> Result<Netns> {
        Netns::from_pid(&self.task_pid(task)?)
    }

    /// Waits for `count` running tasks and returns their ids, ordered by slot.
    pub fn running(&self, service: &str, count: usize) -> Result<Vec<String>> {
        let mut rows = self.wait_running(service, count)?;
        rows.sort_by_key(|row| text(row, "Name"));
        Ok(rows.iter().map(|row| text(row, "ID")).collect())
    }

    /// Creates a service that runs `WEB` and waits until it converges.
    pub fn create_web(&self, name: &str, flags: &[&str]) -> Result<()> {
        let flags: Vec<_> = ["--stop-signal", "TERM"]
            .into_iter()
            .chain(flags.iter().copied())
            .collect();
        self.create(name, &flags, &WEB)
    }

    /// Returns the output of `inspect` for one object.
    pub fn inspect(&self, kind: &str, name: &str) -> Result<Value> {
        let value: Value = serde_json::from_str(&self.shoal(&[kind, "inspect", name])?)?;
        let first = value.as_array().and_then(|all| all.first());
        first.cloned().with_context(|| format!("{value:#}"))
    }

    /// Returns the page that a task serves, which is its hostname.
    pub fn page_of(&self, task: &str) -> Result<String> {
        Ok(self.shoal(&["exec", task, "hostname"])?.trim_end().to_owned())
    }

    /// Sends `times` requests and returns the distinct responses.
    pub fn pages(from: &Netns, address: &str, times: usize) -> Result<BTreeSet<String>> {
        (0..times).map(|_| from.get(address)).collect()
    }

    /// Gives the host a private copy of `/etc` that the test may modify.
    pub fn use_private_etc(&self) -> Result<()> {
        let etc = self.dir().join("etc");
        self.run("cp", &format!("-a /etc {}", etc.display()))?;
        self.run("mount", &format!("--bind {} /etc", etc.display()))
            .map(drop)
    }

    /// Replaces the host's resolv.conf by a rename, as resolver tools do.
    pub fn set_resolvers(&self, resolvers: &str) -> Result<()> {
        let etc = self.dir().join("etc");
        // The copied file may be a symlink, which must not be written through.
        fs::write(etc.join("resolv.conf.new"), resolvers)?;
        fs::rename(etc.join("resolv.conf.new"), etc.join("resolv.conf"))?;
        Ok(())
    }

    /// Returns the namespace of the node's router.
    pub fn router(&self) -> Result<Netns> {
        let net = self.external_path(&self.run_dir().join("net"));
        Netns::mounted(&net.join("router"))
    }

    /// Returns the pid of the host's only process with this name.
    pub fn only_process(&self, name: &str) -> Result<u32> {
        match self.processes(name)?.as_slice() {
            [one] => Ok(*one),
            found => bail!("{} processes {name}: {found:?}", found.len()),
        }
    }

    /// Returns the pids of all the host's processes with this name.
    pub fn processes(&self, name: &str) -> Result<Vec<u32>> {
        let ours = fs::read_link(format!("/proc/{}/ns/mnt", self.holder.id()))?;
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc")?.flatten() {
            let path = entry.path();
            let pid = entry.file_name().to_string_lossy().parse::<u32>();
            // A process may exit during the scan.
            let comm = fs::read_to_string(path.join("comm")).unwrap_or_default();
            let on_host = fs::read_link(path.join("ns/mnt")).is_ok_and(|mount| mount == ours);
            if on_host && comm.trim_end() == name {
                found.extend(pid.ok());
            }
        }
        Ok(found)
    }

    /// Returns the host's network interfaces.
    pub fn links(&self) -> Result<BTreeSet<String>> {
        links_of(self.holder.id())
    }

    /// Returns the rows of `shoal ps`.
    pub fn containers(&self) -> Result<Vec<Value>> {
        json_lines(&self.shoal(&["ps", "--no-trunc", "--format", "json"])?)
    }
}

/// Returns the interfaces in a process's network namespace.
pub(crate) fn links_of(pid: u32) -> Result<BTreeSet<String>> {
    let path = format!("/proc/{pid}/net/dev");
    let text = fs::read_to_string(Path::new(&path)).context(path)?;
    Ok(text
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()))
        .collect())
}
