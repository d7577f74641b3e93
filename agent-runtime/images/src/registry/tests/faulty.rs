//! Tests against a mock registry that drops connections and sends corrupt data.

use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::{layers, open};
use crate::error_chain;
use crate::fixtures::{descriptor, gzip, oci_image};
use crate::image::tests::stored;
use crate::image::{Digest, ImageEvent, ImagePlatform, Progress, PullError, Reference, ResolvedImage};

/// How the mock registry misbehaves.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Truncates the first response for every blob halfway.
    CutOnce,
    /// Like `CutOnce`, and ignores `Range`.
    CutOnceWithoutRanges,
    /// Truncates every layer at the same offset, every time.
    CutAlways,
    /// Responds to the first requests with 503.
    Busy,
    /// Flips a bit in each layer.
    Corrupt,
    /// Sends a manifest that does not match its digest.
    OtherManifest,
    /// Sends an endless manifest.
    EndlessManifest,
    /// Sends more of each layer than the manifest declares.
    TooMuch,
    /// Responds to every request with 401.
    Login,
    /// Requires a bearer token, which it issues anonymously.
    Token,
}

/// A mock registry that serves one image with a [`Fault`].
struct FaultyRegistry {
    address: String,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for FaultyRegistry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FaultyRegistry {
    async fn serve(documents: Vec<(String, Vec<u8>)>, blobs: Vec<Vec<u8>>, fault: Fault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address").to_string();
        let seen = std::sync::Arc::new(std::sync::Mutex::new(
            std::collections::HashMap::<String, usize>::new(),
        ));
        let documents = std::sync::Arc::new(documents);
        let blobs = std::sync::Arc::new(blobs);
        let task = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let seen = seen.clone();
                let documents = documents.clone();
                let blobs = blobs.clone();
                tokio::spawn(async move {
                    // Ignore errors from a client that disconnects.
                    drop(respond(socket, &documents, &blobs, fault, &seen).await);
                });
            }
        });
        Self { address, task }
    }
}

type RequestCounts = std::sync::Mutex<std::collections::HashMap<String, usize>>;

async fn respond(
    mut socket: TcpStream,
    documents: &[(String, Vec<u8>)],
    blobs: &[Vec<u8>],
    fault: Fault,
    seen: &RequestCounts,
) -> std::io::Result<()> {
    let request = super::server::read_head(&mut socket).await?.to_lowercase();
    let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
    let offset: usize = request
        .split("range: bytes=")
        .nth(1)
        .and_then(|range| range.split('-').next()?.parse().ok())
        .unwrap_or(0);
    let count = {
        let mut seen = seen.lock().expect("lock");
        let count = seen.entry(path.clone()).or_default();
        *count += 1;
        *count
    };
    let end = "connection: close\r\n\r\n";
    if fault == Fault::Login {
        return socket
            .write_all(format!("HTTP/1.1 401 no\r\ncontent-length: 0\r\n{end}").as_bytes())
            .await;
    }
    if fault == Fault::Token && !request.contains("authorization: bearer sesame") {
        return send_token_or_challenge(&mut socket, &request, &path).await;
    }
    if fault == Fault::Busy && count <= 2 {
        return socket
            .write_all(format!("HTTP/1.1 503 busy\r\ncontent-length: 0\r\n{end}").as_bytes())
            .await;
    }
    let name = path.rsplit('/').next().unwrap_or_default();
    if let Some((_, body)) = documents
        .iter()
        .find(|(tag, body)| name == tag || name == Digest::of(body).to_string())
    {
        return send_document(&mut socket, body, !request.starts_with("head"), fault).await;
    }
    if path == "/v2/" {
        return socket
            .write_all(format!("HTTP/1.1 200 ok\r\ncontent-length: 2\r\n{end}{{}}").as_bytes())
            .await;
    }
    let Some(blob) = blobs.iter().find(|blob| Digest::of(blob).to_string() == name) else {
        return socket
            .write_all(format!("HTTP/1.1 404 no\r\ncontent-length: 0\r\n{end}").as_bytes())
            .await;
    };
    let offset = if fault == Fault::CutOnceWithoutRanges {
        0
    } else {
        offset
    };
    send_blob(&mut socket, blob, offset, fault, count).await
}

/// Sends the token or, for any other path, the bearer challenge.
async fn send_token_or_challenge(socket: &mut TcpStream, request: &str, path: &str) -> std::io::Result<()> {
    let host = request
        .split("host: ")
        .nth(1)
        .and_then(|rest| rest.split("\r\n").next())
        .unwrap_or_default();
    let response = if path.starts_with("/token?") && path.contains("scope=repository%3aapp%3apull") {
        let body = r#"{"token":"sesame"}"#;
        format!(
            "HTTP/1.1 200 ok\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        )
    } else {
        format!(
            "HTTP/1.1 401 no\r\nwww-authenticate: Bearer realm=\"http://{host}/token\",service=\"test\"\r\n\
             content-length: 0\r\nconnection: close\r\n\r\n"
        )
    };
    socket.write_all(response.as_bytes()).await
}

async fn send_document(
    socket: &mut TcpStream,
    body: &[u8],
    with_body: bool,
    fault: Fault,
) -> std::io::Result<()> {
    let end = "connection: close\r\n\r\n";
    if fault == Fault::EndlessManifest {
        socket
            .write_all(format!("HTTP/1.1 200 ok\r\n{end}").as_bytes())
            .await?;
        loop {
            socket.write_all(&[b' '; 65536]).await?;
        }
    }
    let mut body = body.to_vec();
    let digest = Digest::of(&body);
    if fault == Fault::OtherManifest {
        body.push(b' ');
    }
    let head = format!(
        "HTTP/1.1 200 ok\r\ndocker-content-digest: {digest}\r\ncontent-length: {}\r\n{end}",
        body.len()
    );
    socket.write_all(head.as_bytes()).await?;
    if with_body {
        socket.write_all(&body).await?;
    }
    Ok(())
}

async fn send_blob(
    socket: &mut TcpStream,
    blob: &[u8],
    offset: usize,
    fault: Fault,
    count: usize,
) -> std::io::Result<()> {
    let mut body = blob[offset.min(blob.len())..].to_vec();
    let is_layer = blob.first() != Some(&b'{');
    if is_layer && fault == Fault::Corrupt {
        let middle = body.len() / 2;
        body[middle] ^= 1;
    }
    if is_layer && fault == Fault::TooMuch {
        body.extend_from_slice(&[0; 100]);
    }
    let status = if offset > 0 { "206 partial" } else { "200 ok" };
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    socket.write_all(head.as_bytes()).await?;
    let cut = match fault {
        Fault::CutOnce | Fault::CutOnceWithoutRanges if count == 1 => body.len() / 2,
        Fault::CutAlways if is_layer => 10_usize.saturating_sub(offset),
        _ => body.len(),
    };
    socket.write_all(&body[..cut]).await?;
    socket.shutdown().await
}

/// Pulls from a registry with `fault`. Returns the result and the number of retries.
async fn pull_with(fault: Fault) -> (Result<Digest, PullError>, usize) {
    let image = oci_image(&layers(), gzip);
    let mut blobs = image.blobs.clone();
    blobs.push(image.config.clone());
    let registry = FaultyRegistry::serve(vec![("1".to_owned(), image.manifest.clone())], blobs, fault).await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &registry.address).await;
    let before = stored(scratch.path());
    let reference: Reference = format!("{}/app:1", registry.address).parse().expect("reference");
    let (progress, events) = Progress::channel();
    let pulled = images.pull(&reference, &progress).await;
    drop(progress);
    let events: Vec<ImageEvent> = tokio_stream::StreamExt::collect(events).await;
    let retries = events
        .iter()
        .filter(|event| matches!(event, ImageEvent::Retrying { .. }))
        .count();
    if pulled.is_err() {
        assert_eq!(stored(scratch.path()), before, "{fault:?} left something behind");
        assert!(images.list().await.expect("list").is_empty());
    }
    (pulled.map(|pulled| pulled.digest), retries)
}

#[tokio::test(flavor = "multi_thread")]
async fn fetches_tokens_and_resumes_downloads() {
    let digest = Digest::of(&oci_image(&layers(), gzip).manifest);
    for (fault, retried) in [
        (Fault::None, false),
        (Fault::Token, false),
        (Fault::CutOnce, true),
        (Fault::CutOnceWithoutRanges, true),
        (Fault::Busy, true),
    ] {
        let (pulled, retries) = pull_with(fault).await;
        assert_eq!(
            pulled.map_err(|error| error_chain(&error)),
            Ok(digest.clone()),
            "{fault:?}"
        );
        assert_eq!(retries > 0, retried, "{fault:?}: {retries} retries");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_corrupt_responses() {
    for (fault, expected) in [
        (Fault::Corrupt, "sha256:"),
        (Fault::OtherManifest, "expected sha256:"),
        (Fault::EndlessManifest, "more than 8388608 bytes"),
        (Fault::TooMuch, "is damaged"),
        (Fault::Login, "needs a login"),
    ] {
        let (pulled, _) = pull_with(fault).await;
        let text = error_chain(&pulled.expect_err("refused"));
        assert!(
            text.contains(expected),
            "{fault:?}: {text:?} should contain {expected:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_up_after_repeated_failures() {
    let (pulled, retries) = pull_with(Fault::CutAlways).await;
    let text = error_chain(&pulled.expect_err("given up"));
    assert!(text.contains("cannot be reached"), "{text}");
    assert!(retries >= 4, "{retries}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_host_platform_and_keeps_index() {
    let image = oci_image(&layers(), gzip);
    let mut ours = descriptor("application/vnd.oci.image.manifest.v1+json", &image.manifest);
    ours["platform"] = json!({"os": "linux", "architecture": crate::image::platform::host().architecture});
    let mut foreign = descriptor("application/vnd.oci.image.manifest.v1+json", b"elsewhere");
    foreign["platform"] = json!({"os": "linux", "architecture": "s390x"});
    let mut attestation = foreign.clone();
    attestation["platform"] = json!({"os": "unknown", "architecture": "unknown"});
    let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [foreign, ours, attestation]});
    let index = index.to_string().into_bytes();
    let mut blobs = image.blobs.clone();
    blobs.push(image.config.clone());
    let documents = vec![
        ("1".to_owned(), index.clone()),
        (String::new(), image.manifest.clone()),
    ];
    let registry = FaultyRegistry::serve(documents, blobs, Fault::None).await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &registry.address).await;
    let reference: Reference = format!("{}/app:1", registry.address).parse().expect("reference");
    let none = Progress::none();
    let linux = |arch: &str| ImagePlatform {
        os: "linux".to_owned(),
        arch: arch.to_owned(),
    };
    let both = [
        linux(&crate::image::platform::host().architecture),
        linux("s390x"),
    ];
    let variant = reference.with_digest(Digest::of(&image.manifest));
    for (reference, expected) in [(&reference, &both[..]), (&variant, &both[..1])] {
        let found = images.registry_platforms(reference, None).await;
        assert_eq!(found.expect("platforms"), expected);
    }
    // Two concurrent pulls share one download.
    let (one, two) = tokio::join!(images.pull(&reference, &none), images.pull(&reference, &none));
    let one = one.expect("pull");
    let two = two.expect("pull");
    assert_eq!(one, two);
    assert_eq!(
        (&one.digest, &one.resolved),
        (&Digest::of(&image.manifest), &Digest::of(&index))
    );
    let resolved = images.resolve(&reference).await.expect("resolve");
    assert_eq!(
        resolved,
        ResolvedImage {
            digest: Digest::of(&index),
            local: true
        }
    );
    images
        .config(&Digest::of(&index))
        .await
        .expect("config by the index's digest");
    for (digest, expected) in [(&one.resolved, &both[..]), (&one.digest, &both[..1])] {
        assert_eq!(images.platforms(digest).await.expect("platforms"), expected);
    }
}
