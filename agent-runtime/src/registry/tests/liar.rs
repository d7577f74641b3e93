//! A registry of our own that breaks, lies and stalls.

use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::{chain, layers, open};
use crate::fixtures::{descriptor, gzip, oci_image};
use crate::image::tests::stored;
use crate::image::{Digest, ImageEvent, Progress, PullError, Reference, Resolved};

/// How the registry of our own misbehaves.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Cuts every blob's first answer in the middle.
    CutOnce,
    /// The same, and ignores offsets.
    CutOnceWithoutRanges,
    /// Cuts always at the same place.
    CutAlways,
    /// Answers the first requests with 503.
    Busy,
    /// Changes a byte of each layer.
    Corrupt,
    /// Sends another manifest than its digest says.
    OtherManifest,
    /// Sends a manifest without end.
    EndlessManifest,
    /// Sends more of each layer than the manifest says.
    TooMuch,
    /// Wants a login.
    Login,
    /// Gives its contents only for a token, and tokens to anybody.
    Token,
}

/// Serves one image over HTTP, badly.
struct Liar {
    address: String,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Liar {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Liar {
    async fn serve(documents: Vec<(String, Vec<u8>)>, blobs: Vec<Vec<u8>>, fault: Fault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address").to_string();
        let seen = std::sync::Arc::new(std::sync::Mutex::new(
            std::collections::HashMap::<String, usize>::new(),
        ));
        let (documents, blobs) = (std::sync::Arc::new(documents), std::sync::Arc::new(blobs));
        let task = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (seen, documents, blobs) = (seen.clone(), documents.clone(), blobs.clone());
                tokio::spawn(async move {
                    // A client that hangs up is its own business.
                    drop(answer(socket, &documents, &blobs, fault, &seen).await);
                });
            }
        });
        Self { address, task }
    }
}

type Seen = std::sync::Mutex<std::collections::HashMap<String, usize>>;

async fn answer(
    mut socket: TcpStream,
    documents: &[(String, Vec<u8>)],
    blobs: &[Vec<u8>],
    fault: Fault,
    seen: &Seen,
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
        return give_token(&mut socket, &request, &path).await;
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

/// The challenge of a registry that wants a token, and the token.
async fn give_token(socket: &mut TcpStream, request: &str, path: &str) -> std::io::Result<()> {
    let host = request
        .split("host: ")
        .nth(1)
        .and_then(|rest| rest.split("\r\n").next())
        .unwrap_or_default();
    let answer = if path.starts_with("/token?") && path.contains("scope=repository%3aapp%3apull") {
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
    socket.write_all(answer.as_bytes()).await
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

/// Pulls from a registry with this fault.
async fn pull_with(fault: Fault) -> (Result<Digest, PullError>, usize) {
    let image = oci_image(&layers(), gzip);
    let mut blobs = image.blobs.clone();
    blobs.push(image.config.clone());
    let liar = Liar::serve(vec![("1".to_owned(), image.manifest.clone())], blobs, fault).await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &liar.address).await;
    let before = stored(scratch.path());
    let reference: Reference = format!("{}/app:1", liar.address).parse().expect("reference");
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
async fn tokens_are_fetched_and_broken_connections_resumed() {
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
            pulled.map_err(|error| chain(&error)),
            Ok(digest.clone()),
            "{fault:?}"
        );
        assert_eq!(retries > 0, retried, "{fault:?}: {retries} retries");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lying_registries_are_found_out() {
    for (fault, word) in [
        (Fault::Corrupt, "sha256:"),
        (Fault::OtherManifest, "expected sha256:"),
        (Fault::EndlessManifest, "more than 8388608 bytes"),
        (Fault::TooMuch, "is damaged"),
        (Fault::Login, "needs a login"),
    ] {
        let (pulled, _) = pull_with(fault).await;
        let text = chain(&pulled.expect_err("refused"));
        assert!(text.contains(word), "{fault:?}: {text:?} should say {word:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_always_breaks_is_given_up() {
    let (pulled, retries) = pull_with(Fault::CutAlways).await;
    let text = chain(&pulled.expect_err("given up"));
    assert!(text.contains("cannot be reached"), "{text}");
    assert!(retries >= 4, "{retries}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_is_kept_under_its_digest_and_pulled_for_this_platform() {
    let image = oci_image(&layers(), gzip);
    let mut ours = descriptor("application/vnd.oci.image.manifest.v1+json", &image.manifest);
    ours["platform"] = json!({"os": "linux", "architecture": crate::image::platform::host().architecture});
    let mut foreign = descriptor("application/vnd.oci.image.manifest.v1+json", b"elsewhere");
    foreign["platform"] = json!({"os": "linux", "architecture": "s390x"});
    let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [foreign, ours]});
    let index = index.to_string().into_bytes();
    let mut blobs = image.blobs.clone();
    blobs.push(image.config.clone());
    let documents = vec![
        ("1".to_owned(), index.clone()),
        (String::new(), image.manifest.clone()),
    ];
    let liar = Liar::serve(documents, blobs, Fault::None).await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &liar.address).await;
    let reference: Reference = format!("{}/app:1", liar.address).parse().expect("reference");
    let none = Progress::none();
    // Two tasks want it at once: it is fetched once and both get it.
    let (one, two) = tokio::join!(images.pull(&reference, &none), images.pull(&reference, &none));
    let (one, two) = (one.expect("pull"), two.expect("pull"));
    assert_eq!(one, two);
    assert_eq!(
        (&one.digest, &one.resolved),
        (&Digest::of(&image.manifest), &Digest::of(&index))
    );
    let resolved = images.resolve(&reference).await.expect("resolve");
    assert_eq!(
        resolved,
        Resolved {
            digest: Digest::of(&index),
            local: true
        }
    );
    images
        .config(&Digest::of(&index))
        .await
        .expect("config by the index's digest");
}
