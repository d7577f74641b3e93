//! Requests while tasks, canaries and the proxy itself come and go.

use crate::rig::{Rig, TIMEOUT, assert_has, header, read_message, task, write};
use anyhow::{Context, Result, ensure};
use shoal_core::{
    model::{CANARY_SLOT_BASE, RouteProtocol, Timestamp},
    plan::dispatcher::TableCanary,
    routing::routes::MovedPort,
};
use shoal_tests::until;
use std::io::read_to_string;

#[test]
fn a_draining_task_finishes_its_request_while_the_next_one_waits() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    let mut first = rig.send("POST /manual HTTP/1.1\nHost: localhost\n\n")?;
    let mut old = rig.next_manual()?;
    rig.service.tasks[0].draining = true;
    rig.service.tasks.push(task(2, 1));
    rig.apply()?;
    let mut second = rig.send("POST / HTTP/1.1\nHost: localhost\nContent-Length: 5\n\norder")?;
    write(&mut old, "HTTP/1.1 204 X\n\n")?;
    assert_has(&read_message(&mut first)?, &["1.1 204"]);
    assert_eq!(read_to_string(old)?, "");
    until("the request to be held", TIMEOUT, || {
        ensure!(
            rig.apply()?
                .metrics
                .lines()
                .any(|it| it.contains("requests_held") && it.ends_with(" 1"))
        );
        Ok(())
    })?;
    rig.listen(2)?;
    assert_has(&read_message(&mut second)?, &["Task: 127.0.0.2", "order"]);
    Ok(())
}

#[test]
fn a_retiring_proxy_keeps_its_connections_and_tunnels() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    let request = "POST / HTTP/1.1\nHost: localhost\n\n";
    let upgrade = "Connection: keep-alive, Upgrade\nUpgrade: websocket\n\n";
    let mut client = rig.send(&format!("GET /manual HTTP/1.1\nHost: localhost\n{upgrade}"))?;
    let mut task = rig.next_manual()?;
    write(&mut task, &format!("HTTP/1.1 101 X\n{upgrade}early\n\n"))?;
    assert_has(&read_message(&mut client)?, &["1.1 101", "Upgrade: websocket"]);
    let mut idle = rig.send(request)?;
    read_message(&mut idle)?;

    rig.replace_process()?;
    write(&mut idle, request)?;
    assert_has(&read_message(&mut idle)?, &["1.1 200", "Connection: close"]);
    write(&mut client, "ping\n\n")?;
    assert_eq!(
        read_message(&mut client)? + &read_message(&mut task)?,
        "early\n\nping\n\n"
    );
    drop((client, task));
    rig.wait_for_retirement()?;
    assert_has(&rig.get("localhost/", "")?, &["1.1 200"]);
    Ok(())
}

#[test]
fn a_sticky_client_follows_its_slot_and_new_clients_follow_the_weight() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT,sticky"])?;
    let first = rig.get("localhost/", "")?;
    let cookie = format!(
        "Cookie: a=b; {}\n",
        header(&first, "Set-Cookie").context("no cookie")?
    );
    (2..=4).try_for_each(|number| rig.listen(number))?;
    rig.service.tasks = vec![task(2, 1), task(3, 2), task(4, CANARY_SLOT_BASE + 1)];
    // The middle range is seven standard deviations wide on each side.
    for (weight, expected) in [(100, 300..=300), (80, 191..=289), (0, 0..=0)] {
        rig.service.canary = Some(TableCanary {
            weight: Some(weight),
            since: Timestamp(weight.into()),
        });
        rig.apply()?;
        let mut count = 0;
        for _ in 0..300 {
            assert_has(&rig.get("localhost/", &cookie)?, &["Task: 127.0.0.2"]);
            count += u64::from(
                rig.get("localhost/", "Status: 500\n")?
                    .contains("Task: 127.0.0.4"),
            );
        }
        assert!(expected.contains(&count), "{count}");
        assert_eq!(
            rig.apply()?.canaries.iter().map(|it| it.errors).sum::<u64>(),
            count
        );
    }
    Ok(())
}

#[test]
fn a_request_waits_longer_for_a_stopping_task_than_for_a_closed_port() -> Result<()> {
    let mut stopping = Rig::new(&["localhost:PORT"])?;
    let mut closed = Rig::new(&["localhost:PORT"])?;
    (stopping.service.tasks[0].draining, closed.service.tasks) = (true, vec![task(2, 1)]);
    stopping.apply()?;
    let mut waiting = stopping.send("GET / HTTP/1.1\nHost: localhost\n\n")?;
    closed.apply()?;
    assert_has(&closed.get("localhost/", "")?, &["1.1 503"]);
    assert_has(
        &closed.apply()?.problems.concat(),
        &["web accepts no connections"],
    );
    closed.listen(2)?;
    assert_has(&closed.get("localhost/", "")?, &["1.1 200"]);
    assert!(closed.apply()?.problems.is_empty());
    stopping.service.tasks[0].draining = false;
    stopping.apply()?;
    assert_has(&read_message(&mut waiting)?, &["1.1 200"]);
    Ok(())
}

#[test]
fn a_held_request_follows_its_route_back_to_the_earlier_port() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    let port = std::mem::replace(&mut rig.service.routes[0].port, 1);
    rig.apply()?;
    let mut waiting = rig.send("GET / HTTP/1.1\nHost: localhost\n\n")?;
    until("the request to be held", TIMEOUT, || {
        ensure!(!rig.apply()?.waiting.is_empty());
        Ok(())
    })?;
    rig.service.routes[0].port = port;
    rig.apply()?;
    assert_has(&read_message(&mut waiting)?, &["1.1 200"]);
    Ok(())
}

#[test]
fn an_old_task_keeps_its_port_and_its_event_stream_ends_with_a_drain() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    let old_port = std::mem::replace(&mut rig.service.routes[0].port, 1);
    rig.service.tasks[0].moved_ports = vec![MovedPort {
        port: 1,
        old_port,
        old_protocol: RouteProtocol::Http1,
    }];
    rig.apply()?;
    let mut client = rig.send("GET /manual HTTP/1.1\nHost: localhost\n\n")?;
    let mut old = rig.next_manual()?;
    write(
        &mut old,
        "HTTP/1.1 200 X\nContent-Type: text/event-stream\nSpace : before\n\ndata: 1\n",
    )?;
    assert_has(&read_message(&mut client)?, &["1.1 200"]);
    rig.service.tasks[0].draining = true;
    rig.apply()?;
    assert_eq!(read_to_string(old)?, "");
    Ok(())
}

#[test]
fn a_canary_is_judged_by_its_complete_response() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    rig.listen(2)?;
    rig.service.tasks = vec![task(2, CANARY_SLOT_BASE + 1)];
    rig.service.canary = Some(TableCanary {
        weight: Some(100),
        since: Timestamp(1),
    });
    rig.apply()?;
    for (rest, expected) in [
        (
            Some("Transfer-Encoding: chunked\n\n0\ngrpc-status: 5\n\n"),
            (1, 0),
        ),
        (
            Some("Transfer-Encoding: chunked\n\n0\ngrpc-status: 13\n\n"),
            (2, 1),
        ),
        (Some("Content-Length: 9\n\nhalf"), (3, 2)),
        (None, (4, 3)),
    ] {
        let _client = rig.send("POST /manual HTTP/1.1\nHost: localhost\nTE: trailers\n\n")?;
        let mut canary = rig.next_manual()?;
        if let Some(rest) = rest {
            write(&mut canary, &format!("HTTP/1.1 200 X\nConnection: close\n{rest}"))?;
            drop(canary);
        }
        until("the verdict", TIMEOUT, || {
            let found = Vec::from_iter(rig.apply()?.canaries.iter().map(|it| (it.requests, it.errors)));
            ensure!(found == [expected], "{found:?}");
            Ok(())
        })?;
    }
    Ok(())
}
