//! The two ways to the dashboard: its public host, and the tunnel of `shoal dashboard`.

use super::{Background, address, create_web, curl, fails, shoal, wait_for};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{HostOptions, Lan, Pebble, WAIT_TIMEOUT, cluster, dist, finish, named, until};
use std::{
    fs,
    io::{BufRead as _, BufReader, ErrorKind, Read, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Command, Stdio},
};
use tokio_tungstenite::tungstenite::{Error, WebSocket, protocol::Role};

/// The page's WebSocket.
struct Page<S>(WebSocket<S>);

impl<S: Read + Write> Page<S> {
    fn open(mut stream: S, scheme: &str, host: &str) -> Result<Self> {
        write!(
            stream,
            "GET /ws HTTP/1.1\r\nHost: {host}\r\nOrigin: {scheme}://{host}\r\nConnection: upgrade\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        )?;
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
        ensure!(head.starts_with("HTTP/1.1 101"), "{head}");
        Ok(Self(WebSocket::from_raw_socket(stream, Role::Client, None)))
    }

    /// Sends a frame, and returns the first reply to it.
    fn ask(&mut self, frame: Value) -> Result<Value> {
        self.0.send(frame.to_string().into())?;
        until("a reply", WAIT_TIMEOUT, || {
            let reply: Value = serde_json::from_slice(&self.0.read()?.into_data())?;
            ensure!(reply["ping"].is_null() && reply["id"] == frame["id"]);
            Ok(reply)
        })
    }

    fn wait_closed(mut self) -> Result<()> {
        until("the socket to close", WAIT_TIMEOUT, || {
            let error = self.0.read().err().context("it still sends")?;
            ensure!(!matches!(error, Error::Io(error) if error.kind() == ErrorKind::WouldBlock));
            Ok(())
        })
    }
}

/// Opens the page's socket at the first host, through OpenSSL.
fn open_public(lan: &Lan) -> Result<(Page<UnixStream>, Background)> {
    let (near, far) = UnixStream::pair()?;
    let mut command = Command::new("openssl");
    near.set_read_timeout(Some(WAIT_TIMEOUT))?;
    command.args([
        "s_client",
        "-quiet",
        "-servername",
        "shop.test",
        &format!("{}:443", address(0)),
    ]);
    command
        .stdin(OwnedFd::from(far.try_clone()?))
        .stdout(OwnedFd::from(far))
        .stderr(Stdio::null());
    let process = Background(lan.net.inside(move || command.spawn())??);
    Ok((Page::open(near, "https", "shop.test")?, process))
}

#[test]
fn only_managers_serve_the_dashboards_host_and_no_route_takes_it() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &mut hosts[0];
    let pebble = Pebble::start(&lan, &address(0), 86_400)?;
    let expect = |host, args, part| wait_for(part, || curl(&lan.net, &address(host), args));
    shoal(manager, "user create ann --role viewer --stack shop")?;
    fails(manager, "user invite ann", "--dashboard-host")?;
    shoal(manager, "cluster update --dashboard-host shop.test")?;
    expect(0, "http://shop.test/", "301")?;
    pebble.enable(manager)?;
    ensure!(pebble.wait_trusted(&lan, 0)?.contains("importmap"));
    wait_for("renews in", || shoal(manager, "route ls"))?;
    manager.restart_daemon()?;
    expect(0, "-k https://shop.test/", "importmap")?;

    create_web(
        manager,
        "--route *.test:8000,tls=off --route taken.test:8000,tls=off",
    )?;
    fails(
        manager,
        "service update --route-add shop.test/a:8000 web",
        "the dashboard",
    )?;
    fails(
        manager,
        "cluster update --dashboard-host taken.test",
        "the dashboard",
    )?;
    expect(1, "http://other.test/", "up")?;
    ensure!(expect(1, "-k -w %{certs} https://shop.test/", "only managers")?.contains("self-signed"));
    expect(0, "http://other.test/", "up")?;
    expect(0, "-k https://shop.test/", "importmap")?;
    shoal(manager, "cluster update --route-nodes node.role==worker")?;
    expect(0, "http://other.test/", "404")?;

    let link = shoal(manager, "user invite ann")?;
    let login = json!({"code": link.trim().strip_prefix("https://shop.test/#code=")});
    let (mut page, _openssl) = open_public(&lan)?;
    ensure!(page.ask(login.clone())?["ready"]["token"].is_string());
    ensure!(page.ask(json!({"id": 1, "call": "Users/WhoAmI"}))?["message"]["name"] == "ann");
    ensure!(open_public(&lan)?.0.ask(login)?["error"]["code"] == "ERROR_CODE_UNAUTHENTICATED");
    shoal(manager, "user rm ann")?;
    page.wait_closed()?;

    shoal(manager, "cluster update --dashboard-host none")?;
    expect(1, "http://shop.test/", "up")?;
    until("the manager's proxy to stop", WAIT_TIMEOUT, || {
        lan.net
            .connect(&format!("{}:443", address(0)))
            .err()
            .context("it listens")
    })?;
    finish(hosts)
}

#[test]
fn the_tunnel_lends_no_rights_and_survives_a_power_loss() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let dir = tempfile::tempdir()?;
    fs::write(
        dir.path().join("context"),
        shoal(&hosts[0], "cluster client-cert")?,
    )?;
    let client = |line: &str| {
        let mut command = Command::new(dist().join(HostOptions::default().kind).join("shoal"));
        command
            .args(line.split(' '))
            .current_dir(&dir)
            .env("XDG_CONFIG_HOME", dir.path());
        Background::start(
            &lan.net,
            command.stdout(fs::File::create(dir.path().join("out"))?),
        )
    };
    ensure!(client("context import far context")?.0.wait()?.success());
    let _tunnel = client("--context far dashboard --no-open --port 8100")?;
    let link = wait_for("\n", || Ok(fs::read_to_string(dir.path().join("out"))?))?;
    let open = || {
        let stream = lan.net.connect("127.0.0.1:8100")?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        Page::open(stream, "http", "127.0.0.1:8100")
    };
    let mut page = open()?;
    let login = page.ask(json!({"code": link.trim().strip_prefix("http://127.0.0.1:8100/#code=")}))?;
    wait_for("403", || curl(&lan.net, "127.0.0.1", "http://rebound.test:8100/"))?;

    shoal(&hosts[0], "user create ann --role viewer --stack shop")?;
    let mut viewer = open()?;
    let list_users = json!({"id": 1, "call": "Users/ListUsers"});
    viewer.ask(json!({"token": shoal(&hosts[0], "token create --user ann --expires 1h")?.trim()}))?;
    ensure!(viewer.ask(list_users.clone())?["error"]["code"] == "ERROR_CODE_FORBIDDEN");

    let version = page.ask(json!({"id": 1, "call": "Control/Version"}))?;
    let node = version["message"]["nodeId"].as_str().context("no node")?;
    let name = shoal(
        &hosts[0],
        &format!("node inspect --format {{{{.Description.Hostname}}}} {node}"),
    )?;
    named(&mut hosts, name.trim())?.power_off()?;
    let mut next = open()?;
    page.wait_closed()?;
    next.ask(login["ready"].clone())?;
    ensure!(next.ask(list_users)?["message"]["users"].is_array());
    named(&mut hosts, name.trim())?.power_on()?;
    finish(hosts)
}
