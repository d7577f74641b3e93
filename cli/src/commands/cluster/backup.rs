//! `shoal cluster backup`: backs up the cluster's state to a store, or to a file on this machine.
//!
//! The manager encrypts the file. It is written under a temporary name, and renamed once it is complete.

use super::Client;
use crate::{
    commands::backup::location::read_password_file,
    connect::Connection,
    output::{note_line, print},
    response::rpc_error,
    units::human_size,
};
use anyhow::{Context, Result, bail};
use shoal_api::v1::{self, export_cluster_response::Part};
use std::{
    io::Write,
    path::{Path, PathBuf},
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// Backup store to write to (default: the one set with `cluster update --backup-to`)
    #[arg(long, value_name = "STORE", conflicts_with = "output")]
    to: Option<String>,
    /// Write one encrypted file on this machine instead
    #[arg(short, long, value_name = "FILE", requires = "password_file")]
    output: Option<PathBuf>,
    /// File with the password that encrypts the output
    #[arg(long, value_name = "FILE", requires = "output")]
    password_file: Option<PathBuf>,
}

pub(crate) async fn run(client: &Client, args: BackupArgs) -> Result<()> {
    if let Some((output, password_file)) = args.output.zip(args.password_file) {
        let request = v1::ExportClusterRequest {
            password: Some(read_password_file(&password_file)?.into()),
        };
        let connection = client.connect().await?;
        // Returning drops the temporary file, which the default action of Ctrl-C would leave behind.
        return tokio::select! {
            result = write_file(&connection, request, &output) => result,
            Ok(()) = tokio::signal::ctrl_c() => bail!("interrupted; {} was not written", output.display()),
        };
    }
    to_store(client, args.to.unwrap_or_default()).await
}

/// Backs up the cluster to a store, or to that of its policy if the name is empty.
pub(super) async fn to_store(client: &Client, store: String) -> Result<()> {
    let request = v1::BackUpClusterRequest { store };
    let response = client.connect().await?.cluster_backups().back_up(request).await;
    let response = response.map_err(rpc_error)?.into_inner();
    let backup = response.backup.unwrap_or_default();
    print(&format!(
        "Backup {:.8} of the cluster is in store {}: {}, {}.\n",
        backup.id,
        response.store,
        human_size(backup.size),
        report(&response.summary.unwrap_or_default())
    ))
}

/// Prints the summary's warnings, and returns a description of its images.
pub(super) fn report(summary: &v1::ClusterBackupSummary) -> String {
    for warning in &summary.warnings {
        note_line(&format!("WARNING: {warning}"));
    }
    match summary.images {
        1 => "with 1 image".to_owned(),
        count => format!("with {count} images"),
    }
}

async fn write_file(connection: &Connection, request: v1::ExportClusterRequest, path: &Path) -> Result<()> {
    let cannot_write = || format!("cannot write {}", path.display());
    // Renaming would replace a device such as /dev/null.
    if path.metadata().is_ok_and(|existing| !existing.is_file()) {
        bail!("--output: expected a regular file, found {}", path.display());
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let mut temporary = tempfile::Builder::new();
    let temporary = temporary.prefix(".shoal-backup-").tempfile_in(dir);
    let mut temporary = temporary.with_context(cannot_write)?;
    let response = connection.cluster_backups().export(request).await;
    let mut parts = response.map_err(rpc_error)?.into_inner();
    let mut size = 0;
    let summary = loop {
        match parts.message().await.map_err(rpc_error)?.and_then(|it| it.part) {
            Some(Part::Data(data)) => {
                temporary.write_all(&data).with_context(cannot_write)?;
                size += data.len() as u64;
            }
            Some(Part::Summary(summary)) => break summary,
            None => bail!(
                "the manager ended the backup early; {} was not written",
                path.display()
            ),
        }
    };
    temporary.as_file().sync_all().with_context(cannot_write)?;
    temporary.persist(path).with_context(cannot_write)?;
    if cfg!(unix) {
        let synced = std::fs::File::open(dir).and_then(|dir| dir.sync_all());
        synced.with_context(cannot_write)?;
    }
    let size = human_size(size);
    let images = report(&summary);
    print(&format!(
        "The cluster's backup is in {}: {size}, {images}.\n",
        path.display()
    ))
}
