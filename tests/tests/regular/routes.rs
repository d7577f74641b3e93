//! Routes on real hosts, with curl as the client and Pebble as the CA.

mod browser_and_grpc;
mod certificates;
mod dashboard;
mod floating;
mod load;
mod one_node;
mod scaling;
mod traefik;
mod updates;
mod usage;
mod wildcards;

use anyhow::{Result, ensure};
use shoal_tests::{Host, Netns, WAIT_TIMEOUT, until};
use std::process::{Child, Command, Stdio};

/// A server that takes a moment to start and to answer. `/cgi-bin/page` prints `VERSION`, with the status `STATUS`.
const SERVER: &str = r#"mkdir -p /www/cgi-bin; cd /www; echo up >index.html
cat >cgi-bin/page <<END
#!/bin/sh
sleep 0.05; printf 'Status: ${STATUS:-200} X\r\n\r\n${VERSION:-v1}\n'
END
chmod +x cgi-bin/page; sleep 0.3; exec httpd -f -p 8000"#;

/// A process that is killed at the end of the test.
struct Background(Child);

impl Background {
    fn start(net: &Netns, command: &mut Command) -> Result<Self> {
        Ok(Self(net.inside(|| {
            command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()
        })??))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

fn shoal(host: &Host, line: &str) -> Result<String> {
    host.shoal(&Vec::from_iter(line.split_whitespace()))
}

fn fails(host: &Host, line: &str, part: &str) -> Result<()> {
    let error = host.shoal_fails(1, &Vec::from_iter(line.split_whitespace()))?;
    ensure!(
        error.contains(part),
        "expected {part:?} from {line}, found {error}"
    );
    Ok(())
}

/// Creates the service `web` in an internal network. Its stop signal is SIGKILL, so it finishes no request.
fn create_web(manager: &Host, flags: &str) -> Result<()> {
    shoal(manager, "network create --driver overlay --internal back")?;
    let flags = format!("--network back --rollback-monitor 1ms {flags}");
    manager.create(
        "web",
        &Vec::from_iter(flags.split_whitespace()),
        &["sh", "-c", SERVER],
    )
}

/// Returns the address of a host on the switch, by the order of their creation.
fn address(index: usize) -> String {
    format!("198.51.100.{}", 11 + index)
}

/// Runs curl, which reaches every name at `address`.
fn curl(net: &Netns, address: &str, args: &str) -> Result<String> {
    net.run(
        "curl",
        &format!("-sS --max-time 50 --noproxy * --connect-to ::{address}: {args}"),
    )
}

/// Waits until `read` returns a text with `part`, and returns that text.
fn wait_for(part: &str, mut read: impl FnMut() -> Result<String>) -> Result<String> {
    until(part, WAIT_TIMEOUT, || {
        let text = read()?;
        ensure!(text.contains(part), "{text}");
        Ok(text)
    })
}

/// Creates a self-signed certificate, and returns it and its key in PEM.
fn self_signed(net: &Netns, name: &str) -> Result<(String, String)> {
    let mut key = net.run(
        "openssl",
        &format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout - \
         -addext subjectAltName={name} -addext basicConstraints=CA:FALSE"
        ),
    )?;
    Ok((
        key.split_off(key.find("-----BEGIN CERTIFICATE").unwrap_or(0)),
        key,
    ))
}
