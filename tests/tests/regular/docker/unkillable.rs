//! `stop`, `kill` and `rm --force` of both clients, for a process that survives SIGKILL.

use super::docker_command;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Background, Host, SLEEP, WAIT_TIMEOUT, text, until};
use std::{
    io::{BufRead, BufReader, Read},
    process::{Command, Stdio},
};

#[test]
fn commands_fail_while_the_process_survives_sigkill() -> Result<()> {
    let host = Host::with_busybox("unkillable")?;
    let commands = ["rm -f", "stop -t 0", "kill"];
    let mut blockers = Vec::new();
    let mut clients = Vec::new();
    let mut names = Vec::new();
    for (index, command) in commands.iter().enumerate() {
        for client in ["shoal", "docker"] {
            let name = format!("{client}{index}");
            host.shoal(&[&["run", "-d", "--name", &name, "busybox:1"], &SLEEP[..]].concat())?;
            blockers.push(block_exit(&host, &name)?);
            clients.push(spawn(&host, client, &format!("{command} {name}"))?);
            names.push(name);
        }
    }
    host.create("web", &[], &SLEEP)?;
    blockers.push(block_exit(&host, "web.1")?);
    let task = text(&host.wait_running("web", 1)?[0], "ID");
    clients.push(spawn(&host, "shoal", "kill web.1")?);
    clients.push(spawn(&host, "docker", &format!("rm -f web.1.{task}"))?);
    clients.into_iter().try_for_each(expect_still_running)?;

    // Neither a stop nor a removal that has failed lets the next attempt succeed.
    let repeated = names
        .iter()
        .map(|name| spawn(&host, "shoal", &format!("rm -f {name}")));
    let repeated = repeated.collect::<Result<Vec<_>>>()?;
    repeated.into_iter().try_for_each(expect_still_running)?;

    drop(blockers);
    for name in &names {
        host.shoal(&["rm", "-f", name])?;
        host.shoal_fails(1, &["rm", name])?;
    }
    host.finish()
}

#[test]
fn compose_stop_and_kill_fail_while_a_process_survives_sigkill() -> Result<()> {
    let host = Host::with_busybox("unkillable-project")?;
    let file = host.dir().join("compose.yaml");
    let project = "name: shop\nservices: {web: {image: 'busybox:1', command: sleep 1000}}";
    std::fs::write(&file, project)?;
    let compose = format!("compose -f {}", file.display());
    host.shoal(&["compose", "-f", &file.to_string_lossy(), "up", "-d"])?;
    let blocker = block_exit(&host, "shop_web.1")?;
    let stop = spawn(&host, "shoal", &format!("{compose} stop -t 0"))?;
    let kill = spawn(&host, "shoal", &format!("{compose} kill"))?;
    expect_still_running(stop)?;
    expect_still_running(kill)?;
    drop(blocker);
    host.shoal(&["compose", "-f", &file.to_string_lossy(), "stop"])?;
    host.finish()
}

/// Keeps a container's main process from exiting until the result is dropped. The first process of a PID
/// namespace exits only after all others have been reaped, so this adds one whose parent never reaps it.
fn block_exit(host: &Host, container: &str) -> Result<Background> {
    let listed = host.shoal(&["ps", "--format", "{{.Names}} {{.Pid}}"])?;
    let line = listed.lines().find(|line| line.starts_with(container));
    let (_, pid) = line
        .and_then(|line| line.split_once(' '))
        .context(listed.clone())?;
    let mut command = Command::new("nsenter");
    command.args(["--no-fork", "--pid", "--target", pid]);
    command.args(["sh", "-c", "{ echo entered; exec sleep 1000; } & exec sleep 1000"]);
    let mut parent = Background(command.stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(parent.0.stdout.take().context("no output")?).read_line(&mut line)?;
    ensure!(
        line == "entered\n",
        "cannot enter the PID namespace of {container}"
    );
    Ok(parent)
}

/// A command of `shoal` or `docker` that runs in the background.
struct Client {
    line: String,
    process: Background,
}

fn spawn(host: &Host, program: &str, args: &str) -> Result<Client> {
    let words: Vec<_> = args.split(' ').collect();
    let mut command = match program {
        "docker" => docker_command(host, &words),
        _ => host.shoal_command(&words),
    };
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    Ok(Client {
        line: format!("{program} {args}"),
        process: Background(command.spawn()?),
    })
}

fn expect_still_running(client: Client) -> Result<()> {
    let Client { line, mut process } = client;
    let status = until(&format!("the end of `{line}`"), WAIT_TIMEOUT, || {
        process.0.try_wait()?.context("it is still waiting")
    })?;
    let mut printed = String::new();
    let mut stderr = process.0.stderr.take().context("no output")?;
    stderr.read_to_string(&mut printed)?;
    ensure!(
        !status.success() && printed.contains("is still running"),
        "{line}: {status}: {printed}"
    );
    Ok(())
}
