//! Alerts, from a failing service to a webhook and a mail server on the test's own switch.

use super::{cluster, finish, leader, named};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, receive_http, until};
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    process::Output,
    sync::mpsc::{self, Receiver},
    time::Duration,
};

const SWITCH: &str = "198.51.100.1";
const ALERT_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a server, and returns the messages that `receive` reads from its connections.
fn serve(
    lan: &Lan,
    port: u16,
    receive: fn(&TcpStream) -> Result<String>,
) -> Result<Receiver<Result<String>>> {
    let (messages, received) = mpsc::channel();
    lan.net.listen(&format!("{SWITCH}:{port}"), move |stream| {
        drop(messages.send(receive(&stream)));
    })?;
    Ok(received)
}

fn receive_mail(mut stream: &TcpStream) -> Result<String> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let mut mail = Vec::new();
    stream.write_all(b"220 test\r\n")?;
    while let Some(command) = lines.next() {
        if command == "DATA" {
            stream.write_all(b"354 continue\r\n")?;
            mail.extend(lines.by_ref().take_while(|it| it != "."));
        }
        let is_refused =
            command.contains("gone@") || (command.starts_with("EHLO") && command != "EHLO a.test");
        stream.write_all(if is_refused { b"550 no\r\n" } else { b"250 ok\r\n" })?;
    }
    Ok(mail.join("\n"))
}

fn add(host: &Host, url: &str, args: &[&str]) -> Result<Output> {
    let file = host.dir().join("url");
    fs::write(&file, format!("\u{feff}{url}\r\n"))?;
    host.shoal_output(&[&["alert", "add", "--url-file", &file.to_string_lossy()], args].concat())
}

#[test]
fn a_crash_loop_is_sent_once_and_its_end_by_the_next_leader() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let hook = serve(&lan, 80, receive_http)?;
    let mails = serve(&lan, 25, receive_mail)?;
    let beats = serve(&lan, 81, receive_http)?;
    let next = || -> Result<Value> { Ok(serde_json::from_str(&hook.recv_timeout(ALERT_TIMEOUT)??)?) };
    let one = &hosts[0];
    let mail = ["mail", "--mail-from=shoal@a.test", "--mail-to=ops@a.test"];
    let partial = add(
        one,
        &format!("smtp://{SWITCH}"),
        &[&mail[..], &["--mail-to=gone@a.test"]].concat(),
    )?;
    ensure!(
        str::from_utf8(&partial.stderr)?.contains("has refused gone@a.test"),
        "{partial:?}"
    );
    for (url, args, is_accepted) in [
        (format!("http://{SWITCH}:82/hush"), &["closed"][..], false),
        (format!("smtp://ops:hush@{SWITCH}"), &mail, false),
        (format!("http://{SWITCH}/hush"), &["hook"], true),
        (format!("http://{SWITCH}:81"), &["pulse", "--heartbeat"], true),
        (format!("smtp://{SWITCH}"), &mail, true),
    ] {
        let output = add(one, &url, args)?;
        ensure!(
            output.status.success() == is_accepted && !format!("{output:?}").contains("hush"),
            "{output:?}"
        );
    }
    ensure!(!(one.shoal(&["alert", "ls"])? + &one.shoal(&["audit"])?).contains("hush"));
    ensure!(next()?["problems"] == json!([]));

    one.create("mailer", &["--detach"], &["sh", "-c", "exit 7"])?;
    let title = "service mailer: crash-loop";
    let alert = wait_for(next, |it| it["problems"].to_string().contains(title))?;
    ensure!(alert["text"].to_string().contains("code 7"), "{alert}");
    while !mails
        .recv_timeout(ALERT_TIMEOUT)?
        .unwrap_or_default()
        .contains(title)
    {}
    ensure!(beats.try_iter().count() >= 2);
    until("the delivery to be recorded", WAIT_TIMEOUT, || {
        ensure!(
            !one.shoal(&["alert", "ls", "--format", "{{.Name}} {{.Open}}"])?
                .contains("hook 0")
        );
        Ok(())
    })?;

    let bundle = one.dir().join("bundle.tar");
    one.shoal(&["debug-bundle", "-o", &bundle.to_string_lossy()])?;
    let bundle = fs::read_to_string(bundle)?;
    ensure!(
        bundle.contains(title) && bundle.matches("starting shoald").count() == 3 && !bundle.contains("hush")
    );

    one.shoal(&["service", "rm", "mailer"])?;
    let old = leader(one)?;
    named(&mut hosts, &old)?.restart_daemon()?;
    let recovery = wait_for(next, |it| it.to_string().contains(title))?;
    ensure!(recovery["resolved"].to_string().contains(title), "{recovery}");
    finish(hosts)
}

/// Returns the first matching message. The test machine may cause others, for example with a nearly full disk.
fn wait_for(next: impl Fn() -> Result<Value>, matches: impl Fn(&Value) -> bool) -> Result<Value> {
    std::iter::repeat_with(next)
        .find(|it| it.as_ref().map_or(true, &matches))
        .context("no message")?
}
