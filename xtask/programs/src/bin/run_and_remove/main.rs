//! Benchmarks create, start, wait and remove of one container against runc.
//!
//! Usage: `run_and_remove --programs DIR --image ARCHIVE`. Prints one line per run with the milliseconds for
//! Shoal, runc step by step, and `runc run`. Runs are interleaved with short pauses, because cgroup
//! operations cost more on an idle host. See `peer` for runc's setup.

#![expect(clippy::print_stdout, reason = "prints its results to stdout")]

mod peer;

use peer::{RunMode, Runc};
use shoal_agent_runtime::{ContainerId, ContainerSpec, Limits, Network, PinnedImage, Runtime, RuntimeConfig};
use shoal_images::image::Progress;
use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const RUNS: usize = 40;
const PAUSE: Duration = Duration::from_millis(200);

/// ID of the container that serves as the template for runc's bundle. No run uses it.
const TEMPLATE_ID: usize = RUNS;

/// Typical memory and PID limits, so that both runtimes write to the same cgroup controllers.
const MEMORY: u64 = 256 << 20;
const PIDS: u64 = 512;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let flag = |name: &str| {
        let at = args
            .iter()
            .position(|word| word == name)
            .ok_or_else(|| format!("{name} is missing"))?;
        args.get(at + 1)
            .map(PathBuf::from)
            .ok_or_else(|| format!("{name} needs a value"))
    };
    let dir = PathBuf::from(format!("/var/tmp/shoal-measure-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let measured = measure(&dir, &flag("--programs")?, &flag("--image")?).await;
    fs::remove_dir_all(&dir)?;
    measured
}

async fn measure(dir: &Path, programs: &Path, image: &Path) -> Result<(), Box<dyn Error>> {
    let run_dir = dir.join("run");
    let runtime = Runtime::open(RuntimeConfig {
        delegated_cgroup: None,
        state_dir: dir.join("state"),
        run_dir: run_dir.clone(),
        logs_dir: dir.join("logs"),
        volumes_dir: dir.join("volumes"),
        tag: format!("{:08x}", std::process::id()),
        shim: programs.join("shoal-shim"),
        spawn: programs.join("shoal-spawn"),
        registries: Default::default(),
        cdi_dirs: Vec::new(),
        favordynmods: false,
        reserved_memory: None,
    })
    .await?;
    let archive = tokio::fs::File::open(image).await?;
    let loaded = runtime.images().load(archive, &Progress::default()).await?;
    let digest = loaded
        .first()
        .ok_or("the archive holds no image")?
        .digest
        .to_string();
    let image = PinnedImage {
        reference: "hello:1".to_owned(),
        digest,
    };
    let template = spec(&image, TEMPLATE_ID)?;
    let id = template.id.clone();
    runtime.create(template).await?;
    let peer = Runc::from_container(&run_dir.join("containers").join(id.as_str()), dir);
    runtime.remove(&id).await?;
    runtime.remove_logs(&id).await?;
    let peer = peer?;
    for run in 0..RUNS {
        tokio::time::sleep(PAUSE).await;
        let ours = run_ours(&runtime, spec(&image, run)?).await?;
        tokio::time::sleep(PAUSE).await;
        let steps = peer.run(RunMode::Steps)?;
        tokio::time::sleep(PAUSE).await;
        let once = peer.run(RunMode::Once)?;
        println!("{:.3} {:.3} {:.3}", millis(ours), millis(steps), millis(once));
    }
    Ok(())
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

fn spec(image: &PinnedImage, run: usize) -> Result<ContainerSpec, Box<dyn Error>> {
    let id: ContainerId = format!("{run:064x}").parse()?;
    Ok(ContainerSpec {
        command: Some(vec!["about".to_owned()]),
        limits: Limits {
            memory: Some(MEMORY),
            pids: Some(PIDS),
            ..Limits::default()
        },
        ..ContainerSpec::new(id, image.clone(), Network::Host)
    })
}

async fn run_ours(runtime: &Runtime, spec: ContainerSpec) -> Result<Duration, Box<dyn Error>> {
    let id = spec.id.clone();
    let started = Instant::now();
    runtime.create(spec).await?;
    runtime.start(&id).await?;
    let exit = runtime.wait(&id).await?;
    runtime.remove(&id).await?;
    let took = started.elapsed();
    runtime.remove_logs(&id).await?;
    if exit.code == 0 {
        Ok(took)
    } else {
        Err(format!("exit code {}", exit.code).into())
    }
}
