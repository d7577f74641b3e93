//! Headers, limits, compression, and the settings for load balancers.

use crate::rig::{Rig, assert_has, read_message};
use anyhow::Result;
use std::io::Write;

#[test]
fn an_exact_path_wins_and_the_default_route_takes_other_hosts() -> Result<()> {
    let rig = Rig::new(&[
        "localhost:PORT,exact_path=/a,response_headers=Route:exact",
        "localhost/a*:PORT,response_headers=Route:prefix",
        "*:PORT,tls=off,response_headers=Route:default",
    ])?;
    for (url, part) in [
        ("localhost/a?b", "exact"),
        ("localhost/a/", "prefix"),
        ("localhost/ab", "prefix"),
        ("10.0.0.1/a", "default"),
    ] {
        assert_has(&rig.get(url, "")?, &[&format!("Route: {part}")]);
    }
    Ok(())
}

#[test]
fn headers_are_replaced_and_removed() -> Result<()> {
    let rig = Rig::new(&[
        "a.test:PORT,hsts,request_headers=\"Role:guest, new\",request_headers=Cookie:,response_headers=Task:",
    ])?;
    let response = rig.curl("--http2 -H role:admin -H role:admin -H cookie:admin https://a.test/")?;
    assert_has(
        &response,
        &["strict-transport-security: max-age=31536000", "Role: guest, new"],
    );
    assert!(
        !response.contains("admin") && !response.contains("task:"),
        "{response}"
    );
    Ok(())
}

#[test]
fn limits_apply_to_the_client_that_a_load_balancer_names() -> Result<()> {
    let mut rig = Rig::new(&["shop.test:PORT,tls=off,allow=192.0.2.0/24,rate_limit=1/1h"])?;
    let from = |rig: &Rig, client: &str, path: &str| {
        read_message(&mut rig.send(&format!(
            "PROXY TCP4 {client} 127.0.0.1 1 80\nGET {path} HTTP/1.1\nHost: shop.test\n\n"
        ))?)
    };
    assert_has(
        &rig.get("shop.test/", "X-Forwarded-For: 192.0.2.1\n")?,
        &["1.1 403"],
    );
    assert_has(&from(&rig, "192.0.2.1", "/")?, &["1.1 400"]);
    rig.config.settings.options.proxy_protocol = vec!["127.0.0.1/32".parse()?];
    rig.config.settings.options.health_path = "/.health".to_owned();
    rig.apply()?;
    for (client, path, part) in [
        ("192.0.2.1", "/", "X-Forwarded-For: 192.0.2.1\n"),
        ("192.0.2.1", "/", "Retry-After: 3"),
        ("192.0.2.2", "/", "1.1 200"),
        ("192.0.3.1", "/", "1.1 403"),
        ("192.0.3.1", "/.health", "1.1 200"),
    ] {
        assert_has(&from(&rig, client, path)?, &[part]);
    }
    let mut binary = rig.send("")?;
    binary.write_all(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14\xc0\0\x02\x03\x7f\0\0\x01\0\x01\0\x50\x20\0\x05\x01\0\0\0\0GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")?;
    assert_has(
        &read_message(&mut binary)?,
        &["X-Forwarded-For: 192.0.2.3\n", "Proto: https"],
    );
    assert!(rig.get("shop.test/", "").is_err());
    Ok(())
}

#[test]
fn a_body_is_limited_with_and_without_a_length() -> Result<()> {
    let rig = Rig::new(&["localhost:PORT,max_body=4"])?;
    for (path, rest, status) in [
        ("/", "Content-Length: 4\n\nfour", "1.1 200"),
        ("/", "Content-Length: 5\n\n", "1.1 413"),
        (
            "/manual",
            "Transfer-Encoding: chunked\n\n3\none\n3\ntwo\n0\n\n",
            "1.1 413",
        ),
    ] {
        assert_has(
            &read_message(&mut rig.send(&format!("POST {path} HTTP/1.1\nHost: localhost\n{rest}"))?)?,
            &[status],
        );
    }
    Ok(())
}

#[test]
fn text_is_compressed_for_clients_that_accept_it() -> Result<()> {
    let rig = Rig::new(&[
        "a.test:PORT,compress,response_headers=Content-Type:text/html",
        "b.test:PORT,compress,response_headers=Content-Type:text/event-stream",
    ])?;
    let body = "word".repeat(500);
    for (args, expected) in [
        ("--compressed https://a.test/", true),
        ("https://a.test/", false),
        ("--compressed https://b.test/", false),
    ] {
        let response = rig.curl(&format!("--http2 -d {body} {args}"))?;
        assert_has(&response, &[&body]);
        assert_eq!(response.contains("content-encoding: gzip"), expected, "{args}");
    }
    Ok(())
}

#[test]
fn a_task_is_reached_over_tls() -> Result<()> {
    let inner = Rig::new(&["localhost:PORT"])?;
    let outer = Rig::new(&[&format!("localhost:{},protocol=https", inner.https_port()?)])?;
    assert_has(&outer.get("localhost/", "")?, &["1.1 200", "Proto: https"]);
    Ok(())
}

#[test]
fn a_final_slash_does_not_avoid_a_protected_exact_path() -> Result<()> {
    let rig = Rig::new(&[
        "localhost:PORT",
        "localhost:PORT,exact_path=/admin,allow=192.0.2.1",
    ])?;
    for (path, status) in [
        ("admin", "1.1 403"),
        ("admin/", "1.1 400"),
        ("admin/x", "1.1 200"),
    ] {
        assert_has(&rig.get(&format!("localhost/{path}"), "")?, &[status]);
    }
    Ok(())
}
