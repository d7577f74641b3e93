//! Snapshots of a node's network objects, container files and resource usage, for leak detection.
//!
//! Objects are compared by name and content, not counted, so a leaked object cannot hide a missing one.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, Netns};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

/// State that must be the same after all churn services are removed as before the first was created.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    parts: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Snapshot {
    pub(crate) fn capture(host: &Host) -> Result<Self> {
        let here = host.net()?;
        let router = host.router()?;
        let run = host.external_path(&host.run_dir());
        let processes = [host.daemon_pid()?, host.only_process("shoal-net")?];
        let parts = [
            ("links", lines(&here, "ip -br link")?),
            ("routes", routes(&here)?),
            ("rules and elements", rules(&here)?),
            ("links of the router", lines(&router, "ip -br link")?),
            ("routes of the router", routes(&router)?),
            ("rules and elements of the router", rules(&router)?),
            ("files of containers", files(&run.join("containers"))?),
            ("files of the network", files(&run.join("net"))?),
            ("namespaces that are held open", namespaces(&processes)?),
        ];
        Ok(Self {
            parts: BTreeMap::from(parts),
        })
    }

    /// Asserts that nothing was added, removed or changed.
    pub(crate) fn expect_same_as(&self, before: &Self) -> Result<()> {
        for (part, now) in &self.parts {
            let then = &before.parts[part];
            let added: Vec<_> = now.difference(then).collect();
            let removed: Vec<_> = then.difference(now).collect();
            ensure!(
                added.is_empty() && removed.is_empty(),
                "{part}: added {added:#?}, removed {removed:#?}"
            );
        }
        Ok(())
    }
}

fn lines(net: &Netns, command: &str) -> Result<BTreeSet<String>> {
    let (program, command) = command
        .split_once(' ')
        .context("expected a program and arguments")?;
    Ok(net
        .run(program, command)?
        .lines()
        .map(|line| line.trim().to_owned())
        .collect())
}

fn routes(net: &Netns) -> Result<BTreeSet<String>> {
    let mut found = lines(net, "ip -4 route show table all")?;
    found.extend(lines(net, "ip -6 route show table all")?);
    Ok(found)
}

/// Returns the nftables rules and the elements of all sets and maps.
fn rules(net: &Netns) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for object in &nftables_objects(net)? {
        let location =
            |object: &Value, name: &str| format!("{} {} {}", object["family"], object["table"], object[name]);
        if let Some(set) = object.get("map").or(object.get("set")) {
            let elements = set["elem"].as_array();
            found.extend(
                elements
                    .into_iter()
                    .flatten()
                    .map(|element| format!("{}: {element}", location(set, "name"))),
            );
        }
        if let Some(rule) = object.get("rule")
            && !is_made_on_demand(rule)
        {
            found.insert(format!("{}: {}", location(rule, "chain"), rule["expr"]));
        }
    }
    Ok(found)
}

/// Returns the objects of the tables that outlive the `shoal-net` process.
///
/// The others hold constant rules and the bounded sets of connection destinations. They have the `owner` flag, for
/// which nft 1.0.6 prints invalid JSON.
fn nftables_objects(net: &Netns) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for table in net.run("nft", "list tables")?.lines() {
        if table.ends_with("-guard") || table.ends_with("-destinations") {
            continue;
        }
        let listing = net.run("nft", &format!("-j -n list {table}"))?;
        let listing: Value =
            serde_json::from_str(&listing).with_context(|| format!("{table}: {listing:?}"))?;
        objects.extend_from_slice(listing["nftables"].as_array().context("no list")?);
    }
    Ok(objects)
}

/// Returns whether the rule is in a chain that picks one of N backends. Such a chain is created for the first
/// service with N backends and then kept.
fn is_made_on_demand(rule: &Value) -> bool {
    let name = rule["chain"].as_str().unwrap_or_default();
    name.strip_prefix(['n', 'p'])
        .is_some_and(|number| !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Returns the paths of all files below a directory.
fn files(dir: &Path) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        let entries = match fs::read_dir(&dir) {
            Ok(entries) => entries,
            // Containers may be removed during the scan.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error).with_context(|| dir.display().to_string()),
        };
        for entry in entries.flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(path.clone());
            }
            found.insert(path.display().to_string());
        }
    }
    Ok(found)
}

/// Returns the network namespaces that these processes hold open.
fn namespaces(processes: &[u32]) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for pid in processes {
        // Descriptors may close during the scan.
        let files = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
        let held = files.filter_map(|file| fs::read_link(file.path()).ok());
        let spaces = held.map(|link| link.display().to_string());
        found.extend(spaces.filter(|link| link.starts_with("net:")));
    }
    Ok(found)
}

/// Open files and memory of `shoald` and `shoal-net`.
#[derive(Clone, Debug)]
pub(crate) struct Usage {
    files: [usize; 2],
    memory_kb: [u64; 2],
}

impl Usage {
    pub(crate) fn capture(host: &Host) -> Result<Self> {
        let processes = [host.daemon_pid()?, host.only_process("shoal-net")?];
        let files = |pid| -> Result<usize> { Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count()) };
        Ok(Self {
            files: [files(processes[0])?, files(processes[1])?],
            memory_kb: [memory_kb(processes[0])?, memory_kb(processes[1])?],
        })
    }

    /// Asserts that usage grew by no more than the given amounts.
    pub(crate) fn expect_within(&self, before: &Self, files: usize, memory_kb: [u64; 2]) -> Result<()> {
        for process in 0..2 {
            ensure!(
                self.files[process] <= before.files[process] + files
                    && self.memory_kb[process] <= before.memory_kb[process] + memory_kb[process],
                "{before:?} became {self:?}, {files} files and {memory_kb:?} kB more are allowed"
            );
        }
        Ok(())
    }
}

/// Returns a process's anonymous memory. File mappings are excluded because the kernel may drop them.
fn memory_kb(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss_Anon:"));
    Ok(line
        .context("no Pss_Anon")?
        .trim()
        .trim_end_matches(" kB")
        .parse()?)
}
