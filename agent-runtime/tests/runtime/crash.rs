//! Crash tests: at each crash point of create, start, exec, exit and remove, the process is killed with
//! SIGKILL and the next daemon must recover.
//!
//! The test runs a child process (the driver) that acts as the daemon for one container's lifecycle. A second
//! container (the bystander) runs throughout and must be unaffected. The test checks what the driver
//! observed, what the next daemon finds, and that nothing leaks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use shoal_agent_runtime::{
    AttachSpec, ContainerId, ContainerSpec, ContainerState, ExecSpec, Network, PinnedImage, Runtime,
    RuntimeConfig, Signal,
};
use shoal_run_dir::crash;

use crate::world::{DEADLINE, World, clean_up, fresh_id, leftovers, read_log, run_daemon};

/// Script of the container that must survive every crash. It prints a counter, so that a lost line is
/// detected. `read` on an empty pipe pauses without spawning a process.
const BYSTANDER: &str = "i=0; sleep 100000 | while true; do echo line $i; i=$((i+1)); read -t 0.05; done";
/// Script of the container under test. It exits with code 5 on SIGTERM.
const SUBJECT: &str = "trap 'echo bye; exit 5' TERM; echo ready; while true; do sleep 0.02; done";
/// Command of the exec process. The unusual duration identifies it in `/proc`.
const EXEC: [&str; 2] = ["sleep", "43217"];

/// Environment variables that configure the driver.
const DIRECTORY: &str = "SHOAL_TEST_DIRECTORY";
const TAG: &str = "SHOAL_TEST_TAG";
const DIGEST: &str = "SHOAL_TEST_DIGEST";
const ID: &str = "SHOAL_TEST_ID";

fn script_spec(id: ContainerId, digest: &str, script: &str) -> ContainerSpec {
    let image = PinnedImage {
        reference: "busybox:test".to_owned(),
        digest: digest.to_owned(),
    };
    let mut spec = ContainerSpec::new(id, image, Network::None);
    spec.command = Some(["sh", "-c", script].map(str::to_owned).to_vec());
    spec
}

/// Acts as the daemon when [`recovers_from_every_crash_point`] spawns it. Does nothing in a normal test run.
#[test]
fn driver() {
    let Some(directory) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let directory = PathBuf::from(directory);
    let mut config = crate::world::config(&directory);
    config.tag = std::env::var(TAG).unwrap();
    let id: ContainerId = std::env::var(ID).unwrap().parse().unwrap();
    let spec = script_spec(id.clone(), &std::env::var(DIGEST).unwrap(), SUBJECT);
    let outcome = directory.join("outcome");
    let record = |line: String| {
        let previous = fs::read_to_string(&outcome).unwrap_or_default();
        fs::write(&outcome, format!("{previous}{line}\n")).unwrap();
    };
    run_daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        let created = runtime.create(spec).await;
        record(created.map_or_else(
            |error| format!("create failed: {error}"),
            |()| "created".to_owned(),
        ));
        let attached = runtime.attach(&id, AttachSpec::default()).await;
        record(attached.map_or_else(
            |error| format!("attach failed: {error}"),
            |_dropped| "attached".to_owned(),
        ));
        let started = runtime.start(&id).await;
        let runs = started.is_ok();
        record(started.map_or_else(|error| format!("start failed: {error}"), |_| "started".to_owned()));
        if runs {
            wait_until(|| read_log(&config, &id).contains("ready")).await;
            record(exec(&runtime, &id).await);
            let _may_have_ended = runtime.kill(&id, Signal::TERM).await;
        }
        if let Ok(exit) = runtime.wait(&id).await {
            record(format!("ended {} {:?}", exit.code, exit.reason));
        }
        record(format!("removed {:?}", runtime.remove(&id).await));
    });
}

async fn exec(runtime: &Runtime, id: &ContainerId) -> String {
    let args = EXEC.map(str::to_owned).to_vec();
    let spec = ExecSpec {
        args,
        env: Vec::new(),
        workdir: None,
        user: None,
        privileged: false,
        tty: None,
        stdin: false,
    };
    match runtime.exec(id, spec).await {
        Err(error) => format!("exec failed: {error}"),
        Ok(mut session) => {
            let _may_have_ended = session.control.signal(Signal::KILL).await;
            format!("exec ended {:?}", session.exit.wait().await)
        }
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "timed out waiting for a condition");
        tokio::task::yield_now().await;
    }
}

struct CrashFixture {
    config: RuntimeConfig,
    directory: tempfile::TempDir,
    digest: String,
    bystander: ContainerId,
}

impl Drop for CrashFixture {
    fn drop(&mut self) {
        clean_up(&self.config);
    }
}

#[test]
fn recovers_from_every_crash_point() {
    let fixture = CrashFixture::new();
    let before = run_daemon(fixture.bystander());
    for point in crash::POINTS {
        let id = fresh_id();
        let outcomes = fixture.drive(point, &id);
        check_outcomes(point, &outcomes);
        run_daemon(fixture.check_recovery(point, &id, &outcomes));
        assert_eq!(
            run_daemon(fixture.bystander()),
            before,
            "{point}: the bystander was disturbed"
        );
    }
    let log = read_log(&fixture.config, &fixture.bystander);
    for (number, line) in log.lines().enumerate() {
        assert_eq!(line, format!("line {number}"), "the bystander's log has a gap");
    }
    run_daemon(async {
        let runtime = Runtime::open(fixture.config.clone()).await.unwrap();
        runtime.remove(&fixture.bystander).await.unwrap();
    });
    assert_eq!(leftovers(&fixture.config), Vec::<String>::new());
}

impl CrashFixture {
    fn new() -> Self {
        let bystander = fresh_id();
        run_daemon(async {
            let (config, directory, digest) = World::new().await.into_parts();
            let runtime = Runtime::open(config.clone()).await.unwrap();
            runtime
                .create(script_spec(bystander.clone(), &digest, BYSTANDER))
                .await
                .unwrap();
            runtime.start(&bystander).await.unwrap();
            Self {
                config,
                directory,
                digest,
                bystander,
            }
        })
    }

    async fn bystander(&self) -> (Option<u32>, Option<std::time::SystemTime>) {
        let runtime = Runtime::open(self.config.clone()).await.unwrap();
        let all = runtime.list().await.unwrap();
        let status = all.iter().find(|status| status.id == self.bystander).unwrap();
        assert_eq!(status.state, ContainerState::Running);
        (status.pid, status.started_at)
    }

    /// Runs the driver with a crash injected at `point`, and returns the outcomes that it recorded.
    fn drive(&self, point: &str, id: &ContainerId) -> String {
        let outcome = self.directory.path().join("outcome");
        let _may_not_exist = fs::remove_file(&outcome);
        let trigger = self.config.run_dir.join(crash::FILE);
        fs::write(&trigger, point).unwrap();
        let mut driver = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crash::driver", "--nocapture", "--quiet"])
            .env(DIRECTORY, self.directory.path())
            .env(TAG, &self.config.tag)
            .env(DIGEST, &self.digest)
            .env(ID, id.as_str())
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        let status = driver.wait().unwrap();
        let outcomes = fs::read_to_string(&outcome).unwrap_or_default();
        assert!(!trigger.exists(), "{point} was never reached: {outcomes}");
        assert_eq!(
            status.success(),
            !point.starts_with("shoald."),
            "{point}: {status} {outcomes}"
        );
        outcomes
    }

    /// Checks the state that the next daemon finds, and that it can remove the container.
    async fn check_recovery(&self, point: &str, id: &ContainerId, outcomes: &str) {
        let runtime = Runtime::open(self.config.clone()).await.unwrap();
        let all = runtime.list().await.unwrap();
        let state = all
            .iter()
            .find(|status| status.id == *id)
            .map(|status| status.state.clone());
        match point {
            "shoald.create.6-created" | "shoald.attach.1-attached" | "shoald.start.1-asked" => {
                assert_eq!(state, Some(ContainerState::Created), "{point}");
                runtime.start(id).await.unwrap();
            }
            "shoald.start.2-started" | "shoald.exec.1-asked" | "shoald.exec.2-started" => {
                assert_eq!(state, Some(ContainerState::Running), "{point}");
                wait_until(|| !exec_is_running()).await;
                wait_until(|| read_log(&self.config, id).contains("ready")).await;
                runtime.kill(id, Signal::TERM).await.unwrap();
                assert_eq!(runtime.wait(id).await.unwrap().code, 5, "{point}");
                assert_eq!(read_log(&self.config, id), "ready\nbye\n", "{point}");
            }
            "shoald.remove.1-asked" => assert!(
                matches!(state, Some(ContainerState::Exited(_))),
                "{point} {state:?}"
            ),
            _ if point.starts_with("shoald.create") => assert_eq!(state, None, "{point}"),
            _ if !point.starts_with("shoald.") => assert_eq!(state, None, "{point}: {outcomes}"),
            _ => {}
        }
        runtime.remove(id).await.unwrap();
        let left: Vec<String> = leftovers(&self.config)
            .into_iter()
            .filter(|remain| remain.contains(id.as_str()))
            .collect();
        assert_eq!(left, Vec::<String>::new(), "{point}");
    }
}

/// Checks the outcomes that a surviving daemon recorded for a crash at `point`.
fn check_outcomes(point: &str, outcomes: &str) {
    let expected: &[&str] = match point {
        _ if point.starts_with("shoald.") => return,
        _ if point.starts_with("spawn.create.") || point.starts_with("shim.create.") => &["create failed"],
        _ if point.starts_with("shim.attach.") => &["created", "attach failed", "ended 137 ShimLost"],
        _ if point.starts_with("shim.start.") => &["created", "start failed", "ended 137 ShimLost"],
        _ if point.starts_with("spawn.start.") => &["created", "start failed", "ended"],
        _ if point.starts_with("shim.exec.") => &["started", "exec failed", "ended 137 ShimLost"],
        _ if point.starts_with("spawn.exec.") => &["started", "exec failed", "ended 5 Exited"],
        // Before Linux 6.15, the exit status of a process reaped by another parent is lost.
        "shim.exit.1-ended" if !kernel_reports_reaped_status() => {
            &["exec ended Ok(137)", "ended 137 ShimLost"]
        }
        _ => &["exec ended Ok(137)", "ended 5 Exited"],
    };
    for text in expected.iter().chain(&["removed Ok"]) {
        assert!(
            outcomes.contains(text),
            "{point}: expected {text:?} in {outcomes}"
        );
    }
}

fn kernel_reports_reaped_status() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release.split('.').map_while(|part| part.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(6), Some(15))
}

fn exec_is_running() -> bool {
    let needle = EXEC.join("\0");
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| fs::read(Path::new(&process.path()).join("cmdline")).ok());
    lines
        .map(|line| String::from_utf8_lossy(&line).into_owned())
        .any(|line| line.contains(&needle))
}
