//! An operator's work from another machine with a token, what the audit log records of it, and its quota.

use super::{cluster, finish};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, WAIT_TIMEOUT, until};
use std::{io::Read as _, process::Stdio};

const FILE: &str = "/srv/shop/compose.yaml";

const COMPOSE: &str = "
services:
  web:
    image: busybox:1
    command: [sleep, '100000']
    stop_signal: SIGKILL
    environment: {PASSWORD: hunter2}
    volumes: ['./web.conf:/web.conf', './data:/data', 'cache:/cache']
    deploy: {update_config: {monitor: 1ms}}
volumes: {cache: {}}
";

#[test]
fn an_operator_works_in_one_stack_until_removed() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let laptop = lan.client("laptop")?;
    let admin = |line: &str| hosts[0].shoal(&Vec::from_iter(line.split(' ')));
    admin("user create ci --role operator --stack shop")?;
    let token = admin("token create --user ci --expires 1d")?;
    let address = admin("node inspect self --format {{.ManagerStatus.Addr}}")?;
    let command = |line: &str| {
        let mut command = laptop.shoal_command(&Vec::from_iter(line.split(' ')));
        command
            .env("SHOAL_TOKEN", &token)
            .env("SHOAL_HOST", address.trim());
        command
    };
    let expect = |line: &str, succeeds: bool, text: &str| {
        let output = command(line).output()?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.success() == succeeds && printed.contains(text),
            "{line}: {printed}"
        );
        Ok(())
    };
    let deploy = format!("stack deploy -c {FILE} shop");
    laptop.write_file("/srv/shop/web.conf", "shipped ")?;
    laptop.write_file("/srv/shop/data/rows", "seeded")?;
    laptop.write_file(FILE, COMPOSE.replace("cache:/", "/etc:/"))?;
    expect(&deploy, false, "only administrators may use bind mounts")?;
    laptop.write_file(FILE, COMPOSE)?;
    expect(&deploy, true, "Creating service shop_web")?;
    expect(&deploy, true, "Keeping service shop_web")?;
    expect("exec shop_web.1 cat /web.conf /data/rows", true, "shipped seeded")?;
    expect("volume ls --cluster", true, "shop_cache")?;
    expect("cluster join-token worker", false, "needs the role admin")?;

    let mut shell = command("exec -i shop_web.1 cat /web.conf -")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    shell
        .stdout
        .as_mut()
        .context("no output")?
        .read_exact(&mut [0; 8])?;
    admin("user rm ci")?;
    until("the shell to end", WAIT_TIMEOUT, || {
        shell.try_wait()?.context("it still runs")
    })?;
    expect("service ls", false, "revoked")?;

    let log = admin("audit --format {{.User}},{{.Call}},{{.Object}},{{.Result}},{{.Details}}")?;
    for line in [
        "ci,Control/DeployStack,shop,denied,service shop_web: only administrators may use bind mounts",
        "ci,Control/DeployStack,shop,ok,shop_web (created), network shop_default (created)",
        "ci,Exec/Run,shop_web.1,ok,cat",
        "socket:0,Users/RemoveUser,ci,ok,",
    ] {
        ensure!(log.lines().any(|it| it == line), "{line} is not in {log}");
    }
    ensure!(!log.contains("hunter2") && !log.contains(token.trim()), "{log}");
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn a_quota_binds_an_operator_and_the_default_limit_reaches_a_running_task() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let admin = |line: &str| hosts[0].shoal(&Vec::from_iter(line.split(' ')));
    admin("user create ci --role operator --stack shop")?;
    admin("stack quota set shop --memory 100M --replicas 5")?;
    let token = admin("token create --user ci --expires 1d")?;
    let address = admin("node inspect self --format {{.ManagerStatus.Addr}}")?;
    let laptop = lan.client("laptop")?;
    let expect = |line: &str, succeeds: bool, text: &str| {
        let mut command = laptop.shoal_command(&Vec::from_iter(line.split(' ')));
        let output = command
            .env("SHOAL_TOKEN", &token)
            .env("SHOAL_HOST", address.trim())
            .output()?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.success() == succeeds && printed.contains(text),
            "{line}: {printed}"
        );
        Ok(())
    };
    let deploy = format!("stack deploy -c {FILE} shop");
    let file = "services: {web: {image: 'busybox:1', command: [sleep, '100000'], stop_signal: SIGKILL, mem_limit: 64M}}";
    laptop.write_file(FILE, file.replace(", mem_limit: 64M", ""))?;
    expect(&deploy, false, "deploy.resources.limits.memory")?;
    laptop.write_file(FILE, file)?;
    expect(&deploy, true, "Creating service shop_web")?;
    expect(
        "service scale shop_web=2",
        false,
        "64MiB in use, 128MiB asked for, 100MiB allowed",
    )?;
    expect("stack quota ls", true, "64MiB / 100MiB")?;
    expect("stack quota rm shop", false, "needs the role admin")?;
    admin("stack quota set shop --memory 32M")?;
    expect("status", false, "quota-exceeded")?;
    admin("stack quota rm shop")?;

    let script = "cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max 2>/dev/null; true";
    let limit = || hosts[0].shoal(&["exec", "shop_web.1", "sh", "-c", script]);
    ensure!(limit()?.trim() == "8192", "{:?}", limit());
    admin("cluster update --default-pids-limit 500")?;
    until("the new limit", WAIT_TIMEOUT, || {
        ensure!(limit()?.trim() == "500");
        Ok(())
    })?;
    ensure!(
        admin("service ps -q shop_web")?.lines().count() == 1,
        "the task was replaced"
    );
    laptop.finish_bare()?;
    finish(hosts)
}
