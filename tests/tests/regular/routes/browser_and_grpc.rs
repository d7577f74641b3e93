//! Chromium and etcd's gRPC client, each against a real server in a task's network namespace.

use super::{Background, create_web, self_signed, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, clients};
use std::{fs, process::Command};

/// Sends the page's HTTP version through a WebSocket, and then the echo with a suffix.
const PAGE: &str = "<script>
const socket = new WebSocket(`wss://${location.host}/`);
socket.onopen = () => socket.send(performance.getEntriesByType('navigation')[0].nextHopProtocol);
socket.addEventListener('message', event => socket.send(`${event.data} echoed`), {once: true});
</script>";

#[test]
fn a_browser_follows_the_redirect_and_uses_http2_and_a_websocket() -> Result<()> {
    let host = Host::with_busybox("browser")?;
    create_web(&host, "--route shop.test:9000")?;
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("index.html"), PAGE)?;
    let mut server = Command::new("websocketd");
    server
        .args([
            "--port=9000",
            "--staticdir=.",
            "--loglevel=fatal",
            "tee",
            "messages",
        ])
        .current_dir(&dir);
    let server = Background::start(&host.task_net(&host.running("web", 1)?[0])?, &mut server)?;
    wait_for("WebSocket", || {
        super::curl(&host.net()?, "127.0.0.1", "-k https://shop.test/")
    })?;
    // Host tests run as root, and so without Chromium's sandbox. The PID namespace ends its child processes.
    let line = "--pid --mount-proc --kill-child chromium --headless --no-sandbox --disable-gpu --disable-background-networking \
                --no-proxy-server --ignore-certificate-errors --user-data-dir=profile --remote-debugging-port=0 http://shop.test/";
    let mut browser = Command::new("unshare");
    browser
        .args(line.split_whitespace())
        .arg("--host-resolver-rules=MAP * 127.0.0.1")
        .current_dir(&dir);
    let browser = Background::start(&host.net()?, &mut browser)?;
    wait_for("h2 echoed", || {
        Ok(fs::read_to_string(dir.path().join("messages"))?)
    })?;
    drop((browser, server));
    host.finish()
}

#[test]
fn grpc_calls_streams_and_errors_pass_through() -> Result<()> {
    let host = Host::with_busybox("grpc")?;
    let net = host.net()?;
    let dir = host.dir().display();
    let (certificate, key) = self_signed(&net, "DNS:localhost")?;
    fs::write(format!("{dir}/root.pem"), &certificate)?;
    fs::write(format!("{dir}/both.pem"), certificate + &key)?;
    host.shoal(&["secret", "create", "certificate", &format!("{dir}/both.pem")])?;
    create_web(
        &host,
        "--route localhost:2379,protocol=h2c,tls=secret:certificate",
    )?;
    let mut server = Command::new(clients().join("etcd-server/usr/bin/etcd"));
    server.args([
        "--listen-client-urls=http://0.0.0.0:2379",
        "--advertise-client-urls=http://localhost:2379",
    ]);
    let server = Background::start(
        &host.task_net(&host.running("web", 1)?[0])?,
        server.current_dir(host.dir()),
    )?;
    let program = clients()
        .join("etcd-client/usr/bin/etcdctl")
        .display()
        .to_string();
    let line = |args| format!("--endpoints https://localhost:443 --cacert {dir}/root.pem {args}");
    wait_for("OK", || net.run(&program, &line("put key first")))?;
    let mut watch = Command::new(&program);
    watch
        .args(line("watch --rev 1 key").split(' '))
        .stdout(fs::File::create(format!("{dir}/watched"))?);
    let watch = Background::start(&net, &mut watch)?;
    let watched = || Ok(fs::read_to_string(format!("{dir}/watched"))?);
    wait_for("first", watched)?;
    net.run(&program, &line("put key second"))?;
    wait_for("second", watched)?;
    let error = format!("{:?}", net.run(&program, &line("get --rev 999 key")));
    ensure!(error.contains("future revision"), "{error}");
    drop((watch, server));
    host.finish()
}
