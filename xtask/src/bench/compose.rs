//! Measures the `compose` commands that change a small project whose images are present, beside Docker Compose.

use super::{
    cluster::Cluster,
    docker::{Peer, timed_with},
    report::{Better, Figure, Report},
};
use anyhow::Result;
use std::{env, fs, path::Path};

const ROUNDS: usize = 10;

const STEPS: [(&str, &[&str]); 7] = [
    ("`compose up -d` of three services", &["up", "-d"]),
    ("`compose up -d` without changes", &["up", "-d"]),
    ("`compose run --rm`", &["run", "--rm", "-T", "once"]),
    ("`compose restart`", &["restart"]),
    ("`compose stop`", &["stop"]),
    ("`compose start`", &["start"]),
    ("`compose down`", &["down"]),
];

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let peer = Peer::find()?;
    let image = env::var("SHOAL_BENCH_DOCKER_IMAGE").unwrap_or_else(|_| "busybox".to_owned());
    let ours = cluster.dir.join("ours.yaml");
    let theirs = cluster.dir.join("theirs.yaml");
    fs::write(&ours, project("hello:1", "stamp", "about"))?;
    fs::write(&theirs, project(&image, "sleep, '999'", "'true'"))?;
    let mut times = STEPS.map(|_| Vec::new());
    let mut ratios = STEPS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (index, (_, args)) in STEPS.iter().enumerate() {
            let args = [&["compose", "-p", "shoal-bench", "-f", "-"], *args].concat();
            let time = timed_with(&mut cluster.shoal(&args), &ours)?;
            times[index].push(time);
            if let Some(peer) = &peer {
                ratios[index].push(time / peer.time_with(&args, &theirs)?);
            }
        }
    }
    for (((name, _), times), ratios) in STEPS.into_iter().zip(times).zip(ratios) {
        let figure = |name, unit, samples| Figure {
            name,
            unit,
            better: Better::Less,
            samples,
            remark: String::new(),
        };
        let relative = format!("{name}, relative to Docker Compose");
        report.add(figure(name, "ms", times))?;
        if ratios.is_empty() {
            report.add_unmeasured(&relative)?;
        } else {
            report.add(figure(&relative, "×", ratios))?;
        }
    }
    Ok(())
}

/// Returns a project with a volume, in which two services depend on a third. They run `server`, and `once` runs `job`.
fn project(image: &str, server: &str, job: &str) -> String {
    let program = format!("image: '{image}', command: [{server}]");
    format!(
        "services:
  db: {{{program}, stop_signal: SIGKILL, volumes: ['data:/data']}}
  web: {{{program}, stop_signal: SIGKILL, depends_on: [db]}}
  mail: {{{program}, stop_signal: SIGKILL, depends_on: [db]}}
  once: {{image: '{image}', command: [{job}], depends_on: [db], profiles: [tools]}}
volumes: {{data: {{}}}}
"
    )
}
