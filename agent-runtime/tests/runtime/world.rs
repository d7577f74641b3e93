//! Test fixture: an isolated runtime per test, with its own directories, cgroups and busybox image, plus leak
//! checks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use shoal_agent_runtime::{ContainerId, ContainerSpec, Network, PinnedImage, Runtime, RuntimeConfig};
use shoal_images::image::{ImportSpec, Progress};

/// Timeout that only a failing test reaches.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

/// Busybox applets that the image links in `/bin`.
const PROGRAMS: [&str; 20] = [
    "sh", "true", "false", "sleep", "cat", "echo", "id", "ps", "kill", "mount", "head", "dd", "stty", "tty",
    "grep", "ls", "wc", "env", "yes", "su",
];

/// An isolated runtime with a test image loaded.
pub(crate) struct World {
    pub(crate) runtime: Runtime,
    pub(crate) image: PinnedImage,
    pub(crate) config: RuntimeConfig,
    pub(crate) directory: tempfile::TempDir,
}

impl World {
    pub(crate) async fn new() -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "these tests create containers and need root"
        );
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path());
        let runtime = Runtime::open(config.clone()).await.unwrap();
        let archive = directory.path().join("image.tar");
        fs::write(&archive, image_archive()).unwrap();
        let file = tokio::fs::File::open(&archive).await.unwrap();
        let loaded = runtime.images().load(file, &Progress::default()).await.unwrap();
        let image = PinnedImage {
            reference: "busybox:test".to_owned(),
            digest: loaded[0].digest.to_string(),
        };
        Self {
            runtime,
            image,
            config,
            directory,
        }
    }

    /// Imports a variant of the test image with additional symlinks.
    pub(crate) async fn image_with_links(&self, links: &[(&str, &str)]) -> PinnedImage {
        let archive = self.directory.path().join("links.tar");
        fs::write(&archive, layer(links)).unwrap();
        let file = tokio::fs::File::open(&archive).await.unwrap();
        let images = self.runtime.images();
        let progress = Progress::default();
        let imported = images.import(file, ImportSpec::default(), &progress);
        PinnedImage {
            reference: "links:test".to_owned(),
            digest: imported.await.unwrap().digest.to_string(),
        }
    }

    /// Returns the spec of a container that runs `command`.
    pub(crate) fn spec(&self, command: &[&str]) -> ContainerSpec {
        let mut spec = ContainerSpec::new(fresh_id(), self.image.clone(), Network::None);
        spec.command = Some(command.iter().map(|word| (*word).to_owned()).collect());
        spec
    }

    /// Creates, starts, waits for and removes a container. Returns its exit status and log.
    pub(crate) async fn run(&self, spec: ContainerSpec) -> (shoal_agent_runtime::Exit, String) {
        let id = spec.id.clone();
        self.runtime.create(spec).await.unwrap();
        self.runtime.start(&id).await.unwrap();
        let exit = tokio::time::timeout(DEADLINE, self.runtime.wait(&id))
            .await
            .unwrap()
            .unwrap();
        let log = self.log(&id);
        self.runtime.remove(&id).await.unwrap();
        (exit, log)
    }

    /// Returns a container's log, with both streams merged.
    pub(crate) fn log(&self, id: &ContainerId) -> String {
        read_log(&self.config, id)
    }

    /// Closes the runtime and returns its config, its directory and the image's digest.
    pub(crate) fn into_parts(mut self) -> (RuntimeConfig, tempfile::TempDir, String) {
        let other = tempfile::tempdir().unwrap();
        let directory = std::mem::replace(&mut self.directory, other);
        (self.config.clone(), directory, self.image.digest.clone())
    }

    /// Lists this runtime's leftover run directories, cgroups, snapshots, processes and mounts.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        leftovers(&self.config)
    }
}

/// Cleans up even after a failed test.
impl Drop for World {
    fn drop(&mut self) {
        clean_up(&self.config);
    }
}

pub(crate) fn clean_up(config: &RuntimeConfig) {
    let deadline = std::time::Instant::now() + DEADLINE;
    while !leftovers(config).iter().all(|leftover| leftover.starts_with('/'))
        && std::time::Instant::now() < deadline
    {
        processes(config).into_iter().for_each(kill);
    }
    let hierarchies = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
    for parent in hierarchies
        .map(|h| h.path().join(format!("shoal-{}", config.tag)))
        .filter(|p| p.exists())
    {
        let groups: Vec<PathBuf> = fs::read_dir(&parent)
            .unwrap()
            .flatten()
            .map(|g| g.path())
            .filter(|p| p.is_dir())
            .collect();
        for group in groups.iter().chain([&parent]) {
            let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            members.lines().filter_map(|pid| pid.parse().ok()).for_each(kill);
            while fs::remove_dir(group).is_err_and(|e| e.kind() != std::io::ErrorKind::NotFound)
                && std::time::Instant::now() < deadline
            {}
        }
    }
}

fn kill(pid: i32) {
    if let Some(pid) = rustix::process::Pid::from_raw(pid) {
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

/// Returns the PIDs of a runtime's shims and `shoal-spawn` processes, identified by the runtime's tag on
/// their command lines.
pub(crate) fn processes(config: &RuntimeConfig) -> Vec<i32> {
    let needle = format!("\0{}\0", config.tag);
    let ours = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&needle)
    };
    let names = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|p| p.file_name().to_str()?.parse().ok());
    names.filter(ours).collect()
}

/// Returns a container's log, with both streams merged. Panics on a corrupt record.
pub(crate) fn read_log(config: &RuntimeConfig, id: &ContainerId) -> String {
    let path = config.logs_dir.join(id.as_str()).join(format!("{id}-json.log"));
    let text = fs::read_to_string(path).unwrap_or_default();
    let records = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let records = records.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    records
        .map(|record| record["log"].as_str().unwrap().to_owned())
        .collect()
}

pub(crate) fn leftovers(config: &RuntimeConfig) -> Vec<String> {
    let mut found = Vec::new();
    let mut list = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        found.extend(entries.map(|entry| entry.path().display().to_string()));
    };
    list(&config.run_dir.join("containers"));
    list(&config.state_dir.join("containers"));
    for hierarchy in fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
        list(&hierarchy.path().join(format!("shoal-{}", config.tag)));
    }
    for pid in processes(config) {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        found.push(format!(
            "process {pid} {}",
            String::from_utf8_lossy(&line).replace('\0', " ")
        ));
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let ours = config.run_dir.display().to_string();
    found.extend(
        mounts
            .lines()
            .filter(|line| line.contains(&ours))
            .map(str::to_owned),
    );
    found
}

/// Simulates one daemon run: runs `future` on a new Tokio runtime, then drops all its tasks.
pub(crate) fn run_daemon<T>(future: impl Future<Output = T>) -> T {
    // Build the shim and `shoal-spawn` first, so that compile time does not count against the deadline.
    binaries();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async { tokio::time::timeout(DEADLINE, future).await.unwrap() })
}

/// Returns a config with a unique tag, directories below `directory`, and binaries built with crash points.
pub(crate) fn config(directory: &Path) -> RuntimeConfig {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let (shim, spawn) = binaries();
    RuntimeConfig {
        delegated_cgroup: None,
        state_dir: directory.join("state"),
        run_dir: directory.join("run"),
        logs_dir: directory.join("logs"),
        volumes_dir: directory.join("volumes"),
        tag: format!(
            "{:08x}",
            std::process::id().wrapping_mul(4096).wrapping_add(count)
        ),
        shim,
        spawn,
        registries: Default::default(),
        cdi_dirs: vec![directory.join("cdi")],
        favordynmods: false,
        reserved_memory: None,
    }
}

pub(crate) fn fresh_id() -> ContainerId {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let hash = Sha256::digest(format!("{} {count}", std::process::id()));
    hex::encode(hash).parse().unwrap()
}

/// Builds the shim and `shoal-spawn` once. Cargo does not expose other packages' binaries to a test.
fn binaries() -> (PathBuf, PathBuf) {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let directory = BUILT.get_or_init(|| {
        if let Some(given) = std::env::var_os("SHOAL_TEST_BINARIES") {
            return PathBuf::from(given);
        }
        let status = Command::new(env!("CARGO"))
            .args(["build", "--quiet", "-p", "shoal-shim", "-p", "shoal-spawn"])
            .args(["--features", "shoal-shim/crash-points,shoal-spawn/crash-points"])
            .status()
            .unwrap();
        assert!(status.success(), "failed to build shoal-shim and shoal-spawn");
        let target = Path::new(env!("CARGO_TARGET_TMPDIR"));
        for name in ["shoal-shim", "shoal-spawn"] {
            // Rename into place, because another test process may be running the existing binary.
            let staged = target.join(format!("{name}.{}", std::process::id()));
            fs::copy(target.parent().unwrap().join("debug").join(name), &staged).unwrap();
            fs::rename(&staged, target.join(name)).unwrap();
        }
        target.to_owned()
    });
    (directory.join("shoal-shim"), directory.join("shoal-spawn"))
}

/// Builds a `docker save` archive of an image with a static busybox and two users.
fn image_archive() -> Vec<u8> {
    let layer = layer(&[]);
    let diff_id = format!("sha256:{}", hex::encode(Sha256::digest(&layer)));
    let image = serde_json::json!({
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, "os": "linux",
        "config": { "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"], "Cmd": ["sh"],
            "StopSignal": "SIGQUIT" },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
    });
    let image = serde_json::to_vec(&image).unwrap();
    let config = format!("{}.json", hex::encode(Sha256::digest(&image)));
    let manifest =
        serde_json::json!([{ "Config": config, "RepoTags": ["busybox:test"], "Layers": ["layer.tar"] }]);
    let mut archive = tar::Builder::new(Vec::new());
    file(&mut archive, &config, 0o644, &image);
    file(&mut archive, "layer.tar", 0o644, &layer);
    file(
        &mut archive,
        "manifest.json",
        0o644,
        &serde_json::to_vec(&manifest).unwrap(),
    );
    archive.into_inner().unwrap()
}

fn layer(links: &[(&str, &str)]) -> Vec<u8> {
    let busybox = fs::read("/bin/busybox").expect("these tests need the Debian package busybox-static");
    let mut layer = tar::Builder::new(Vec::new());
    for directory in ["bin/", "etc/", "tmp/", "proc/", "sys/", "dev/", "root/"] {
        append(
            &mut layer,
            directory,
            (tar::EntryType::Directory, 0o755),
            b"",
            None,
        );
    }
    file(&mut layer, "bin/busybox", 0o755, &busybox);
    let programs = PROGRAMS.map(|program| format!("bin/{program}"));
    let programs = programs.iter().map(|program| (program.as_str(), "busybox"));
    for (name, target) in programs.chain(links.iter().copied()) {
        let kind = (tar::EntryType::Symlink, 0o777);
        append(&mut layer, name, kind, b"", Some(target));
    }
    file(
        &mut layer,
        "etc/passwd",
        0o644,
        b"root:x:0:0:root:/root:/bin/sh\nuser:x:1000:1000::/home/user:/bin/sh\n",
    );
    file(
        &mut layer,
        "etc/group",
        0o644,
        b"root:x:0:\nuser:x:1000:\nextra:x:77:user\n",
    );
    file(&mut layer, "bin/broken", 0o755, b"#!/no/such/interpreter\n");
    file(&mut layer, "bin/plain", 0o755, b"not a program");
    layer.into_inner().unwrap()
}

fn file(builder: &mut tar::Builder<Vec<u8>>, name: &str, mode: u32, data: &[u8]) {
    append(builder, name, (tar::EntryType::Regular, mode), data, None);
}

fn append(
    builder: &mut tar::Builder<Vec<u8>>,
    name: &str,
    (kind, mode): (tar::EntryType, u32),
    data: &[u8],
    link: Option<&str>,
) {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1_700_000_000);
    header.set_size(data.len() as u64);
    header.set_path(name).unwrap();
    if let Some(link) = link {
        header.set_link_name(link).unwrap();
    }
    header.set_cksum();
    builder.append(&header, data).unwrap();
}
