//! Compose's `post_start` and `pre_stop` hooks.

use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};

/// A program that logs when it receives SIGTERM.
const PROGRAM: &str =
    r#"[sh, -c, "trap 'echo stopped >> /shared/log; exit 0' TERM; while :; do sleep 0.05; done"]"#;

/// A host with a directory shared between its containers and the test.
struct Fixture {
    host: Host,
    shared: PathBuf,
}

impl Fixture {
    fn new(name: &str) -> Result<Self> {
        let host = Host::with_busybox(name)?;
        let shared = host.dir().join("shared");
        fs::create_dir(&shared)?;
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o777))?;
        // Create the log world-writable, since hooks run as different users.
        fs::write(shared.join("log"), "")?;
        fs::set_permissions(shared.join("log"), fs::Permissions::from_mode(0o666))?;
        Ok(Self { host, shared })
    }

    /// Deploys the service `app_it` with these extra lines.
    fn deploy(&self, flags: &[&str], command: &str, lines: &str) -> Result<()> {
        let shared = self.shared.display();
        let file = format!(
            "services:\n  it:\n    image: busybox:1\n    network_mode: none\n    volumes: ['{shared}:/shared']\n    \
             command: {command}\n{lines}"
        );
        let path = self.host.dir().join("compose.yaml");
        fs::write(&path, file)?;
        let path = path.display().to_string();
        let args = ["stack", "deploy", "-c", &path, "app"];
        self.host.shoal(&[&args, flags].concat())?;
        Ok(())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.shared.join("log")).unwrap_or_default()
    }

    fn wait_log(&self, expect: &str) -> Result<()> {
        until(&format!("the log to be {expect:?}"), WAIT_TIMEOUT, || {
            ensure!(self.log() == expect, "{:?}", self.log());
            Ok(())
        })
    }
}

#[test]
fn hooks_run_on_start_stop_and_update() -> Result<()> {
    let fixture = Fixture::new("hooks")?;
    let hooks = r#"
    user: "1000"
    environment: {WHO: app}
    post_start:
      - command: sh -c 'echo "$$WHO $$MORE $$(id -u) $$PWD" >> /shared/log'
        environment: {MORE: more}
        user: root
        working_dir: /tmp
      - command: sh -c 'grep CapEff /proc/self/status > /shared/caps; id -u >> /shared/log'
        user: "0:0"
        privileged: true
    pre_stop:
      - command: sh -c 'echo last "$$(id -u)" >> /shared/log'
"#;
    fixture.deploy(&[], PROGRAM, hooks)?;
    let up = "app more 0 /tmp\n0\n";
    ensure!(fixture.log() == up, "{}", fixture.log());
    let first = fs::read_to_string("/proc/self/status")?;
    let host_caps = first.lines().find(|line| line.starts_with("CapEff"));
    let hook_caps = fs::read_to_string(fixture.shared.join("caps"))?;
    ensure!(
        host_caps == hook_caps.lines().next(),
        "{hook_caps}, the machine's root has {host_caps:?}"
    );

    let shown = fixture.host.shoal(&[
        "service",
        "inspect",
        "-f",
        "{{json .Spec.TaskTemplate.ContainerSpec.PreStop}}",
        "app_it",
    ])?;
    let cmd = r#"[{"Cmd":["sh","-c","echo last \"$(id -u)\" >> /shared/log"]}]"#;
    ensure!(shown.trim() == cmd, "{shown}");

    fixture
        .host
        .shoal(&["service", "update", "-q", "--env-add", "WHO=next", "app_it"])?;
    let down = "last 1000\nstopped\n";
    fixture.wait_log(&format!("{up}{down}next more 0 /tmp\n0\n"))?;
    fixture
        .host
        .shoal(&["service", "rm", "--detach=false", "app_it"])?;
    fixture.wait_log(&format!("{up}{down}next more 0 /tmp\n0\n{down}"))?;
    fixture.host.finish()
}

#[test]
fn failing_hook_fails_task_and_normal_exit_skips_pre_stop() -> Result<()> {
    let fixture = Fixture::new("hook-fails")?;
    let failing = r#"
    restart: "no"
    post_start:
      - command: sh -c 'echo no such thing >&2; exit 3'
      - command: sh -c 'echo never >> /shared/log'
"#;
    fixture.deploy(&["-d"], PROGRAM, failing)?;
    let task = fixture.host.wait_ended("app_it", "Failed")?;
    let error = text(&task, "Error");
    let expect = "post_start[0] (sh -c echo no such thing >&2; exit 3) exited with code 3: no such thing";
    ensure!(error.contains(expect), "{error}");
    ensure!(fixture.log() == "stopped\n", "{}", fixture.log());

    fs::remove_file(fixture.shared.join("log"))?;
    let alone = r#"
    restart: "no"
    pre_stop:
      - command: sh -c 'echo never >> /shared/log'
"#;
    fixture.deploy(&["-d"], "[sh, -c, 'echo ran >> /shared/log']", alone)?;
    fixture.host.wait_ended("app_it", "Complete")?;
    ensure!(fixture.log() == "ran\n", "{}", fixture.log());
    fixture.host.finish()
}

#[test]
fn only_interrupted_hooks_rerun_after_daemon_restart() -> Result<()> {
    let mut fixture = Fixture::new("hook-restart")?;
    let hooks = r#"
    post_start:
      - command: sh -c 'echo begin >> /shared/log; until [ -e /shared/go ]; do sleep 0.05; done; echo end >> /shared/log'
    pre_stop:
      - command: sh -c 'echo last >> /shared/log'
"#;
    fixture.deploy(&["-d"], PROGRAM, hooks)?;
    fixture.wait_log("begin\n")?;
    until("service why to name the hook", WAIT_TIMEOUT, || {
        let why = fixture.host.shoal(&["service", "why", "app_it"])?;
        ensure!(why.contains("hook") && why.contains("post_start"), "{why}");
        Ok(())
    })?;
    fixture.host.kill_daemon()?;
    fixture.host.start_daemon()?;
    fixture.wait_log("begin\nbegin\n")?;
    fs::write(fixture.shared.join("go"), "")?;
    fixture.host.wait_running("app_it", 1)?;
    fixture.host.restart_daemon()?;
    fixture
        .host
        .shoal(&["service", "rm", "--detach=false", "app_it"])?;
    fixture.wait_log("begin\nbegin\nend\nlast\nstopped\n")?;
    fixture.host.finish()
}

#[test]
fn pre_stop_runs_when_the_machine_shuts_down() -> Result<()> {
    let mut fixture = Fixture::new("shutdown")?;
    fixture.deploy(
        &[],
        PROGRAM,
        "    pre_stop: [{command: [sh, -c, 'echo saved >> /shared/log']}]\n",
    )?;
    fixture.host.kill_daemon()?;
    let host = &fixture.host;
    let mut down = host.command(shoal_tests::dist().join("dev/shoald"));
    let output = down
        .arg("--state-dir")
        .arg(host.state_dir())
        .arg("--run-dir")
        .arg(host.run_dir())
        .arg("down")
        .output()?;
    ensure!(
        fixture.log() == "saved\nstopped\n",
        "{}: {output:?}",
        fixture.log()
    );
    fixture.host.start_daemon()?;
    fixture.host.finish()
}
