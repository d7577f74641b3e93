//! Benchmarks pulling a 300 MB image from a registry on loopback, against Docker's pull of the same image.
//!
//! The registry is Debian's `docker-registry`, run once in each side's network namespace over the same files.
//! The image is built from this machine's files, in layers of very different sizes, as in real images.

use super::{
    cluster::{Cluster, millis},
    docker::{Peer, timed},
    network::free_port,
    report::{Better, Figure, Report},
};
use crate::{
    arch::Arch,
    image::{Layer, saved_image},
};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use shoal_tests::{Netns, until};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};

/// Total size of the image's files.
const IMAGE_BYTES: u64 = 300_000_000;

/// Number of layers. Each gets half of the remaining bytes.
const LAYERS: usize = 5;

/// Larger files are skipped, because they would dominate a layer.
const MAX_FILE_BYTES: u64 = 20_000_000;

/// Directories with programs, libraries and text files, like those of an image.
const SOURCES: [&str; 2] = ["/usr/share", "/usr/lib"];

const ROUNDS: usize = 7;

/// How long to wait for the registry to start.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let registry = Registry::start(&cluster, &address, None)?;
    let reference = format!("{address}/bench:1");
    push(&cluster, &reference).context("the image")?;
    let peer = Peer::find()?;
    let peer_registry = peer
        .as_ref()
        .map(|peer| Registry::start(&cluster, &address, Some(peer)));
    let peer_registry = peer_registry.transpose()?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        sync_disks()?;
        let start = Instant::now();
        cluster.run(&["image", "pull", "-q", &reference])?;
        let time = millis(start.elapsed()) / 1000.0;
        cluster.run(&["image", "rm", &reference])?;
        ours.push(time);
        if let Some(peer) = &peer {
            sync_disks()?;
            let reference_time = peer.time(&["pull", "-q", &reference])? / 1000.0;
            peer.time(&["rmi", &reference])?;
            theirs.push(reference_time);
            ratios.push(time / reference_time);
        }
    }
    drop((registry, peer_registry));
    ours.sort_by(f64::total_cmp);
    theirs.sort_by(f64::total_cmp);
    let name = "Pull of a 300 MB image, relative to Docker";
    let Some(docker) = theirs.get(ROUNDS / 2) else {
        eprintln!("xtask: {name}: ours alone took {:.2} s", ours[ROUNDS / 2]);
        return report.add_unmeasured(name);
    };
    report.add(Figure {
        name,
        unit: "×",
        better: Better::Less,
        samples: ratios,
        remark: format!(
            "Shoal: {:.2} s, synced to disk; Docker: {docker:.2} s; {LAYERS} layers from a registry on loopback",
            ours[ROUNDS / 2]
        ),
    })
}

/// Flushes pending writes, so that they do not count towards the next measurement.
fn sync_disks() -> Result<()> {
    timed(&mut Command::new("sync")).map(drop)
}

struct Registry(Child);

impl Registry {
    /// Starts a registry on the loopback device of this machine, or of `peer`.
    fn start(cluster: &Cluster, address: &str, peer: Option<&Peer>) -> Result<Self> {
        let config = cluster.path("registry.yml");
        let root = cluster.path("registry");
        let text = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: \"{address}\"}}\nlog: {{level: error}}\n"
        );
        fs::write(&config, text)?;
        let args = ["serve", &config];
        let (process, net) = match peer {
            None => (
                Command::new("docker-registry").args(args).spawn()?,
                Netns::from_pid("self")?,
            ),
            Some(peer) => {
                let process = peer.spawn_in_netns("docker-registry", &args)?;
                let net = Netns::from_pid(&process.id().to_string())?;
                (process, net)
            }
        };
        let registry = Self(process);
        until("the registry to answer", REGISTRY_TIMEOUT, || {
            net.connect(address).map(drop)
        })?;
        Ok(registry)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Builds the image and pushes it to the registry, which stores compressed layers.
fn push(cluster: &Cluster, reference: &str) -> Result<()> {
    let layers = layers()?;
    let archive = cluster.path("bench.tar");
    fs::write(&archive, saved_image("bench:1", Arch::HOST, &json!({}), &layers)?)?;
    let mut copy = Command::new("skopeo");
    copy.args(["copy", "-q", "--dest-tls-verify=false"]).args([
        format!("docker-archive:{archive}"),
        format!("docker://{reference}"),
    ]);
    timed(&mut copy)?;
    fs::remove_file(&archive)?;
    Ok(())
}

fn layers() -> Result<Vec<Layer>> {
    let mut files = Vec::new();
    let mut total = 0;
    for (number, source) in (1..).zip(SOURCES) {
        let enough = IMAGE_BYTES * number / SOURCES.len() as u64;
        collect_files(Path::new(source), enough, &mut total, &mut files)?;
    }
    ensure!(
        total >= IMAGE_BYTES,
        "this machine has only {total} bytes of files in {SOURCES:?}"
    );
    let mut layers = vec![Layer::default()];
    let mut left = total;
    let mut size = 0;
    for (path, bytes) in files {
        if size >= left / 2 && layers.len() < LAYERS {
            left -= size;
            size = 0;
            layers.push(Layer::default());
        }
        size += bytes;
        let name = path.strip_prefix("/")?.to_string_lossy().into_owned();
        let layer = layers.last_mut().context("no layer")?;
        layer.file(&name, 0o644, fs::read(&path)?);
    }
    Ok(layers)
}

/// Collects regular files below `dir` in name order, until `total` reaches `enough`.
fn collect_files(dir: &Path, enough: u64, total: &mut u64, files: &mut Vec<(PathBuf, u64)>) -> Result<()> {
    let mut entries = fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        if *total >= enough {
            break;
        }
        let kind = entry.file_type()?;
        let path = entry.path();
        if kind.is_dir() {
            collect_files(&path, enough, total, files)?;
        } else if kind.is_file() {
            let size = entry.metadata()?.len();
            if size <= MAX_FILE_BYTES {
                *total += size;
                files.push((path, size));
            }
        }
    }
    Ok(())
}
