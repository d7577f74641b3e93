//! Scenarios with third-party libraries and tools that use Docker's API.
//!
//! The scenarios of the libraries and Ansible are the JavaScript, Python and YAML files in this directory.
//! Each client gets a new node outside a cluster, with `busybox:1` as its only image.

mod devcontainers;

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, api_command, clients, install_docker_plugins};
use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

/// Time limit for one run of a client, in the syntax of timeout(1).
const CLIENT_TIMEOUT: &str = "10m";

#[test]
fn dockerode() -> Result<()> {
    node_scenarios("dockerode", "dockerode.test.js")
}

#[test]
fn testcontainers_for_node() -> Result<()> {
    node_scenarios("tc-node", "testcontainers.test.js")
}

#[test]
fn testcontainers_for_python() -> Result<()> {
    let host = new_node("tc-python")?;
    let mut pytest = python(&host, "python")?;
    pytest.args(["-m", "pytest", "-p", "no:cacheprovider", "--timeout=120"]);
    stdout(&host, pytest.arg(scenario("test_testcontainers.py")))?;
    host.finish()
}

#[test]
fn a_second_ansible_run_changes_nothing() -> Result<()> {
    let host = new_node("ansible")?;
    let mut playbook = python(&host, "ansible")?;
    playbook
        .args(["-m", "ansible", "playbook", "--diff", "--inventory=localhost,"])
        .arg("--connection=local")
        .arg(scenario("playbook.yaml"))
        .env("ANSIBLE_PIPELINING", "true")
        .env("ANSIBLE_PYTHON_INTERPRETER", "python3");
    let first = stdout(&host, &mut playbook)?;
    let tasks = recap(&first, "ok=")?;
    ensure!(tasks > 0 && recap(&first, "changed=")? == tasks, "{first}");
    let second = stdout(&host, &mut playbook)?;
    let counts = (recap(&second, "ok=")?, recap(&second, "changed=")?);
    ensure!(counts == (tasks, 0), "{second}");
    host.finish()
}

/// Returns a number from the summary at the end of Ansible's output.
fn recap(output: &str, prefix: &str) -> Result<usize> {
    let mut words = output.split_whitespace().rev();
    let number = words.find_map(|word| word.strip_prefix(prefix));
    Ok(number.with_context(|| format!("no summary: {output}"))?.parse()?)
}

fn node_scenarios(name: &str, file: &str) -> Result<()> {
    let host = new_node(name)?;
    let mut node = node(&host)?;
    node.args(["--test", "--test-force-exit", "--test-timeout=120000"]);
    stdout(&host, node.arg(scenario(file)))?;
    host.finish()
}

fn new_node(name: &str) -> Result<Host> {
    let options = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new(name, options)?;
    host.start_daemon()?;
    host.load_busybox()?;
    install_docker_plugins(&host)?;
    Ok(host)
}

fn scenario(file: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
    dir.join(file)
}

/// Returns the absolute path of a file that `cargo xtask clients --all` installs.
fn installed(path: &str) -> Result<PathBuf> {
    let found = clients().join(path).canonicalize();
    found.with_context(|| format!("{path} is missing: run `cargo xtask clients --all`"))
}

fn node(host: &Host) -> Result<Command> {
    let mut command = client_command(host, installed("node/runtime/bin/node")?);
    command.env("NODE_PATH", installed("npm/node_modules")?);
    Ok(command)
}

/// Returns a Python command that can import the packages of this client.
fn python(host: &Host, client: &str) -> Result<Command> {
    let mut command = client_command(host, "python3");
    command
        .env("PYTHONPATH", installed(client)?.join("packages"))
        .env("PYTHONPYCACHEPREFIX", host.dir().join("bytecode"));
    Ok(command)
}

fn client_command(host: &Host, program: impl AsRef<OsStr>) -> Command {
    let mut command = api_command(host, "timeout");
    command
        .arg(CLIENT_TIMEOUT)
        .arg(program)
        .env_remove("DOCKER_BUILDKIT")
        .env("HOME", host.dir())
        .env("TMPDIR", host.dir())
        .env("LC_ALL", "C.UTF-8")
        .env("TESTCONTAINERS_RYUK_DISABLED", "true")
        // Testcontainers looks for a gateway instead if the tests themselves run in a container.
        .env("TESTCONTAINERS_HOST_OVERRIDE", "127.0.0.1")
        .env("TESTCONTAINERS_CONNECTION_MODE", "docker_host");
    command
}

/// Runs a client, which must succeed, and returns its stdout.
fn stdout(host: &Host, command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        output.status.success(),
        "{}\n{stdout}\n{}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr),
        host.daemon_log()
    );
    Ok(stdout)
}
