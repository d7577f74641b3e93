//! Benchmarks the stock `docker` client against this node's socket and against Docker, and a fully cached
//! build.
//!
//! Both sides use the classic builder with only a Dockerfile, so that they read the same input.

use super::{
    cluster::Cluster,
    docker::{Peer, timed, timed_with},
    report::{Better, Figure, Report},
};
use anyhow::Result;
use std::{env, fs, path::Path, process::Command};

const RUNS: usize = 20;
const BUILDS: usize = 5;
const REMOVALS: usize = 10;

/// Number of files in the unchanged build context, and in the large volume.
const FILES: usize = 10_000;

/// Number of no-op steps, which measure the overhead per step.
const STEPS: usize = 20;

/// A step that writes 500 MB of incompressible data. It uses `dd` because Busybox's `head` copies byte by
/// byte.
const LARGE: &str = "RUN dd if=/dev/urandom of=/large bs=1000000 count=500\n";

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let archive = crate::command::root().join("target/dist/web.tar");
    cluster.run(&["image", "load", "--input", &archive.display().to_string()])?;
    let peer = Peer::find()?;
    let theirs = env::var("SHOAL_BENCH_DOCKER_IMAGE").unwrap_or_else(|_| "busybox".to_owned());
    let pair = Pair {
        cluster: &cluster,
        peer: peer.as_ref(),
        images: ["shoal-example/web:1".to_owned(), theirs],
    };
    pair.runs(report)?;
    pair.removals(report, "`docker volume rm` with one file, relative to Docker", 1)?;
    pair.removals(
        report,
        "`docker volume rm` with 10,000 files, relative to Docker",
        FILES,
    )?;
    let steps = "RUN true\n".repeat(STEPS);
    pair.builds(report, "Build of 20 empty steps, relative to Docker", &steps)?;
    pair.builds(
        report,
        "Build of a step that writes 500 MB, relative to Docker",
        LARGE,
    )?;
    measure_cached_build(&cluster, report)
}

struct Pair<'a> {
    cluster: &'a Cluster,
    peer: Option<&'a Peer>,
    /// The image names on Shoal and on Docker.
    images: [String; 2],
}

impl Pair<'_> {
    fn docker(&self, args: &[&str]) -> Command {
        let mut command = Command::new("docker");
        command
            .args(args)
            .env(
                "DOCKER_HOST",
                format!("unix://{}/docker.sock", self.cluster.path("run")),
            )
            .env("DOCKER_BUILDKIT", "0");
        command
    }

    fn runs(&self, report: &mut Report) -> Result<()> {
        let mut ours = Vec::new();
        let mut ratios = Vec::new();
        for _ in 0..RUNS {
            let time = timed(&mut self.docker(&["run", "--rm", &self.images[0], "true"]))?;
            ours.push(time);
            if let Some(peer) = self.peer {
                ratios.push(time / peer.time(&["run", "--rm", &self.images[1], "true"])?);
            }
        }
        let name = "`docker run --rm IMAGE true`, relative to Docker";
        self.compare(report, name, (ours, ratios))
    }

    fn removals(&self, report: &mut Report, name: &str, files: usize) -> Result<()> {
        let mut ours = Vec::new();
        let mut ratios = Vec::new();
        let script = format!("i=0; while [ $i -lt {files} ]; do echo $i >/data/$i; i=$((i + 1)); done");
        let fill = |image| ["run", "--rm", "-v", "doomed:/data", image, "sh", "-c", &script];
        let remove = ["volume", "rm", "doomed"];
        for _ in 0..REMOVALS {
            timed(&mut self.docker(&fill(&self.images[0])))?;
            let time = timed(&mut self.docker(&remove))?;
            ours.push(time);
            if let Some(peer) = self.peer {
                peer.time(&fill(&self.images[1]))?;
                ratios.push(time / peer.time(&remove)?);
            }
        }
        self.compare(report, name, (ours, ratios))
    }

    fn builds(&self, report: &mut Report, name: &str, steps: &str) -> Result<()> {
        let mut ours = Vec::new();
        let mut ratios = Vec::new();
        let file = self.cluster.dir.join("Dockerfile");
        let args = ["build", "--quiet", "--no-cache", "-"];
        for _ in 0..BUILDS {
            fs::write(&file, format!("FROM {}\n{steps}", self.images[0]))?;
            let time = timed_with(&mut self.docker(&args), &file)?;
            ours.push(time);
            if let Some(peer) = self.peer {
                fs::write(&file, format!("FROM {}\n{steps}", self.images[1]))?;
                ratios.push(time / peer.time_with(&args, &file)?);
            }
        }
        self.compare(report, name, (ours, ratios))
    }

    fn compare(
        &self,
        report: &mut Report,
        name: &str,
        (mut ours, ratios): (Vec<f64>, Vec<f64>),
    ) -> Result<()> {
        ours.sort_by(f64::total_cmp);
        let median = ours.get(ours.len() / 2).copied().unwrap_or_default();
        if ratios.is_empty() {
            eprintln!("xtask: {name}: ours alone took {median:.0} ms");
            return report.add_unmeasured(name);
        }
        report.add(Figure {
            name,
            unit: "×",
            better: Better::Less,
            samples: ratios,
            remark: format!("Shoal: {median:.0} ms; the same `docker` client on both sides"),
        })
    }
}

fn measure_cached_build(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let context = cluster.dir.join("context");
    for dir in 0..FILES / 100 {
        let dir = context.join(dir.to_string());
        fs::create_dir_all(&dir)?;
        for file in 0..100 {
            fs::write(dir.join(file.to_string()), format!("{} {file}", dir.display()))?;
        }
    }
    fs::write(
        context.join("Dockerfile"),
        "FROM shoal-example/web:1\nCOPY . /files\nRUN true\n",
    )?;
    let context = context.display().to_string();
    let build = ["build", "--quiet", &context];
    cluster.run(&build)?;
    let times = (0..RUNS).map(|_| timed(&mut cluster.shoal(&build)).map(|time| time / 1000.0));
    report.add(Figure {
        name: "Cached build of 10,000 files",
        unit: "s",
        better: Better::Less,
        samples: times.collect::<Result<_>>()?,
        remark: "the client reads every file and sends none".to_owned(),
    })
}
