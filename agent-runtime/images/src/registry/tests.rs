//! Tests of pulls from a real `docker-registry` and from mock servers.

mod challenges;
mod faulty;
mod mirrors;
mod pushes;
mod server;
mod tls;

use std::io::BufRead;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use crate::error_chain;
use crate::fixtures::{OciImage, TarBuilder, gzip, oci_archive, oci_image, zstd};
use crate::image::tests::stored;
use crate::image::{
    Digest, ImageEvent, Images, ImagesConfig, Progress, Reference, RegistrySettings, ResolvedImage,
};

/// The password of the test user `ada`, and the matching `htpasswd` line.
const PASSWORD: &str = "open sesame";
const USERS: &str = "ada:$2y$05$abcdefghijklmnopqrstuupx2xBUC4954936wVIjyyPHmUBFu0wCW\n";

/// A `docker-registry` process, killed on drop.
struct DockerRegistry {
    child: Child,
    address: String,
    scratch: tempfile::TempDir,
    with_login: bool,
}

impl DockerRegistry {
    async fn start() -> Self {
        Self::start_as(false).await
    }

    /// Starts a registry that requires authentication.
    async fn start_with_login() -> Self {
        Self::start_as(true).await
    }

    async fn start_as(with_login: bool) -> Self {
        let scratch = tempfile::tempdir().expect("temporary directory");
        // Retry with another port if this one is taken before the registry binds it.
        for _ in 0..5 {
            let port = std::net::TcpListener::bind("127.0.0.1:0")
                .and_then(|socket| socket.local_addr())
                .expect("free port")
                .port();
            let address = format!("127.0.0.1:{port}");
            let config = scratch.path().join("config.yml");
            let root = scratch.path().join("data");
            let mut text = format!(
                "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{address}'}}\n",
                root.display()
            );
            if with_login {
                let users = scratch.path().join("users");
                std::fs::write(&users, USERS).expect("write");
                text.push_str(&format!(
                    "auth: {{htpasswd: {{realm: test, path: {}}}}}\n",
                    users.display()
                ));
            }
            std::fs::write(&config, text).expect("write");
            let mut child = Command::new("docker-registry")
                .arg("serve")
                .arg(&config)
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .expect("docker-registry is installed (package docker-registry)");
            if Self::wait_until_listening(&mut child).await {
                return Self {
                    child,
                    address,
                    scratch,
                    with_login,
                };
            }
            child.kill().expect("kill");
            child.wait().expect("wait");
        }
        panic!("docker-registry did not start");
    }

    /// Waits until the registry logs that it is listening. Returns false if it exits or times out.
    async fn wait_until_listening(child: &mut Child) -> bool {
        let log = child.stderr.take().expect("standard error is a pipe");
        let (listening, ready) = tokio::sync::oneshot::channel();
        // Keep draining the log so that the registry never blocks on it.
        std::thread::spawn(move || {
            let mut listening = Some(listening);
            for line in std::io::BufReader::new(log).lines().map_while(Result::ok) {
                if line.contains("listening on")
                    && let Some(listening) = listening.take()
                {
                    listening.send(()).ok();
                }
            }
        });
        let limit = std::time::Duration::from_secs(30);
        matches!(tokio::time::timeout(limit, ready).await, Ok(Ok(())))
    }

    /// Pushes an image with skopeo.
    fn push(&self, image: &OciImage, name: &str) {
        let archive = self.scratch.path().join("image.tar");
        std::fs::write(&archive, oci_archive(image, "x:1")).expect("write");
        let login: &[String] = if self.with_login {
            &[format!("--dest-creds=ada:{PASSWORD}")]
        } else {
            &[]
        };
        let output = Command::new("skopeo")
            .args([
                "copy",
                "--insecure-policy",
                "--dest-tls-verify=false",
                "--preserve-digests",
            ])
            .args(login)
            .arg(format!("oci-archive:{}", archive.display()))
            .arg(format!("docker://{}/{name}", self.address))
            .output()
            .expect("skopeo is installed (package skopeo)");
        assert!(
            output.status.success(),
            "skopeo: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

impl Drop for DockerRegistry {
    fn drop(&mut self) {
        self.child.kill().expect("kill the registry");
        self.child.wait().expect("wait for the registry");
    }
}

async fn open(dir: &Path, insecure: &str) -> Images {
    let registries = RegistrySettings {
        insecure: vec![insecure.parse().expect("registry")],
        ..RegistrySettings::default()
    };
    open_with(dir, registries).await
}

async fn open_with(dir: &Path, registries: RegistrySettings) -> Images {
    let config = ImagesConfig {
        dir: dir.join("runtime"),
        registries,
    };
    Images::open(config).await.expect("open the store")
}

fn layers() -> Vec<Vec<u8>> {
    // Cached because it takes a second in an unoptimised build.
    static BIG: LazyLock<Vec<u8>> = LazyLock::new(|| (0..3_000_000).flat_map(u32::to_le_bytes).collect());
    vec![
        TarBuilder::new()
            .dir("bin/", 0o755)
            .file("bin/tool", b"tool")
            .end(),
        TarBuilder::new().file("big", &BIG).end(),
        TarBuilder::new().file("bin/extra", b"extra").end(),
    ]
}

/// Asserts the order of events: each layer is queued, progresses, is unpacked if `unpacked` is set, and
/// completes, and then the image is committed.
fn check_events(events: &[ImageEvent], image: &OciImage, digest: &Digest, unpacked: bool) {
    assert!(
        matches!(&events[0], ImageEvent::Resolved { digest: found, .. } if found == digest),
        "{events:?}"
    );
    for (index, blob) in image.blobs.iter().enumerate() {
        let layer = Digest::of(blob);
        let size = blob.len() as u64;
        let mut steps = Vec::new();
        let mut last = 0;
        for (number, event) in events.iter().enumerate() {
            match event {
                ImageEvent::LayerWaiting { digest, total } if *digest == layer => {
                    assert_eq!((*total, number < 4), (size, true), "{index}");
                    steps.push("waiting");
                }
                ImageEvent::LayerProgress { digest, bytes, total } if *digest == layer => {
                    assert!(*bytes > last && *bytes <= size && *total == size, "{event:?}");
                    last = *bytes;
                }
                ImageEvent::LayerUnpacking { digest } if *digest == layer => {
                    assert_eq!(last, size);
                    steps.push("unpacking");
                }
                ImageEvent::LayerDone { digest } if *digest == layer => steps.push("done"),
                _ => {}
            }
        }
        let expected: &[&str] = if unpacked {
            &["waiting", "unpacking", "done"]
        } else {
            &["waiting", "done"]
        };
        assert_eq!((steps.as_slice(), last), (expected, size), "layer {index}");
    }
    let end = &events[events.len() - 2..];
    assert!(
        matches!(end, [ImageEvent::Committing, ImageEvent::Done { image, .. }] if image == digest),
        "{end:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn resolves_and_pulls_from_real_registry() {
    let registry = DockerRegistry::start().await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &registry.address).await;
    for (name, pack) in [("gz:1", gzip as fn(&[u8]) -> Vec<u8>), ("zst:1", zstd)] {
        let image = oci_image(&layers(), pack);
        registry.push(&image, name);
        let reference: Reference = format!("{}/{name}", registry.address).parse().expect("reference");
        let digest = Digest::of(&image.manifest);
        let resolved = images.resolve(&reference).await.expect("resolve");
        assert_eq!(
            resolved,
            ResolvedImage {
                digest: digest.clone(),
                local: false
            }
        );

        let (progress, events) = Progress::channel();
        let pulled = images.pull(&reference, &progress).await.expect("pull");
        drop(progress);
        let events: Vec<ImageEvent> = tokio_stream::StreamExt::collect(events).await;
        // The second image has the same layers in another compression: their blobs are fetched but not
        // unpacked.
        check_events(&events, &image, &pulled.digest, name == "gz:1");
        let (progress, again) = Progress::channel();
        images.pull(&reference, &progress).await.expect("pull again");
        drop(progress);
        let again: Vec<ImageEvent> = tokio_stream::StreamExt::collect(again).await;
        let exists = |digest: Digest| ImageEvent::LayerExists { digest };
        let all = image.blobs.iter().map(|blob| exists(Digest::of(blob)));
        assert_eq!(again[1..4], all.collect::<Vec<_>>());
        assert_eq!((&pulled.digest, &pulled.resolved), (&digest, &digest));
        let resolved = images.resolve(&reference).await.expect("resolve");
        assert_eq!(
            resolved,
            ResolvedImage {
                digest: digest.clone(),
                local: true
            }
        );
        let details = images.inspect(&reference.to_string()).await.expect("inspect");
        assert_eq!(
            details.repo_digests,
            [reference.with_digest(digest.clone()).familiar()]
        );
        let rootfs = images
            .snapshots()
            .prepare(&digest, &"e".repeat(64))
            .await
            .expect("prepare");
        assert_eq!(
            std::fs::read(rootfs.lowers[2].join("bin/tool")).expect("read"),
            b"tool"
        );
        drop(rootfs);
        images
            .snapshots()
            .release(&"e".repeat(64))
            .await
            .expect("release");
    }
    // Pulling by digest succeeds without a registry if the image is already in the store.
    let image = oci_image(&layers(), gzip);
    let pinned = format!("{}/gz@{}", registry.address, Digest::of(&image.manifest));
    drop(registry);
    images
        .pull(&pinned.parse().expect("reference"), &Progress::none())
        .await
        .expect("pull a present image");
}

#[tokio::test(flavor = "multi_thread")]
async fn pulled_tag_is_resolved_again() {
    let registry = DockerRegistry::start().await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &registry.address).await;
    let reference: Reference = format!("{}/app:1", registry.address).parse().expect("reference");
    let [first, second] = [1, 2].map(|count| oci_image(&layers()[..count], gzip));
    registry.push(&first, "app:1");
    images.pull(&reference, &Progress::none()).await.expect("pull");
    registry.push(&second, "app:1");
    let moved = images.resolve(&reference).await.expect("resolve");
    let digest = Digest::of(&second.manifest);
    assert_eq!(moved, ResolvedImage { digest, local: false });
    drop(registry);
    let known = images
        .resolve(&reference)
        .await
        .expect("resolve without its registry");
    let digest = Digest::of(&first.manifest);
    assert_eq!(known, ResolvedImage { digest, local: true });
}

#[tokio::test(flavor = "multi_thread")]
async fn skopeo_archives_load_same_image() {
    let registry = DockerRegistry::start().await;
    let image = oci_image(&layers(), gzip);
    registry.push(&image, "app:1");
    let id = Digest::of(&image.config);
    for form in ["docker-archive", "oci-archive"] {
        let path = registry.scratch.path().join(form);
        let target = format!("{form}:{}:docker.io/library/app:1", path.display());
        let output = Command::new("skopeo")
            .args(["copy", "--insecure-policy", "--src-tls-verify=false"])
            .args([format!("docker://{}/app:1", registry.address), target])
            .output()
            .expect("skopeo");
        assert!(
            output.status.success(),
            "skopeo: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let scratch = tempfile::tempdir().expect("temporary directory");
        let images = open(scratch.path(), "none").await;
        let file = tokio::fs::File::open(&path).await.expect("open");
        let loaded = images
            .load(file, &Progress::none())
            .await
            .map_err(|error| error_chain(&error))
            .expect(form);
        assert_eq!(loaded[0].id, id, "{form}");
        assert_eq!(loaded[0].names, ["app:1".parse().expect("reference")], "{form}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_unknown_image() {
    let registry = DockerRegistry::start().await;
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path(), &registry.address).await;
    let unknown: Reference = format!("{}/nothing:1", registry.address)
        .parse()
        .expect("reference");
    let before = stored(scratch.path());
    let error = images
        .pull(&unknown, &Progress::none())
        .await
        .expect_err("unknown");
    assert!(error_chain(&error).contains("has no"), "{}", error_chain(&error));
    let error = images.resolve(&unknown).await.expect_err("unknown");
    assert!(
        error_chain(&error).contains("not on this node"),
        "{}",
        error_chain(&error)
    );
    assert_eq!(stored(scratch.path()), before);
}
