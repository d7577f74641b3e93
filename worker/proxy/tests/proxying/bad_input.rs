//! Clients and tasks that break the protocol, hang or die.

use crate::rig::{Rig, assert_has, read_message, write};
use anyhow::Result;
use std::{
    io::{Write as _, read_to_string},
    thread,
};

#[test]
fn malformed_and_slow_requests_get_an_error() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT"])?;
    let mut slow = rig.send("GET / HTTP/1.1\nHost: loc")?;
    for (rest, status) in [
        ("Host: other\n\n", "400"),
        ("Content-Length: 1\nContent-Length: 2\n\nab", "400"),
        ("Content-Length : 1\n\na", "400"),
        ("Transfer-Encoding: chunked, gzip\n\n", "400"),
        ("Transfer-Encoding: gzip, chunked\n\n", "501"),
        ("Transfer-Encoding: chunked\n\nzz\n", "400"),
        (&format!("A: {}", "a".repeat(66_000)), "431"),
        (&"A: b\n".repeat(200), "431"),
    ] {
        let response =
            read_message(&mut rig.send(&format!("POST /manual HTTP/1.1\nHost: localhost\n{rest}"))?)?;
        assert!(response[9..].starts_with(status), "{rest:.60}: {response}");
    }
    assert_has(&rig.get("user@localhost/", "")?, &["1.1 400"]);
    assert!(
        !rig.get("localhost/", "Connection: upgrade\nUpgrade: h2c\n")?
            .contains("h2c")
    );
    assert_has(&read_message(&mut slow)?, &["1.1 408"]);
    Ok(())
}

#[test]
fn a_task_sees_only_one_of_two_framings() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT"])?;
    let request =
        "GET / HTTP/1.1\nHost: localhost\nContent-Length: 3\nTransfer-Encoding: chunked\n\n1\na\n0\n\n";
    let response = read_message(&mut rig.send(request)?)?;
    assert!(
        response.contains("Transfer-Encoding: chunked") && !response.contains("Length: 3\n"),
        "{response}"
    );
    Ok(())
}

#[test]
fn only_a_safe_request_is_repeated_after_a_task_has_died() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT"])?;
    let mut client = rig.send("GET /manual HTTP/1.1\nHost: localhost\n\n")?;
    drop(rig.next_manual()?);
    write(&mut rig.next_manual()?, "HTTP/1.0 204 X\n\n")?;
    assert_has(&read_message(&mut client)?, &["HTTP/1.1 204"]);
    write(&mut client, "POST /manual HTTP/1.1\nHost: localhost\n\n")?;
    drop(rig.next_manual()?);
    assert_has(&read_message(&mut client)?, &["HTTP/1.1 502"]);
    Ok(())
}

#[test]
fn a_response_that_hangs_or_breaks_off_never_looks_complete() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT,timeout=3s", "other.localhost:PORT"])?;
    let start = |response| -> Result<_> {
        let client = rig.send("GET /manual HTTP/1.1\nHost: localhost\n\n")?;
        let mut task = rig.next_manual()?;
        write(&mut task, response)?;
        Ok((client, task))
    };
    let partial = "HTTP/1.1 200 X\nTransfer-Encoding: chunked\n\n4\npart\n";
    let mut silent = start("")?;
    let mut hanging = start(partial)?;
    let mut dying = start(partial)?;
    assert_has(&rig.get("other.localhost/", "")?, &["1.1 200"]);
    read_message(&mut hanging.0)?;
    read_message(&mut dying.0)?;
    drop(dying.1);
    for client in [dying.0, hanging.0] {
        assert!(!read_to_string(client)?.contains('0'));
    }
    assert_has(&read_message(&mut silent.0)?, &["1.1 504"]);
    assert_eq!(read_to_string(silent.1)?, "");
    Ok(())
}

#[test]
fn an_early_response_reaches_a_client_that_is_still_sending() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT"])?;
    let body = vec![0; 16 << 20];
    for (host, status) in [("localhost", "1.1 413"), ("unknown", "1.1 404")].repeat(5) {
        let mut client = rig.send(&format!(
            "PUT /manual HTTP/1.1\nHost: {host}\nTransfer-Encoding: chunked\n\n{:x}\n",
            body.len()
        ))?;
        thread::scope(|scope| -> Result<()> {
            let sending = scope.spawn(|| client.write_all(&body));
            if host == "localhost" {
                write(&mut rig.next_manual()?, "HTTP/1.1 413 X\nContent-Length: 0\n\n")?;
            }
            Ok(sending.join().expect("writing does not panic")?)
        })?;
        assert_has(&read_message(&mut client)?, &[status]);
    }
    Ok(())
}
