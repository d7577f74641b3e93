//! Files, hosts, origins and the tunnel.

use super::rig::{Browser, Rig, TUNNEL, get, handshake};
use crate::Entrance;
use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use serde_json::json;
use shoal_api::v1::{self, dashboard_client::DashboardClient, dashboard_server::DashboardServer};
use std::{io, net::IpAddr};
use tokio_util::io::{ReaderStream, StreamReader};

const HOST: (&str, &str) = ("host", "127.0.0.1:81");

#[tokio::test]
async fn files_are_compressed_revalidated_and_confined() {
    let rig = Rig::new();
    let (head, body) = get(rig.connect(TUNNEL), "/", &[HOST]).await.into_parts();
    assert_eq!(
        body.collect().await.unwrap().to_bytes(),
        include_str!("../../web/index.html")
    );
    assert!(head.headers.contains_key("content-security-policy"));
    let compressed = get(rig.connect(TUNNEL), "/", &[HOST, ("accept-encoding", "br, gzip")]).await;
    assert_eq!(compressed.headers()["content-encoding"], "gzip");
    for (path, headers, status) in [
        (
            "/index.html",
            &[HOST, ("if-none-match", head.headers["etag"].to_str().unwrap())][..],
            304,
        ),
        ("/index.html", &[HOST, ("if-none-match", "W/\"old\"")], 200),
        ("/../Cargo.toml", &[HOST], 404),
        ("/", &[("host", "127.0.0.1.other.test")], 403),
        ("/", &[], 403),
        ("/ws", &[HOST], 403),
        ("/ws", &[HOST, ("origin", "http://127.0.0.1:81")], 400),
    ] {
        assert_eq!(
            get(rig.connect(TUNNEL), path, headers).await.status(),
            status,
            "{path} {headers:?}"
        );
    }
}

#[tokio::test]
async fn only_the_dashboards_origin_opens_a_socket() {
    for (entrance, host, origin, status) in [
        (TUNNEL, "localhost:81", "http://localhost:81", 101),
        (TUNNEL, "localhost:81", "http://localhost:82", 403),
        (TUNNEL, "localhost:81", "null", 403),
        (TUNNEL, "rebound.test:81", "http://rebound.test:81", 403),
        (Entrance::Proxy, "ops.test", "https://ops.test", 101),
        (Entrance::Proxy, "ops.test", "http://ops.test", 403),
        (Entrance::Proxy, "ops.test", "https://ops.test:8443", 403),
    ] {
        assert_eq!(
            handshake(Rig::new().connect(entrance), host, origin)
                .await
                .status(),
            status,
            "{origin}"
        );
    }
}

#[tokio::test]
async fn sockets_without_a_login_are_limited_and_do_not_block_the_tunnel() {
    let rig = Rig::new();
    let mut responses = Vec::new();
    for _ in 0..33 {
        responses.push(handshake(rig.connect(Entrance::Proxy), "ops.test", "https://ops.test").await);
    }
    assert_eq!(responses.iter().position(|it| it.status() == 429), Some(32));
    rig.log_in().await;
}

#[tokio::test]
async fn a_tunnel_passes_on_its_callers_address_but_not_its_identity() {
    let mut rig = Rig::new();
    let (near, far) = tokio::io::duplex(1024);
    let address = IpAddr::from([192, 0, 2, 7]);
    let (reader, mut writer) = tokio::io::split(far);
    let mut request = tonic::Request::new(ReaderStream::new(reader).map(|chunk| v1::ForwardedData {
        data: chunk.unwrap().into(),
        ..v1::ForwardedData::default()
    }));
    request.extensions_mut().insert("administrator");
    request.extensions_mut().insert(address);
    let response = DashboardClient::new(DashboardServer::new(rig.dashboard.clone()))
        .tunnel(request)
        .await
        .unwrap();
    let chunks = response
        .into_inner()
        .map(|message| io::Result::Ok(Bytes::from(message.unwrap().data)));
    tokio::spawn(async move { tokio::io::copy(&mut StreamReader::new(chunks), &mut writer).await });

    let mut browser = Browser::open(near).await;
    browser.send(json!({"code": "once"})).await;
    let mut login = rig.next_call().await;
    assert_eq!(login.request.extensions().get::<&str>(), None);
    assert_eq!(login.receive::<v1::LoginRequest>().await.unwrap().code, "once");
    login
        .send(&v1::IssuedToken {
            token: "valid".to_owned(),
            ..v1::IssuedToken::default()
        })
        .await;
    drop(login);
    assert_eq!(browser.receive().await, json!({"ready": {"token": "valid"}}));
    browser.send(json!({"id": 1, "call": "Control/Version"})).await;
    let (_, extensions, _) = rig.next_call().await.request.into_parts();
    assert_eq!(
        (extensions.get(), extensions.get()),
        (Some(&"ann"), Some(&address))
    );
}
