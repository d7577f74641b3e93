//! Tests of discovery and of the transport.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use reqwest::StatusCode;
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use shoal_run_dir::layout::RunDir;
use tokio::net::TcpListener;

use super::client::{Call, MAX_RESPONSE_BYTES};
use super::discovery::{Address, TlsSettings, parse_json, parse_url};
use super::driver::Response;
use super::mock::{MockPlugin, plugins_in, serve};
use super::{ManagedPlugin, Plugins, lock};

const CALL: Call<'static> = Call {
    plugin: "mock",
    method: "VolumeDriver.Get",
    timeout: Duration::from_millis(50),
};

async fn error_of(plugins: &Plugins, name: &str) -> String {
    plugins.driver(name).await.unwrap_err().to_string()
}

#[tokio::test]
async fn finds_sockets_and_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::create_dir(path("nested")).unwrap();
    let _mocks = [
        MockPlugin::start(dir.path(), "plain"),
        MockPlugin::start(&path("nested"), "nested"),
    ];
    let other = MockPlugin::start(dir.path(), "other");
    let reply = json!({"Implements": ["authz"]}).to_string();
    lock(&other.state).faults.insert("Activate", Some(reply));
    let hanging = MockPlugin::start(dir.path(), "hanging");
    lock(&hanging.state).faults.insert("Activate", None);
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    std::fs::write(path("tcp.spec"), format!("tcp://{}\n", tcp.local_addr().unwrap())).unwrap();
    tokio::spawn(async move { serve(tcp.accept().await.unwrap().0, Arc::default()).await });
    let linked = json!({"addr": format!("unix://{}", path("plain.sock").display()), "TLSConfig": null});
    std::fs::write(path("linked.json"), linked.to_string()).unwrap();
    std::fs::write(path("broken.spec"), "localhost").unwrap();
    drop(std::os::unix::net::UnixListener::bind(path("stale.sock")).unwrap());

    let plugins = plugins_in(dir.path());
    let mut available = plugins.available();
    plugins.poll().await;
    let found = available.wait_for(|names| names.iter().eq(["linked", "nested", "plain", "tcp"]));
    drop(
        tokio::time::timeout(Duration::from_secs(30), found)
            .await
            .unwrap(),
    );
    for (name, expected) in [
        ("other", "expected VolumeDriver, found \"authz\""),
        (
            "broken",
            "broken.spec of plugin \"broken\" is invalid: expected unix://",
        ),
        ("stale", "Connection refused"),
        ("absent", "is not on this node"),
        ("nested/../plain", "is not on this node"),
    ] {
        let error = error_of(&plugins, name).await;
        assert!(error.contains(expected), "{name}: {error}");
    }
    std::fs::remove_file(path("plain.sock")).unwrap();
    plugins.poll().await;
    assert!(!available.borrow().contains("plain"));
}

#[tokio::test]
async fn uses_mutual_tls() {
    let dir = tempfile::tempdir().unwrap();
    let identity = |name: &str| {
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(dir.path().join(format!("{name}.pem")), generated.cert.pem()).unwrap();
        let key = generated.signing_key.serialize_pem();
        std::fs::write(dir.path().join(format!("{name}-key.pem")), key).unwrap();
        generated
    };
    let server = identity("server");
    let client = identity("client");
    identity("stranger");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(client.cert.der().clone()).unwrap();
    let verifier =
        rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let key = PrivateKeyDer::try_from(server.signing_key.serialize_der()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![server.cert.der().clone()], key);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/ignored", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                serve(stream, Arc::default()).await;
            }
        }
    });
    let plugins = plugins_in(dir.path());
    for (ca, cert, works) in [
        ("server", "client", true),
        ("stranger", "client", false),
        ("server", "stranger", false),
        ("absent", "client", false),
    ] {
        let file = |name: &str| dir.path().join(format!("{name}.pem"));
        let tls =
            json!({"CAFile": file(ca), "CertFile": file(cert), "KeyFile": file(&format!("{cert}-key"))});
        let text = json!({"Name": "secure", "Addr": url, "TLSConfig": tls}).to_string();
        std::fs::write(dir.path().join("secure.json"), text).unwrap();
        let result = plugins.driver("secure").await;
        assert_eq!(result.is_ok(), works, "{ca}, {cert}: {result:?}");
    }
}

#[tokio::test]
async fn bounds_time_and_size() {
    let dir = tempfile::tempdir().unwrap();
    let mock = MockPlugin::start(dir.path(), "mock");
    let address = Address::Unix(dir.path().join("mock.sock"));
    let huge = " ".repeat(MAX_RESPONSE_BYTES + 1);
    for (fault, timeout, expected) in [
        (None, CALL.timeout, "did not respond to VolumeDriver.Get"),
        (Some(huge), Duration::from_secs(60), "larger than 4 MiB"),
    ] {
        lock(&mock.state).faults.insert("Get", fault);
        let result = Call { timeout, ..CALL }
            .send::<Response>(&address, &json!({}))
            .await;
        let error = result.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn decodes_errors() {
    for (status, body, expected) in [
        (200, r#"{"Err": ""} {"Err": "ignored"}"#, ""),
        (
            200,
            r#"{"err": "no\u001b[2Jspace"}"#,
            "rejected VolumeDriver.Get: no [2Jspace",
        ),
        (
            500,
            r#"{"Err": "no space"}"#,
            "rejected VolumeDriver.Get: no space",
        ),
        (404, "page not found", "404 Not Found: page not found"),
        (200, "<html>", "expected a JSON object, found \"<html>\""),
        (200, "", "expected a JSON object"),
        (200, r#"{"Err": 7}"#, "expected a JSON object"),
        (200, r#"{"Mountpoint": 7}"#, "invalid type"),
    ] {
        let result = CALL.decode::<Response>(StatusCode::from_u16(status).unwrap(), body.as_bytes());
        let error = result.err().map(|error| error.to_string()).unwrap_or_default();
        assert!(
            error.contains(expected) && error.is_empty() == expected.is_empty(),
            "{body}: {error}"
        );
    }
}

#[test]
fn validates_a_managed_plugins_label() {
    let parse = |name: &str, socket: &str| {
        let label = json!({"name": name, "socket": socket, "propagatedMount": "/mnt"}).to_string();
        ManagedPlugin::parse(
            &label,
            &RunDir::new(Path::new("/run"), "c"),
            Path::new("/plugins"),
        )
    };
    let plugin = parse("team/files:latest", "a.sock").unwrap();
    assert_eq!(plugin.name(), "team/files");
    assert_eq!(
        plugin.propagated.unwrap().host.parent(),
        Some(Path::new("/plugins"))
    );
    for (name, socket) in [
        ("local", "a.sock"),
        ("", "a.sock"),
        ("a", "../shim.sock"),
        ("a", ""),
    ] {
        assert!(parse(name, socket).is_err(), "{name}, {socket}");
    }
}

proptest! {
    #[test]
    fn any_url_is_parsed_or_rejected(text in "(unix|tcp|https|x)?(://)?\\PC{0,20}") {
        let from_json = parse_json(&json!({"Addr": text}).to_string());
        prop_assert_eq!(&from_json, &parse_url(&text, TlsSettings::default()));
        if let Ok(Address::Tcp(origin, _)) = from_json {
            prop_assert!(origin.starts_with("http"));
        }
    }

    #[test]
    fn errors_are_short_and_printable(body in "(\\{\"(Err|Volumes|Mountpoint)\":)?[\\[\\]{}\":,a1\\x00\\n]{0,700}") {
        if let Err(error) = CALL.decode::<Response>(StatusCode::OK, body.as_bytes()) {
            let text = error.to_string();
            prop_assert!(text.len() < 700 && !text.contains(char::is_control));
        }
    }
}
