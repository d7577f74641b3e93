//! A pgbench database for the benchmarks of backups and moves.
//!
//! PostgreSQL runs from the tests' image, in a chroot with a network namespace of its own, and only for one script
//! at a time. The database is therefore shut down while it is measured.

use crate::{bench::docker::timed, command::root};
use anyhow::Result;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const ACCOUNTS_PER_SCALE: u64 = 100_000;

/// The size of these accounts and their index.
const KB_PER_SCALE: u64 = 17_200;

/// Unpacks the image `$0` into the current directory.
const UNPACK: &str = "tar -xOf \"$0\" --wildcards '*/layer.tar' | tar -xp
    mkdir -p dev/shm && chmod 1777 dev/shm && mknod -m 666 dev/null c 1 3";

/// Runs the script `$0` while the server is up.
const SESSION: &str = r#"
    export PATH="$(echo /usr/lib/postgresql/*/bin):/bin" PGDATA=/var/lib/postgresql/data
    [ -e $PGDATA/PG_VERSION ] || initdb --auth=trust --no-locale --no-sync
    postgres -c listen_addresses= -c fsync=off -c autovacuum=off -c jit=off -c max_wal_size=256MB &
    until pg_isready --quiet; do kill -0 $!; sleep 0.1; done
    eval "$0"
    kill -INT $!
    wait $!"#;

pub(super) struct Database {
    root: PathBuf,
    scale: u64,
}

impl Database {
    pub(super) fn create(dir: &Path, megabytes: u64) -> Result<Self> {
        fs::create_dir(dir)?;
        let mut unpack = Command::new("sh");
        unpack
            .args(["-ec", UNPACK])
            .arg(root().join("target/dist/postgres.tar"));
        timed(unpack.current_dir(dir))?;
        let database = Self {
            root: dir.to_owned(),
            scale: (megabytes * 1000).div_ceil(KB_PER_SCALE),
        };
        // With free space in each page, an update changes one page of the table and none of the index.
        let scale = database.scale;
        database.run(&format!(
            "pgbench --initialize --quiet --fillfactor=90 --scale={scale}"
        ))?;
        Ok(database)
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.root.join("var/lib/postgresql/data")
    }

    /// Updates this many random accounts, which are nearly all in different pages.
    pub(super) fn change_pages(&self, count: u64) -> Result<()> {
        let accounts = self.scale * ACCOUNTS_PER_SCALE;
        self.run(&format!(
            "psql --command 'update pgbench_accounts set abalance = abalance + 1 where aid = any (array( \
             select 1 + floor(random() * {accounts})::int from generate_series(1, {count})))'"
        ))
    }

    fn run(&self, script: &str) -> Result<()> {
        let mut command = Command::new("unshare");
        command
            .args([
                "--net",
                "--ipc",
                "--pid",
                "--kill-child",
                "chroot",
                "--userspec=postgres:postgres",
            ])
            .arg(&self.root)
            .args(["/bin/sh", "-ec", SESSION, script]);
        timed(&mut command).map(drop)
    }
}
