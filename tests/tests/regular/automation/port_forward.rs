//! `port-forward` from a machine outside the cluster to a port that is not published.

use super::shoal;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, WAIT_TIMEOUT, cluster, finish, until};
use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _, read_to_string},
    net::{Shutdown, TcpStream},
    process::Stdio,
};

/// Port 7001 counts bytes, 7002 sends without end, and 7003 listens only on the loopback device.
const SERVERS: &str =
    "nc -ll -p 7001 -e wc -c & nc -ll -p 7002 -e yes & exec httpd -f -p 127.0.0.1:7003 -h /etc";

#[test]
fn connections_are_independent_and_follow_the_service() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create(
        "db",
        &["--constraint", "node.hostname in (two, three)"],
        &["sh", "-c", SERVERS],
    )?;
    let laptop = lan.client("laptop")?;
    laptop.write_file(
        "/srv/prod.toml",
        shoal(&hosts[0], "cluster client-cert --name me")?,
    )?;
    shoal(&laptop, "context import prod /srv/prod.toml")?;
    ensure!(
        laptop
            .shoal_fails(1, &["--context=prod", "port-forward", "none", "80"])?
            .contains("no service")
    );
    let mut command = laptop.shoal_command(&[
        "--context=prod",
        "port-forward",
        "db",
        "9001:7001",
        "7002",
        "7003",
        "7004",
    ]);
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let line = BufReader::new(process.stdout.as_mut().context("no pipe")?)
        .lines()
        .next()
        .transpose()?;
    let result = use_ports(&hosts[0], &laptop.net()?);
    laptop.signal("-INT", &laptop.only_process("shoal")?.to_string())?;
    let errors = String::from_utf8(process.wait_with_output()?.stderr)?;
    result.context(errors.clone())?;
    ensure!(line.as_deref() == Some("Forwarding 127.0.0.1:9001 to db:7001"));
    ensure!(errors.contains("cannot connect to port 7004 of db.1"), "{errors}");
    finish(hosts)
}

fn use_ports(manager: &Host, net: &Netns) -> Result<()> {
    let connect = |port: u16| -> Result<TcpStream> {
        let stream = net.connect(&format!("127.0.0.1:{port}"))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(stream)
    };
    let hostname = || {
        until("the page", WAIT_TIMEOUT, || {
            net.run("curl", "-fsS --noproxy * http://127.0.0.1:7003/hostname")
        })
    };
    let first = hostname()?;
    ensure!(read_to_string(connect(7004)?)?.is_empty());
    let mut stalled = [connect(7002)?, connect(7002)?, connect(7002)?];
    stalled
        .iter_mut()
        .try_for_each(|stream| stream.read_exact(&mut [0; 2]))?;
    let mut upload = connect(9001)?;
    upload.write_all(&vec![0; 8_000_000])?;
    upload.shutdown(Shutdown::Write)?;
    ensure!(read_to_string(upload)? == "8000000\n");
    drop(stalled);
    until("the abandoned connections to end", WAIT_TIMEOUT, || {
        manager.run_script("db.1", "! ps -o stat,args | grep '^[RS] *yes$'")
    })?;
    shoal(manager, "service update --force db")?;
    ensure!(hostname()? != first);
    Ok(())
}
