//! Matching, redirects, headers, authentication and the access log.

use crate::rig::{Rig, TIMEOUT, assert_has, read_message, write};
use anyhow::Result;
use shoal_core::{model::SecretText, routing::routes::secret_key};
use shoal_tests::until;

#[test]
fn the_longest_path_wins_by_whole_segments() -> Result<()> {
    let mut rig = Rig::new(&[
        "localhost:PORT",
        "localhost/api:PORT,strip_path",
        "*.localhost/x:PORT",
        "a.test:PORT",
        "www.localhost,redirect=localhost",
    ])?;
    rig.config.thumbprint = "print".to_owned();
    rig.apply()?;
    for (url, expected) in [
        ("LocalHost.:81/apiary", "GET /apiary "),
        ("localhost/api?a=%2F", "GET /?a=%2F "),
        ("localhost/api/a%2Fb//c", "GET /a%2Fb//c "),
        ("localhost/x/%2e%2e/api/y", "X-Forwarded-Prefix: /api\n"),
        ("any.localhost/x", "GET /x "),
        ("any.localhost/y", "404 Not Found: no route matches this path"),
        ("a.b.localhost/x", "404 Not Found: no route matches this host"),
        ("a.test//b?c", "Location: https://a.test//b?c\n"),
        ("www.localhost:81/b", "Location: http://localhost:81/b\n"),
        ("a.test/.well-known/acme-challenge/t-1", "\nt-1.print"),
        ("a.test/.well-known/acme-challenge/%3Cb%3E", "301 Moved"),
    ] {
        assert_has(&rig.get(url, "")?, &[expected]);
    }
    Ok(())
}

#[test]
fn a_request_over_http2_keeps_its_host_cookies_and_body() -> Result<()> {
    let rig = Rig::new(&["a.test:PORT"])?;
    let response = rig.curl("--http2 -H cookie:a=1 -H cookie:b=2 -d order https://a.test/")?;
    assert_has(
        &response,
        &[
            "HTTP/2 200",
            "\nHost: a.test\n",
            "Cookie: a=1; b=2\n",
            "Proto: https\n",
            "\n\norder",
        ],
    );
    assert_has(
        &rig.curl("--http1.1 https://b.test/")?,
        &["no route matches this host"],
    );
    Ok(())
}

#[test]
fn forwarding_headers_are_kept_only_from_trusted_proxies() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT", "a.test:PORT"])?;
    let sent = "X-Forwarded-For: 192.0.2.1, 192.0.2.2\nX-Forwarded-Proto: https\nX_Real_IP: 192.0.2.3\n\
                Forwarded: for=192.0.2.4\nConnection: x-real-ip, hop\nHop: 192.0.2.5\n";
    let response = rig.get("localhost/", sent)?;
    assert_has(
        &response,
        &["For: 127.0.0.1\n", "X-Real-Ip: 127.0.0.1\n", "Proto: http\n"],
    );
    assert!(!response.contains("192.0.2"), "{response}");
    assert_has(&rig.get("a.test/", sent)?, &["301 Moved"]);
    rig.config.settings.trusted_proxies.push("127.0.0.0/8".parse()?);
    rig.apply()?;
    assert_has(
        &rig.get("a.test/", sent)?,
        &["For: 192.0.2.1, 192.0.2.2, 127.0.0.1\n", "X-Real-Ip: 192.0.2.2\n"],
    );
    Ok(())
}

#[test]
fn no_spelling_of_a_path_avoids_its_password() -> Result<()> {
    const LOGIN: &str = "Authorization: Basic YW5uOnB3\n";
    let mut rig = Rig::new(&["localhost:PORT", "localhost/admin:PORT,basic_auth=users"])?;
    assert_has(&rig.get("localhost/admin", LOGIN)?, &["503"]);
    for (user, status) in [("ann", "1.1 200"), ("bob", "1.1 401")] {
        let file = SecretText(format!("{user}:$apr1$U26ln39w$XaWYvHZCJVIv.4.i.BMNU/"));
        rig.config.credentials.insert(secret_key("users"), file);
        rig.apply()?;
        assert_has(&rig.get("localhost/admin", LOGIN)?, &[status]);
        assert_has(
            &rig.get("localhost/admin", "Authorization: Basic YW5uOnB4\n")?,
            &["1.1 401", "Basic realm"],
        );
    }
    for path in [
        "x/../admin",
        "./admin",
        "/admin",
        "ADMIN",
        "%61dmin",
        "admin;x",
        "x/..;/admin",
        "x%2F..%2Fadmin",
        "x\\..\\admin",
    ] {
        assert_has(&rig.get(&format!("localhost/{path}"), "")?, &["HTTP/1.1 40"]);
    }
    Ok(())
}

#[test]
fn only_the_authentication_service_can_name_the_user() -> Result<()> {
    let rig = Rig::new(&[
        "localhost:PORT,forward_auth=http://web:PORT/manual,auth_headers=Remote-User,auth_headers=Set-Cookie",
        "echo.localhost:PORT,forward_auth=http://web:PORT/verify",
        "lost.localhost:PORT,forward_auth=http://gone/",
    ])?;
    let forged = "Remote-User: eve\nRemote_User: eve\nX-Forwarded-Uri: /eve\n";
    let mut client = rig.send(&format!(
        "POST / HTTP/1.1\nHost: localhost\n{forged}Content-Length: 4\n\nbody"
    ))?;
    write(
        &mut rig.next_manual()?,
        "HTTP/1.1 204 X\nRemote-User: ann\nSet-Cookie: s=1\nConnection: close\n\n",
    )?;
    let allowed = read_message(&mut client)?;
    let denied = rig.get("echo.localhost/a?b", &format!("Status: 302\n{forged}"))?;
    assert_has(&allowed, &["Remote-User: ann\n", "\nbody"]);
    assert_has(
        &denied,
        &[
            "1.1 302",
            "GET /verify ",
            "X-Forwarded-Uri: /a?b\n",
            "X-Forwarded-Host: echo.localhost\n",
        ],
    );
    assert_has(
        allowed.split("\n\n").next().unwrap_or_default(),
        &["Set-Cookie: s=1"],
    );
    assert!(!(allowed + &denied).contains("eve"));
    assert_has(&rig.get("lost.localhost/", "")?, &["503"]);
    Ok(())
}

#[test]
fn a_request_is_logged_and_counted() -> Result<()> {
    let mut rig = Rig::new(&["localhost:PORT"])?;
    rig.config.settings.access_log = true;
    rig.apply()?;
    rig.get("localhost/a?token=1", "Status: 404\nUser-Agent: \"}\n")?;
    let line: serde_json::Value = until("the log", TIMEOUT, || {
        Ok(serde_json::from_slice(&std::fs::read(
            rig.paths.logs.join("access/access.log"),
        )?)?)
    })?;
    assert!(
        line["path"] == "/a" && line["status"] == 404 && line["user_agent"] == "\"}",
        "{line}"
    );
    assert_has(
        &rig.apply()?.metrics,
        &[r#"requests_total{route="localhost",service="web",status="4xx",canary="false"} 1"#],
    );
    Ok(())
}

#[test]
fn the_redirect_names_the_https_port_unless_the_ports_are_mapped() -> Result<()> {
    let mut rig = Rig::new(&["a.test:PORT"])?;
    for (http_port, location) in [(80, "https://a.test:8443/"), (8080, "https://a.test/")] {
        (rig.config.settings.http_port, rig.config.settings.https_port) = (http_port, 8443);
        rig.apply()?;
        assert_has(&rig.get("a.test/", "")?, &[location]);
    }
    Ok(())
}
