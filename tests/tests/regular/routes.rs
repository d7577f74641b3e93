//! Routes on real hosts, with curl as the client and Pebble as the CA.

mod browser_and_grpc;
mod certificates;
mod dashboard;
mod floating;
mod load;
mod maintenance;
mod one_node;
mod scaling;
mod traefik;
mod updates;
mod usage;
mod wildcards;

use anyhow::{Result, ensure};
use shoal_tests::{Background, Host, address, curl, self_signed, wait_for};

/// A server that takes a moment to start and to answer. `/cgi-bin/page` prints `VERSION`, with the status `STATUS`.
const SERVER: &str = r#"mkdir -p /www/cgi-bin; cd /www; echo up >index.html
cat >cgi-bin/page <<END
#!/bin/sh
sleep 0.05; printf 'Status: ${STATUS:-200} X\r\n\r\n${VERSION:-v1}\n'
END
chmod +x cgi-bin/page; sleep 0.3; exec httpd -f -p 8000"#;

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
