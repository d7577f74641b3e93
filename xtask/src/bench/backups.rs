//! Benchmarks `shoal-data` on a pgbench database: backups and restores against restic, and the final pass of a
//! move against rsync.

mod database;

use super::{
    docker::timed,
    report::{Better, Figure, Report},
};
use crate::{clients, command::root};
use anyhow::{Context, Result, ensure};
use database::Database;
use serde_json::{Value, json};
use shoal_tests::DataJob;
use std::{
    env, fs,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

const SIZE_VARIABLE: &str = "SHOAL_BENCH_DATABASE_MB";
const DEFAULT_MEGABYTES: u64 = 10_000;

const ROUNDS_VARIABLE: &str = "SHOAL_BENCH_BACKUP_ROUNDS";
const DEFAULT_ROUNDS: u64 = 3;

const PASSWORD: &str = "benchmark";

/// The name, unit and peer of each figure, in the order of [`Round::run`].
const FIGURES: [(&str, &str, &str); 6] = [
    ("First backup", "s", "restic"),
    ("Peak memory of the first backup", "MB", "restic"),
    ("Restore", "s", "restic"),
    ("Peak memory of the restore", "MB", "restic"),
    ("Upload after the change", "MB", "restic"),
    ("Final pass of a move after the change", "s", "rsync"),
];

pub(super) fn require_tools() -> Result<()> {
    for name in ["rsync", "time"] {
        let found = Command::new(name).arg("--version").output();
        found.with_context(|| format!("{name} was not found: `apt-get install {name}`"))?;
    }
    Ok(())
}

pub(super) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    clients::storage_tools()?;
    let number = |name, default| env::var(name).map_or(Ok(default), |text| text.parse().context(name));
    let megabytes = number(SIZE_VARIABLE, DEFAULT_MEGABYTES)?;
    let dir = tempfile::Builder::new()
        .prefix("shoal-bench-")
        .tempdir_in("/var/tmp")?;
    let database = Database::create(&dir.path().join("postgres"), megabytes)?;
    let size = megabytes_in(&database.dir())? / 1000.0;
    let mut rounds = Vec::new();
    for _ in 0..number(ROUNDS_VARIABLE, DEFAULT_ROUNDS)? {
        let dir = tempfile::tempdir_in(dir.path())?;
        let round = Round {
            program: dist.join("shoal-data"),
            database: &database,
            dir: dir.path(),
        };
        rounds.push(round.run(megabytes)?);
    }
    for (index, (name, unit, peer)) in FIGURES.into_iter().enumerate() {
        let pairs = || rounds.iter().map(|round| round[index]);
        let [ours, theirs] = [0, 1].map(|side| median(pairs().map(|pair| pair[side]).collect()));
        let remark = match index {
            0 => format!("; a database of {size:.1} GB"),
            4 => format!("; {megabytes} changed pages"),
            _ => String::new(),
        };
        report.add(Figure {
            name: &format!("{name}, relative to {peer}"),
            unit: "×",
            better: Better::Less,
            samples: pairs().map(|[ours, theirs]| ours / theirs).collect(),
            remark: format!("Shoal: {ours:.1} {unit}; {peer}: {theirs:.1} {unit}{remark}"),
        })?;
    }
    Ok(())
}

/// One measurement of every figure, with new repositories.
struct Round<'a> {
    program: PathBuf,
    database: &'a Database,
    dir: &'a Path,
}

struct Cost {
    seconds: f64,
    megabytes: f64,
}

impl Round<'_> {
    /// Returns Shoal's and the peer's value of each figure.
    fn run(&self, pages: u64) -> Result<[[f64; 2]; 6]> {
        let data = self.database.dir().display().to_string();
        self.shoal(&json!({"Init": {"repository": self.repository("cluster")}}))?;
        self.restic(&["init"])?;
        let (id, backup) = self.backup()?;
        let peer_backup = self.restic(&["backup", &data])?;

        let target = self.dir.join("restored");
        let job = json!({"Restore": {"repository": self.repository("db"), "backup": id, "target": target}});
        let (_, restore) = self.shoal(&job)?;
        self.verify_and_remove(&target)?;
        let peer_restore = self.restic(&["restore", "latest", "--target", &target.display().to_string()])?;
        fs::remove_dir_all(&target)?;

        let final_passes = self.change_during_move(pages)?;
        let sizes = || ["store", "restic"].map(|name| megabytes_in(&self.dir.join(name)));
        let [ours_before, theirs_before] = sizes();
        self.backup()?;
        self.restic(&["backup", &data])?;
        let [ours, theirs] = sizes();
        Ok([
            [backup.seconds, peer_backup.seconds],
            [backup.megabytes, peer_backup.megabytes],
            [restore.seconds, peer_restore.seconds],
            [restore.megabytes, peer_restore.megabytes],
            [ours? - ours_before?, theirs? - theirs_before?],
            final_passes,
        ])
    }

    /// Copies the database with both tools, changes it, and returns the times of their final passes.
    fn change_during_move(&self, pages: u64) -> Result<[f64; 2]> {
        let data = self.database.dir();
        let moved = self.dir.join("moved");
        let synced = self.dir.join("synced");
        let rsync = || {
            let mut command = Command::new("rsync");
            // Between two machines, rsync would send differences by default.
            command.args(["--archive", "--delete", "--inplace", "--no-whole-file"]);
            timed(command.arg(data.join("")).arg(&synced)).and_then(|_| self.sync())
        };
        let (up, down) = UnixStream::pair()?;
        let start = |job, socket| DataJob::start_transfer(Command::new(&self.program), &job, socket);
        let mut sender = start(json!({"Send": {"dirs": [data]}}), up)?;
        let mut receiver = start(json!({"Receive": {"dirs": [moved]}}), down)?;
        sender.expect("Ready")?;
        rsync()?;
        self.database.change_pages(pages)?;
        let ours = self.time(&[], || {
            sender.quiesce().and_then(|()| sender.expect("Done")).map(drop)
        })?;
        receiver.expect("Done")?;
        self.verify_and_remove(&moved)?;
        let theirs = self.time(&[&synced], rsync)?;
        fs::remove_dir_all(&synced)?;
        Ok([ours, theirs])
    }

    /// Makes a consistent backup, and returns its id.
    fn backup(&self) -> Result<(Value, Cost)> {
        let scratch = tempfile::tempdir_in(self.dir)?;
        let source = json!({
            "dir": self.database.dir(), "repository": self.repository("db"),
            "chunking": "Fixed", "generation": 1, "description": "",
        });
        let job =
            json!({"sources": [source], "scratch": scratch.path(), "consistent": true, "host": "bench"});
        let (outcome, cost) = self.shoal(&json!({ "Backup": job }))?;
        Ok((outcome["Backups"][0]["id"].clone(), cost))
    }

    fn shoal(&self, job: &Value) -> Result<(Value, Cost)> {
        let mut outcome = Value::Null;
        let cost = self.cost(&self.program, |command| {
            let mut running = DataJob::start(command, job)?;
            if job.get("Backup").is_some() {
                running.expect("Ready")?;
                running.quiesce()?;
                running.expect("Captured")?;
            }
            outcome = running.expect("Done")?;
            ensure!(running.process.wait()?.success(), "shoal-data failed");
            Ok(())
        })?;
        Ok((outcome, cost))
    }

    fn restic(&self, args: &[&str]) -> Result<Cost> {
        self.cost(&root().join("target/clients/restic/bin/restic"), |mut command| {
            command
                .args(args)
                .env("RESTIC_REPOSITORY", self.dir.join("restic"))
                .env("RESTIC_CACHE_DIR", self.dir.join("cache"))
                .env("RESTIC_PASSWORD", PASSWORD);
            timed(&mut command).map(drop)
        })
    }

    /// Measures `run`, which runs the given command for `program`, until its results are on disk.
    fn cost(&self, program: &Path, run: impl FnOnce(Command) -> Result<()>) -> Result<Cost> {
        let output = self.dir.join("memory");
        let mut command = Command::new("time");
        command.args(["-f", "%M", "-o"]).arg(&output).arg(program);
        let seconds = self.time(&[], || run(command).and_then(|()| self.sync()))?;
        let kibibytes: f64 = fs::read_to_string(output)?.trim().parse()?;
        let megabytes = kibibytes * 1024.0 / 1e6;
        Ok(Cost { seconds, megabytes })
    }

    /// Returns the seconds that `work` takes, with a synced disk and with the database and `others` in the page cache.
    fn time(&self, others: &[&Path], work: impl FnOnce() -> Result<()>) -> Result<f64> {
        self.sync()?;
        let mut read = Command::new("sh");
        read.args(["-c", r#"find "$@" -type f -exec cat {} + >/dev/null"#, "sh"]);
        timed(read.args(others).arg(self.database.dir()))?;
        let start = Instant::now();
        work()?;
        Ok(start.elapsed().as_secs_f64())
    }

    fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(fs::File::open(self.dir)?)?)
    }

    fn verify_and_remove(&self, copy: &Path) -> Result<()> {
        let mut diff = Command::new("diff");
        timed(
            diff.args(["--recursive", "--brief"])
                .arg(self.database.dir())
                .arg(copy),
        )?;
        Ok(fs::remove_dir_all(copy)?)
    }

    fn repository(&self, path: &str) -> Value {
        json!({"location": {"Folder": self.dir.join("store")}, "path": path, "password": PASSWORD})
    }
}

/// Returns the total size of the files below `dir`.
fn megabytes_in(dir: &Path) -> Result<f64> {
    let mut total = 0.0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        total += match entry.metadata()? {
            metadata if metadata.is_dir() => megabytes_in(&entry.path())?,
            metadata => metadata.len() as f64 / 1e6,
        };
    }
    Ok(total)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
