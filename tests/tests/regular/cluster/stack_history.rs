//! `stack history` lists a stack's deploys, and `stack rollback` reapplies one without its files. `service
//! rollback` does the same for one service, and `events` reports a stack's removal.

use super::compose_file;
use anyhow::{Result, ensure};
use shoal_tests::{Host, json_lines, text};
use std::fs;

const STACK: &str = "
secrets: { password: { file: ./password } }
services:
  web: &web
    image: busybox:1
    command: [sleep, '100000']
    network_mode: none
    stop_signal: SIGKILL
    environment: { COLOR: red }
    secrets: [password]
    deploy: { replicas: 1, update_config: { monitor: 100ms } }
";

fn deploy(host: &Host, stack: &str, password: &str) -> Result<String> {
    fs::write(host.dir().join("password"), password)?;
    host.shoal(&[
        "stack",
        "deploy",
        "-q",
        "--prune",
        "-c",
        &compose_file(host, stack)?,
        "app",
    ])
}

/// Returns one column of the history, newest first.
fn history(host: &Host, column: &str) -> Result<Vec<String>> {
    let rows = json_lines(&host.shoal(&["stack", "history", "--format", "json", "app"])?)?;
    Ok(rows.iter().map(|row| text(row, column)).collect())
}

fn expect_running(host: &Host, service: &str, expected: &str) -> Result<()> {
    let task = &host.running(service, 1)?[0];
    let found = host.shoal(&[
        "exec",
        task,
        "sh",
        "-c",
        "echo $COLOR $(cat /run/secrets/password)",
    ])?;
    ensure!(found.trim() == expected, "{found}");
    Ok(())
}

fn expect_rollback_error(host: &Host, flags: &[&str], expected: &str) -> Result<()> {
    let error = host.shoal_fails(1, &[&["stack", "rollback", "app"], flags].concat())?;
    ensure!(error.contains(expected), "{error}");
    Ok(())
}

#[test]
fn a_rollback_restores_services_and_secrets() -> Result<()> {
    let mut host = Host::with_busybox("stack-rollback")?;
    deploy(&host, STACK, "first")?;
    expect_rollback_error(&host, &[], "has no earlier revision")?;
    deploy(
        &host,
        &(STACK.replace("red", "blue") + "  extra: *web\n"),
        "second",
    )?;
    host.restart_daemon()?;
    let changes = &history(&host, "Changes")?[0];
    ensure!(
        ["extra (added)", "COLOR", "content of secrets"]
            .iter()
            .all(|part| changes.contains(part)),
        "{changes}"
    );

    let plan = host.shoal(&["stack", "rollback", "--plan", "--prune", "app"])?;
    ensure!(plan.contains("Would remove service app_extra"), "{plan}");
    ensure!(history(&host, "Status")? == ["current", "previous"]);
    host.shoal(&["stack", "rollback", "-q", "--prune", "app"])?;
    expect_running(&host, "app_web", "red first")?;
    host.shoal_fails(1, &["service", "inspect", "app_extra"])?;

    host.shoal(&["stack", "rollback", "-q", "--to=2", "app"])?;
    expect_running(&host, "app_web", "blue second")?;
    expect_running(&host, "app_extra", "blue second")?;
    expect_rollback_error(&host, &["--to=4"], "is at revision 4 already")?;
    host.finish()
}

#[test]
fn history_keeps_five_revisions_but_no_removed_secret() -> Result<()> {
    let host = Host::with_busybox("stack-history")?;
    let idle = STACK.replace("replicas: 1", "replicas: 0");
    for number in 1..=7 {
        deploy(&host, &idle, &number.to_string())?;
    }
    // A deploy that only reverts a manual change does not add a history entry.
    host.shoal(&["service", "update", "-d", "--label-add=by=hand", "app_web"])?;
    deploy(&host, &idle, "7")?;
    let numbers = history(&host, "Revision")?;
    ensure!(numbers == ["8", "6", "5", "4", "3", "2"], "{numbers:?}");
    expect_rollback_error(&host, &["--to=1"], "has no revision 1")?;
    host.shoal(&["stack", "rollback", "-q", "--to=2", "app"])?;
    deploy(&host, &idle.replace("[password]", "[]"), "unused")?;
    expect_rollback_error(&host, &[], "\"app_password\" had in revision 9 is no longer kept")?;
    host.finish()
}

#[test]
fn a_service_returns_to_a_numbered_revision_with_its_secret() -> Result<()> {
    let host = Host::with_busybox("service-rollback")?;
    for (color, password) in [("red", "first"), ("blue", "second"), ("green", "second")] {
        let stack = STACK.replace("COLOR: red", &format!("COLOR: {color}"));
        deploy(&host, &stack, password)?;
    }
    let error = host.shoal_fails(1, &["service", "rollback", "--to=9", "app_web"])?;
    ensure!(error.contains("revision 9"), "{error}");
    host.shoal(&["service", "rollback", "-q", "--to=1", "app_web"])?;
    expect_running(&host, "app_web", "red first")?;
    host.finish()
}

#[test]
fn events_keep_stack_name_until_last_task_is_gone() -> Result<()> {
    let host = Host::with_busybox("stack-events")?;
    let dependent = STACK.to_owned() + "  front: { <<: *web, depends_on: [web] }\n";
    deploy(&host, &dependent, "first")?;
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    let args =
        "events --since=1h --until=0s --filter=stack=app --filter=type=task --filter=event=die --format";
    let args: Vec<_> = args.split(' ').chain(["{{.Actor.Attributes.name}}"]).collect();
    let ended = host.shoal(&args)?;
    ensure!(ended == "app_front.1\napp_web.1\n", "{ended}");
    host.finish()
}
