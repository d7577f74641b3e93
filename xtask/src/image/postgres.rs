//! The PostgreSQL image, with which the host tests check backups and moves. `compose-examples/alembic` uses it too.
//!
//! It has the server, pgbench and pg_amcheck from Debian's packages, but no JIT compiler, locales or time zones.

use super::{BUSYBOX, archive::Layer, debian, read};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::{fs, path::Path};

const DATA: &str = "var/lib/postgresql/data";

/// The user and group id of `postgres`.
const OWNER: u64 = 999;

const SERVER_FILES: [&str; 6] = [
    "bin/postgres",
    "bin/initdb",
    "lib/amcheck.so",
    "lib/dict_snowball.so",
    "lib/libpqwalreceiver.so",
    "lib/plpgsql.so",
];
const CLIENT_FILES: [&str; 5] = [
    "bin/psql",
    "bin/pg_basebackup",
    "bin/pg_isready",
    "bin/pg_amcheck",
    "bin/pg_dumpall",
];
const APPLETS: [&str; 14] = [
    "sh", "cat", "cp", "echo", "env", "false", "id", "ls", "mkdir", "rm", "sleep", "stat", "touch", "true",
];

/// Remote clients need a password only if `POSTGRES_PASSWORD_FILE` is set. Small WAL segments keep a new database small.
const ENTRYPOINT: &str = r#"#!/bin/sh
set -e
if [ -z "$(ls -A "$PGDATA")" ]; then
    initdb --auth=trust --no-locale --encoding=UTF8 --wal-segsize=1 --no-sync \
        ${POSTGRES_PASSWORD_FILE:+"--pwfile=$POSTGRES_PASSWORD_FILE"}
    method=${POSTGRES_PASSWORD_FILE:+scram-sha-256}
    echo "host all all all ${method:-trust}" >>"$PGDATA/pg_hba.conf"
    printf '%s\n' "listen_addresses = '*'" "jit = off" >>"$PGDATA/postgresql.conf"
fi
exec "$@"
"#;

pub(super) fn build() -> Result<(Value, Layer)> {
    let version = version()?;
    let server = debian::unpacked(&format!("postgresql-{version}"))?;
    let client = debian::unpacked(&format!("postgresql-client-{version}"))?;
    let home = format!("usr/lib/postgresql/{version}");
    let mut layer = Layer::default();
    // pgbench has moved between the two packages.
    for file in SERVER_FILES.iter().chain(&CLIENT_FILES).chain(&["bin/pgbench"]) {
        let path = format!("{home}/{file}");
        let package = if server.join(&path).exists() {
            &server
        } else {
            &client
        };
        debian::add_program(&mut layer, package, &path)?;
    }
    add_shared_files(&mut layer, &server, &format!("usr/share/postgresql/{version}"))?;
    let busybox = debian::unpacked("busybox-static")?;
    layer.file(BUSYBOX, 0o755, read(&busybox.join(BUSYBOX))?);
    for applet in APPLETS {
        layer.symlink(&format!("bin/{applet}"), "busybox");
    }
    layer.file("bin/entrypoint", 0o755, ENTRYPOINT.into());
    let users =
        format!("root:x:0:0:root:/:/bin/sh\npostgres:x:{OWNER}:{OWNER}::/var/lib/postgresql:/bin/sh\n");
    layer.file("etc/passwd", 0o644, users.into());
    layer.file(
        "etc/group",
        0o644,
        format!("root:x:0:\npostgres:x:{OWNER}:\n").into(),
    );
    layer.owned_dir(DATA, OWNER, 0o700);
    layer.owned_dir("var/run/postgresql", OWNER, 0o755);
    layer.owned_dir("tmp", 0, 0o1777);
    let config = json!({
        "Entrypoint": ["entrypoint"],
        "Cmd": ["postgres"],
        "Env": [format!("PATH=/{home}/bin:/bin"), format!("PGDATA=/{DATA}")],
        "User": "postgres",
        "ExposedPorts": { "5432/tcp": {} },
        // The fast shutdown, which does not wait for clients.
        "StopSignal": "SIGINT",
    });
    Ok((config, layer))
}

/// Returns the major version of PostgreSQL in this release of Debian.
fn version() -> Result<String> {
    let packages = debian::dependencies("postgresql")?;
    let version = packages.iter().find_map(|name| name.strip_prefix("postgresql-"));
    let version = version.context("Debian's package postgresql was not found: try `apt-get update`")?;
    Ok(version.to_owned())
}

/// Adds the files that initdb and the two extensions read.
fn add_shared_files(layer: &mut Layer, package: &Path, share: &str) -> Result<()> {
    for subdir in ["", "/timezonesets", "/tsearch_data", "/extension"] {
        for entry in fs::read_dir(package.join(format!("{share}{subdir}")))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_used =
                subdir != "/extension" || name.starts_with("amcheck") || name.starts_with("plpgsql");
            if is_used && entry.file_type()?.is_file() {
                layer.file(&format!("{share}{subdir}/{name}"), 0o644, read(&entry.path())?);
            }
        }
    }
    Ok(())
}
