//! Runs docker-py's own integration tests, unmodified.
//!
//! `suite.txt` lists those that pass. The list only grows: a failure of a listed test is a regression.
//! `docs/docker.md` lists the unsupported features.

use super::{api_command, client, docker, docker_with};
use anyhow::{Result, bail, ensure};
use shoal_tests::{Host, HostOptions, Registry, busybox_root};
use std::{fs, thread};

const PASSING: &str = include_str!("suite.txt");

/// Number of hosts that run in parallel. Most of the time is spent waiting for containers.
const HOSTS: usize = 3;

/// Test files that create their own swarm, and so need a host without a cluster.
const SWARM_TESTS: [&str; 3] = ["api_config_test", "api_service_test", "api_swarm_test"];

#[test]
fn the_tests_of_docker_py_pass() -> Result<()> {
    let tests: Vec<&str> = PASSING.lines().collect();
    ensure!(tests.is_sorted(), "suite.txt is not sorted");
    let is_swarm_test = |test: &&str| SWARM_TESTS.iter().any(|file| test.contains(file));
    let (swarm_tests, tests): (Vec<&str>, Vec<&str>) = tests.into_iter().partition(is_swarm_test);
    // Tests of one class share their setup, so keep them together.
    let mut parts = vec![Vec::new(); HOSTS];
    for class in tests.chunk_by(|one, other| class(one) == class(other)) {
        if let Some(least) = parts.iter_mut().min_by_key(|part| part.len()) {
            least.extend(class);
        }
    }
    parts.push(swarm_tests);
    thread::scope(|scope| {
        let runs: Vec<_> = parts
            .iter()
            .enumerate()
            .map(|(number, part)| scope.spawn(move || run(&format!("py{number}"), number < HOSTS, part)))
            .collect();
        let results = runs.into_iter().map(|run| {
            run.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        let failures: Vec<String> = results
            .filter_map(Result::err)
            .map(|error| format!("{error:#}"))
            .collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    })
}

fn class(test: &str) -> &str {
    test.rsplit_once("::").map_or(test, |(class, _)| class)
}

fn run(name: &str, dev: bool, tests: &[&str]) -> Result<()> {
    let mut host = Host::new(
        name,
        HostOptions {
            dev,
            // Some of the tests pull from Docker Hub.
            daemon_args: vec!["--registry-mirror".to_owned(), "http://127.0.0.1:5000".to_owned()],
            ..HostOptions::default()
        },
    )?;
    let registry = Registry::start_with(&host, "library/hello-world:latest")?;
    host.start_daemon()?;
    let root = busybox_root()?;
    docker_with(
        &host,
        &["import", "-c", "CMD [\"sh\"]", "-", "busybox:latest"],
        &root,
    )?;
    for other in ["alpine:3.10", "alpine:latest"] {
        docker(&host, &["tag", "busybox:latest", other])?;
    }
    if dev {
        let mirrored = "127.0.0.1:5000/library/alpine:latest";
        docker(&host, &["tag", "busybox:latest", mirrored])?;
        docker(&host, &["push", mirrored])?;
        docker(&host, &["rmi", mirrored])?;
    }
    // docker-py stores contexts next to this file, or else in the working directory.
    let settings = host.dir().join("docker");
    fs::create_dir_all(&settings)?;
    fs::write(settings.join("config.json"), "{}")?;
    let dir = client("docker-py", "docker-py").canonicalize()?;
    let output = api_command(&host, "env")
        .arg("--chdir")
        .arg(&dir)
        .arg("python3")
        .args([
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            "-q",
            "--tb=short",
            "--timeout=60",
        ])
        .args(tests)
        .env("PYTHONPATH", dir.join("packages"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("DOCKER_TEST_API_VERSION", "1.45")
        .env("HOME", host.dir())
        .output()?;
    if !output.status.success() {
        bail!(
            "{}\n{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    drop(registry);
    host.finish()
}
