//! PostgreSQL under pgbench, as a checker of backups and moves.
//!
//! Each transaction adds one amount to an account, a teller and a branch, and records it in the history. The four
//! sums are therefore equal in every state that the database really had.

use crate::{Host, WAIT_TIMEOUT, dist, until};
use anyhow::{Context, Result, ensure};

/// Transactions per second. The limit leaves CPU time for the system under test.
const RATE: &str = "--rate=200";

const SUMS: &str = "select (select sum(abalance) from pgbench_accounts), \
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches), \
    (select coalesce(sum(delta), 0) from pgbench_history)";

const OTHER_CLIENTS: &str =
    "from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()";

/// A container of [`Postgres::IMAGE`], reached with `shoal exec`.
#[derive(Clone, Copy, Debug)]
pub struct Postgres<'a> {
    host: &'a Host,
    task: &'a str,
}

impl<'a> Postgres<'a> {
    pub const IMAGE: &'static str = "shoal-example/postgres:1";

    /// The data directory, on which to mount a volume.
    pub const DATA: &'static str = "/var/lib/postgresql/data";

    /// Waits until the database in `task`, such as `db.1`, accepts queries. Commands are run on `host`.
    pub fn connect(host: &'a Host, task: &'a str) -> Result<Self> {
        let postgres = Self { host, task };
        until("postgres", WAIT_TIMEOUT * 2, || postgres.query("select 1"))?;
        Ok(postgres)
    }

    /// Creates pgbench's tables, with 100,000 accounts in 15 MB.
    pub fn create_tables(&self) -> Result<()> {
        self.exec(&["pgbench", "--initialize", "--init-steps=dtGp", "--quiet"])
            .map(drop)
    }

    /// Starts pgbench and a checkpoint every second, and waits for the first commits. Both end with the
    /// container, or with `stop_load`.
    pub fn start_load(&self) -> Result<()> {
        let before = self.commits()?;
        for command in [
            &["pgbench", "--no-vacuum", "--client=2", "--time=3600", RATE][..],
            &["sh", "-c", "psql <<'END'\ncheckpoint \\watch 1\nEND"],
        ] {
            self.host.shoal(&[&["exec", "-d", self.task], command].concat())?;
        }
        self.wait_commits(before + 1).map(drop)
    }

    pub fn stop_load(&self) -> Result<()> {
        until("the load to stop", WAIT_TIMEOUT, || {
            let clients = self.query(&format!("select pg_terminate_backend(pid) {OTHER_CLIENTS}"))?;
            ensure!(clients.is_empty(), "clients are still connected");
            Ok(())
        })
    }

    /// Returns the number of committed transactions. A later backup or move must have at least as many.
    pub fn commits(&self) -> Result<u64> {
        Ok(self.query("select count(*) from pgbench_history")?.parse()?)
    }

    /// Waits for at least `count` committed transactions, and returns their number.
    pub fn wait_commits(&self, count: u64) -> Result<u64> {
        until("transactions", WAIT_TIMEOUT, || {
            let commits = self.commits()?;
            ensure!(commits >= count, "expected {count}, found {commits}");
            Ok(commits)
        })
    }

    /// Verifies the sums, tables and indexes, and that at least `commits` transactions are present.
    pub fn check(&self, commits: u64) -> Result<()> {
        let row = self.query(SUMS)?;
        let sums: Vec<_> = row.split('|').collect();
        ensure!(
            sums.len() == 4 && sums.iter().all(|sum| *sum == sums[3]),
            "the sums of accounts, tellers, branches and history differ: {row}"
        );
        let found = self.commits()?;
        ensure!(found >= commits, "expected {commits} transactions, found {found}");
        self.exec(&["pg_amcheck", "--install-missing", "--heapallindexed", "postgres"])
            .map(drop)
    }

    /// Runs one SQL statement and returns its rows, with `|` between the columns.
    pub fn query(&self, sql: &str) -> Result<String> {
        let rows = self.exec(&["psql", "--no-align", "--tuples-only", "--command", sql])?;
        Ok(rows.trim().to_owned())
    }

    fn exec(&self, command: &[&str]) -> Result<String> {
        self.host.shoal(&[&["exec", self.task], command].concat())
    }
}

impl Host {
    /// Loads [`Postgres::IMAGE`].
    pub fn load_postgres(&self) -> Result<()> {
        let path = dist().join("postgres.tar").canonicalize();
        let path = path.context("postgres.tar is missing: run `cargo xtask image`")?;
        self.shoal(&["image", "load", "--input", &path.display().to_string()])
            .map(drop)
    }
}
