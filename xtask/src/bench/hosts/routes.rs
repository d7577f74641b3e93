//! Measures the time until a new route answers on all three hosts.

use super::Cluster;
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{Netns, WAIT_TIMEOUT, until_precise};
use std::{
    io::{Write as _, read_to_string},
    path::Path,
    time::Instant,
};

const ROUNDS: usize = 20;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    let manager = &cluster.hosts[0];
    manager.shoal(&["network", "create", "--driver", "overlay", "front"])?;
    manager.create_web("web", &["--network", "front"])?;
    let mut samples = Vec::new();
    for round in 0..=ROUNDS {
        let host = format!("site{round}.localhost");
        let start = Instant::now();
        manager.shoal(&[
            "service",
            "update",
            "--detach",
            "--route-add",
            &format!("{host}:80"),
            "web",
        ])?;
        for number in 11..=13 {
            until_precise("the route", WAIT_TIMEOUT, || {
                request(&cluster.lan.net, number, &host)
            })?;
        }
        samples.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    let remark = format!(
        "from the start of the command; the first route, which starts the proxies, took {:.0} ms",
        samples.remove(0)
    );
    report.add(Figure {
        name: "A new route answers on all hosts",
        unit: "ms",
        better: Better::Less,
        samples,
        remark,
    })?;
    cluster.finish()
}

pub(super) fn request(net: &Netns, number: u8, host: &str) -> Result<()> {
    let mut stream = net.connect(&format!("198.51.100.{number}:80"))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let response = read_to_string(stream)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(())
}
