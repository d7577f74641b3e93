//! The stock `docker` client against this node's socket, beside the same client against Docker; and a build that finds all of
//! its steps again.
//!
//! Builds are the classic builder's on both sides, from a Dockerfile alone, so that each side reads the same.

use super::{
    cluster::Cluster,
    docker::{Peer, timed, timed_with},
    report::{Better, Figure, Report},
};
use anyhow::Result;
use std::{env, fs, path::Path, process::Command};

const RUNS: usize = 20;
const BUILDS: usize = 5;

/// Files of a context of which nothing changes.
const FILES: usize = 10_000;

/// Steps that do nothing: what is left is what a step costs.
const STEPS: usize = 20;

/// A step that writes 500 MB of which nothing can be left out. Busybox's `head` would copy them byte by byte.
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
    let steps = "RUN true\n".repeat(STEPS);
    pair.builds(
        report,
        "twenty steps that do nothing built, as a part of Docker's time",
        0.25,
        &steps,
    )?;
    pair.builds(
        report,
        "a step that writes 500 MB built, as a part of Docker's time",
        0.5,
        LARGE,
    )?;
    unchanged(&cluster, report)
}

struct Pair<'a> {
    cluster: &'a Cluster,
    peer: Option<&'a Peer>,
    /// Ours and Docker's.
    images: [String; 2],
}

impl Pair<'_> {
    fn docker(&self, words: &[&str]) -> Command {
        let mut command = Command::new("docker");
        command
            .args(words)
            .env(
                "DOCKER_HOST",
                format!("unix://{}/docker.sock", self.cluster.path("run")),
            )
            .env("DOCKER_BUILDKIT", "0");
        command
    }

    fn runs(&self, report: &mut Report) -> Result<()> {
        let (mut ours, mut ratios) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            let time = timed(&mut self.docker(&["run", "--rm", &self.images[0], "true"]))?;
            ours.push(time);
            if let Some(peer) = self.peer {
                ratios.push(time / peer.time(&["run", "--rm", &self.images[1], "true"])?);
            }
        }
        let name = "`docker run --rm IMAGE true`, as a part of Docker's time";
        self.compare(report, (name, 0.34), (ours, ratios))
    }

    fn builds(&self, report: &mut Report, name: &str, goal: f64, steps: &str) -> Result<()> {
        let (mut ours, mut ratios) = (Vec::new(), Vec::new());
        let file = self.cluster.folder.join("Dockerfile");
        let words = ["build", "--quiet", "--no-cache", "-"];
        for _ in 0..BUILDS {
            fs::write(&file, format!("FROM {}\n{steps}", self.images[0]))?;
            let time = timed_with(&mut self.docker(&words), &file)?;
            ours.push(time);
            if let Some(peer) = self.peer {
                fs::write(&file, format!("FROM {}\n{steps}", self.images[1]))?;
                ratios.push(time / peer.time_with(&words, &file)?);
            }
        }
        self.compare(report, (name, goal), (ours, ratios))
    }

    fn compare(
        &self,
        report: &mut Report,
        (name, goal): (&str, f64),
        (mut ours, ratios): (Vec<f64>, Vec<f64>),
    ) -> Result<()> {
        ours.sort_by(f64::total_cmp);
        let median = ours.get(ours.len() / 2).copied().unwrap_or_default();
        if ratios.is_empty() {
            eprintln!("xtask: {name}: ours alone took {median:.0} ms");
            return report.absent(name);
        }
        report.add(Figure {
            name,
            unit: "",
            goal,
            better: Better::Less,
            samples: ratios,
            remark: format!(
                "the same client on both sides, each against Docker's after it; ours took {median:.0} ms"
            ),
        })
    }
}

fn unchanged(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let context = cluster.folder.join("context");
    for folder in 0..FILES / 100 {
        let folder = context.join(folder.to_string());
        fs::create_dir_all(&folder)?;
        for file in 0..100 {
            fs::write(
                folder.join(file.to_string()),
                format!("{} {file}", folder.display()),
            )?;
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
        name: "a build of 10,000 files of which nothing changed",
        unit: "s",
        goal: 0.3,
        better: Better::Less,
        samples: times.collect::<Result<_>>()?,
        remark: "the client's own start included, and that it reads all files; none is sent".to_owned(),
    })
}
