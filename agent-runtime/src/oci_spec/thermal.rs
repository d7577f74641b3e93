//! Finds the CPUs' thermal counters, which containers must not read.
//!
//! Like `/proc/interrupts`, they are a side channel that shows what other containers compute (GHSA-6fw5-f8r9-fgfm).

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// Returns the directories of this host's counters. Most virtual machines have none.
pub(super) fn counter_paths() -> impl Iterator<Item = &'static str> {
    static PATHS: LazyLock<Vec<String>> = LazyLock::new(|| find(Path::new("/sys/devices/system/cpu")));
    PATHS.iter().map(String::as_str)
}

fn find(cpus: &Path) -> Vec<String> {
    let entries = fs::read_dir(cpus).into_iter().flatten().flatten();
    let mut paths: Vec<String> = entries
        .map(|entry| entry.path().join("thermal_throttle"))
        .filter(|path| path.exists())
        .map(|path| path.display().to_string())
        .collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_counters_that_exist() {
        let cpus = tempfile::tempdir().unwrap();
        let expected =
            ["cpu0", "cpu12"].map(|cpu| format!("{}/{cpu}/thermal_throttle", cpus.path().display()));
        for path in &expected {
            fs::create_dir_all(path).unwrap();
        }
        fs::create_dir(cpus.path().join("cpu1")).unwrap();
        fs::write(cpus.path().join("online"), "0-12\n").unwrap();
        assert_eq!(find(cpus.path()), expected);
        assert!(find(&cpus.path().join("missing")).is_empty());
    }
}
