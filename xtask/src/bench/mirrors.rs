//! Benchmarks a mirror on emulated machines: pgbench against PostgreSQL's own synchronous standby, and the time to fail over.

use super::report::{Better, Figure, Report};
use anyhow::{Context, Result};
use shoal_tests::{Lan, Machine, install_cluster, mirror_roles, start_servers, until};
use std::{
    path::Path,
    time::{Duration, Instant},
};

const ROUNDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(300);

const MIRRORED: &str = "
services:
  db: {image: 'shoal-example/postgres:1', volumes: ['data:/var/lib/postgresql/data']}
volumes:
  data: {x-shoal: {mirror: 200M}}
";

const REPLICATED: &str = r#"
services:
  db:
    image: shoal-example/postgres:1
    command: [sh, -c, 'echo host replication all all trust >>$$PGDATA/pg_hba.conf; exec postgres -c synchronous_standby_names=walreceiver']
    volumes: [data:/var/lib/postgresql/data]
    deploy: {placement: {constraints: ["node.hostname==$PRIMARY"]}}
  standby:
    image: shoal-example/postgres:1
    entrypoint: [sh, -c, 'until pg_basebackup -h db -c fast -R -D $$PGDATA; do sleep 5; done; exec postgres']
    volumes: [copy:/var/lib/postgresql/data]
    deploy: {placement: {constraints: ["node.hostname==$STANDBY"]}}
volumes: {data: {}, copy: {}}
"#;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let lan = Lan::new()?;
    let mut machines = start_servers(&lan)?;
    install_cluster(&machines, dist)?;
    machines[0].run(&format!("shoal stack deploy -c - mirrored <<'END'{MIRRORED}END"))?;
    compare_rates(&machines, report)?;
    machines[0]
        .run("shoal stack rm --detach=false replicated; shoal cluster update --dispatcher-heartbeat 1s")?;
    // The image's `initdb` does not sync its files.
    machines.iter().try_for_each(|it| it.run("sync").map(drop))?;
    report.add(Figure {
        name: "Power cut of the primary until its task starts on the standby",
        unit: "s",
        better: Better::Less,
        samples: (0..ROUNDS)
            .map(|_| fail_over(&mut machines))
            .collect::<Result<_>>()?,
        remark: String::new(),
    })
}

fn compare_rates(machines: &[Machine; 3], report: &mut Report) -> Result<()> {
    let [primary, standby] = mirror_roles(machines)?.map(|it| &machines[it]);
    primary.run(&format!(
        "PRIMARY={} STANDBY={} shoal stack deploy -c - replicated <<'END'{REPLICATED}END",
        primary.name, standby.name
    ))?;
    let pgbench = |stack: &str, flags: &str| primary.run(&format!("shoal exec {stack}_db.1 pgbench {flags}"));
    for stack in ["mirrored", "replicated"] {
        until("pgbench's tables", TIMEOUT, || {
            pgbench(stack, "--initialize --quiet")
        })?;
    }
    let rate = |stack: &str| -> Result<f64> {
        let output = pgbench(stack, "--client=4 --time=12 --no-vacuum")?;
        let number = output.split_once("tps = ").and_then(|it| it.1.split(' ').next());
        Ok(number.context("pgbench has printed no rate")?.parse()?)
    };
    let rates = (0..ROUNDS)
        .map(|_| Ok((rate("mirrored")?, rate("replicated")?)))
        .collect::<Result<Vec<_>>>()?;
    report.add(Figure {
        name: "pgbench, relative to PostgreSQL's synchronous standby",
        unit: "×",
        better: Better::More,
        samples: rates.iter().map(|(own, peer)| own / peer).collect(),
        remark: format!(
            "up to {:.0} transactions a second",
            rates.iter().map(|it| it.0).fold(0.0, f64::max)
        ),
    })
}

fn fail_over(machines: &mut [Machine; 3]) -> Result<f64> {
    let [primary, standby] = mirror_roles(machines)?;
    machines[standby].run("! pgrep -x postgres")?;
    let start = Instant::now();
    machines[primary].power_off()?;
    // Polling with the shell's own commands costs the emulated machine least.
    machines[standby].run(
        r#"while ((SECONDS < 300)); do
            for file in /proc/[0-9][0-9][0-9]*/comm; do read name <$file && [ "$name" = postgres ] && exit; done; sleep 0.4
        done; false"#,
    )?;
    let seconds = start.elapsed().as_secs_f64();
    machines[primary].power_on()?;
    Ok(seconds)
}
