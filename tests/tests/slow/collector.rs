//! A real log collector ships the logs of services, with the configuration in the manual.

use anyhow::{Context, Result};
use shoal_tests::{Background, Host, wait_for};
use std::{fs, io::Read as _, sync::mpsc};

#[test]
fn rsyslog_ships_the_lines_of_old_and_new_tasks_with_their_service() -> Result<()> {
    let host = Host::with_busybox("collector")?;
    let manual = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/logs.md"))?;
    let config = manual
        .split("```text\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let config = config.context("the manual has no configuration")?;
    let config = config.replace("/var/lib/shoal", &host.state_dir().to_string_lossy());
    host.write_file(
        "/srv/collector.conf",
        format!(
            "global(workDirectory=\"/srv\")\n{}",
            config.replace("logs.example.com", "127.0.0.1")
        ),
    )?;
    let (chunks, received) = mpsc::channel();
    host.net()?.listen("127.0.0.1:5140", move |mut stream| {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            drop(chunks.send(String::from_utf8_lossy(&buffer[..length]).into_owned()));
        }
    })?;

    host.create(
        "shop.web",
        &["--env=SAY=first"],
        &["sh", "-c", r#"echo "\"$SAY\""; exec sleep 1d"#],
    )?;
    let mut command = host.command("/usr/sbin/rsyslogd");
    command.args(["-n", "-f", "/srv/collector.conf", "-i", "/srv/pid"]);
    let collector = Background(command.spawn()?);
    host.shoal(&["service", "update", "--env-add=SAY=second", "shop.web"])?;
    let mut shipped = String::new();
    for word in ["first", "second"] {
        wait_for(&format!(r#""service":"shop.web", "line":"\"{word}\""#), || {
            shipped.extend(received.try_iter());
            Ok(shipped.clone())
        })?;
    }
    drop(collector);
    host.finish()
}
