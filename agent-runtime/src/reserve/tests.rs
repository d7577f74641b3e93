//! Tests of the shared limits against directories that imitate `/proc` and both versions of cgroups.

use std::fmt::Display;
use std::fs;

use shoal_run_dir::request::{Cgroup, Hierarchy};

use super::*;

const START: SystemTime = SystemTime::UNIX_EPOCH;
/// The limits of a host with 4 GiB and 32,768 process IDs.
const MEMORY: u64 = 3840 * MIB;
const PROCESSES: u64 = 29_492;
const V1_NO_LIMIT: &str = "9223372036854771712";

struct FakeHost {
    root: tempfile::TempDir,
    v2: bool,
}

impl FakeHost {
    fn new(v2: bool) -> Self {
        let root = tempfile::tempdir().unwrap();
        let host = Self { root, v2 };
        host.write("proc/meminfo", "MemTotal:        4194304 kB\nMemFree: 1 kB");
        host.write("proc/sys/kernel/pid_max", 32_768);
        host.write("proc/sys/kernel/threads-max", 60_000);
        host.write(&host.memory_file(), if v2 { "max" } else { V1_NO_LIMIT });
        host.write("parent/pids.max", "max");
        host
    }

    fn reserve(&self, reserved_memory: Option<u64>) -> NodeReserve {
        let container = Cgroup {
            path: "/parent/container".to_owned(),
            v2: self.v2,
            hierarchies: vec![Hierarchy {
                mount_point: self.root.path().to_owned(),
                controllers: vec!["memory".to_owned(), "pids".to_owned()],
            }],
        };
        NodeReserve::new(ParentCgroup::of(&container), &self.path("proc"), reserved_memory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, value: impl Display) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), format!("{value}\n")).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap().trim().to_owned()
    }

    fn memory_file(&self) -> String {
        format!("parent/{}", oom::limit_file(self.v2))
    }

    fn limits(&self) -> [Option<u64>; 2] {
        let limits = [self.read(&self.memory_file()), self.read("parent/pids.max")];
        limits.map(|text| {
            if text == V1_NO_LIMIT {
                None
            } else {
                text.parse().ok()
            }
        })
    }

    fn set_usage(&self, memory: u64, processes: u64) {
        let prefix = if self.v2 { "" } else { "total_" };
        let stat = format!("{prefix}inactive_anon {memory}\n{prefix}active_file {MEMORY}");
        self.write("parent/memory.stat", stat);
        self.write("parent/pids.current", processes);
    }
}

fn check(reserve: &NodeReserve, now: SystemTime) -> Vec<String> {
    reserve.check(now);
    let problems = reserve.problems().borrow().clone();
    problems.into_iter().map(|problem| problem.description).collect()
}

#[test]
fn limits_follow_the_host_and_the_enclosing_cgroup() {
    for v2 in [false, true] {
        let host = FakeHost::new(v2);
        let reserve = host.reserve(None);
        reserve.enforce();
        assert_eq!(host.limits(), [Some(MEMORY), Some(PROCESSES)]);
        host.write("memory.max", 2048 * MIB);
        host.write("memory.stat", format!("hierarchical_memory_limit {}", 2048 * MIB));
        host.write("pids.max", 4096);
        assert!(check(&reserve, START).is_empty());
        assert_eq!(host.limits(), [Some(1792 * MIB), Some(3072)]);
    }
}

#[test]
fn a_limit_waits_until_running_containers_fit() {
    for v2 in [false, true] {
        let host = FakeHost::new(v2);
        let reserve = host.reserve(None);
        host.set_usage(MEMORY - MIB, PROCESSES + 1);
        let problems = check(&reserve, START);
        assert_eq!(host.limits(), [None, None]);
        assert_eq!(problems.len(), 2);
        assert!(
            problems
                .iter()
                .all(|text| text.contains("applies once they use less"))
        );
        host.set_usage(MEMORY / 2, 100);
        assert!(check(&reserve, START).is_empty());
        assert_eq!(host.limits(), [Some(MEMORY), Some(PROCESSES)]);
    }
}

#[test]
fn cgroup_v2_gets_no_limit_below_its_file_cache() {
    let host = FakeHost::new(true);
    let reserve = host.reserve(None);
    host.write("parent/memory.current", MEMORY + MIB);
    host.write("parent/memory.reclaim", "");
    assert_eq!(check(&reserve, START).len(), 1);
    assert_eq!(host.limits()[0], None);
    assert_eq!(host.read("parent/memory.reclaim"), (193 * MIB).to_string());
}

#[test]
fn a_reached_limit_is_not_raised_and_is_a_problem_for_a_while() {
    for v2 in [false, true] {
        let host = FakeHost::new(v2);
        let reserve = host.reserve(None);
        reserve.enforce();
        host.set_usage(MEMORY, PROCESSES);
        let expected = [
            "tasks have reached their shared limit of 3840MiB of memory",
            "tasks have reached their shared limit of 29492 processes and threads",
        ];
        assert_eq!(check(&reserve, START), expected);
        assert_eq!(host.limits(), [Some(MEMORY), Some(PROCESSES)]);
        host.set_usage(0, 0);
        assert_eq!(check(&reserve, START + PROBLEM_DURATION / 2), expected);
        assert!(check(&reserve, START + PROBLEM_DURATION).is_empty());
    }
}

#[test]
fn only_kills_for_the_nodes_memory_are_its_problem() {
    let host = FakeHost::new(true);
    let reserve = host.reserve(None);
    assert!(check(&reserve, START).is_empty());
    host.write("parent/memory.events", "oom 1\noom_kill 1");
    host.write("parent/limited/memory.events", "oom 1\noom_kill 1");
    assert!(check(&reserve, START).is_empty());
    host.write("parent/victim/memory.events", "oom 0\noom_kill 1");
    assert_eq!(check(&reserve, START).len(), 1);
    assert!(check(&reserve, START + PROBLEM_DURATION).is_empty());
    // The last container takes the parent with it.
    fs::remove_dir_all(host.path("parent")).unwrap();
    reserve.record_kill(START + PROBLEM_DURATION);
    assert_eq!(check(&reserve, START + PROBLEM_DURATION).len(), 1);
}

#[test]
fn a_missing_controller_is_skipped_and_a_failure_is_reported() {
    let host = FakeHost::new(true);
    let reserve = host.reserve(None);
    fs::remove_file(host.path("parent/memory.max")).unwrap();
    assert!(check(&reserve, START).is_empty());
    assert_eq!(host.read("parent/pids.max"), PROCESSES.to_string());
    fs::create_dir(host.path("parent/memory.max")).unwrap();
    let problems = check(&reserve, START);
    assert!(problems[0].contains("cannot set"), "{problems:?}");
}

#[test]
fn the_setting_removes_the_limit_or_is_reported_as_too_large() {
    for (v2, no_limit) in [(false, "-1"), (true, "max")] {
        let host = FakeHost::new(v2);
        let problems = check(&host.reserve(Some(4096 * MIB)), START);
        assert!(problems[0].contains("at most 3072MiB"), "{problems:?}");
        assert_eq!(host.limits()[0], Some(MEMORY));
        assert!(check(&host.reserve(Some(0)), START).is_empty());
        assert_eq!(host.read(&host.memory_file()), no_limit);
    }
}

#[test]
fn cgroup_v1_blames_a_limit_only_if_no_other_was_reached() {
    let host = FakeHost::new(false);
    let file = host.path("parent/container/memory.oom_control");
    assert_eq!(OomCause::read(&file), OomCause::Unknown);
    host.write("parent/container/memory.oom_control", "oom_kill 1");
    host.write("parent/container/memory.limit_in_bytes", 512 * MIB);
    host.write("parent/memory.limit_in_bytes", MEMORY);
    for (own_peak, shared_peak, cause) in [
        (512 * MIB, 600 * MIB, OomCause::OwnLimit),
        (400 * MIB, MEMORY, OomCause::Node),
        (512 * MIB, MEMORY, OomCause::Unknown),
    ] {
        host.write("parent/container/memory.max_usage_in_bytes", own_peak);
        host.write("parent/memory.max_usage_in_bytes", shared_peak);
        assert_eq!(OomCause::read(&file), cause);
    }
}
