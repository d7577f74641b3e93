//! `shoal image save`: writes images as an archive to a file or standard output.
//!
//! The file appears under its final name only when it is complete. Writing to a terminal is an error.

use super::Client;
use crate::{
    complete::{Names, names},
    failure::usage,
    output::print_bytes,
    response::rpc_error,
    terminal::stdout_is_terminal,
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, ImageBytes};
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};
use tokio_stream::StreamExt;
use tonic::Streaming;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Image references, repositories (all tags) or IDs
    #[arg(required = true, value_name = "IMAGE", add = names(Names::Images))]
    images: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: SaveArgs) -> Result<()> {
    let output = check_output(args.output.as_deref())?;
    let connection = client.connect().await?;
    let request = v1::ImageSaveRequest {
        references: args.images,
    };
    let response = connection.local().image_save(request).await;
    receive(response.map_err(rpc_error)?.into_inner(), output).await
}

/// Returns `file`, or an error if the output would go to a terminal.
pub(in crate::commands) fn check_output(file: Option<&Path>) -> Result<Option<&Path>> {
    if file.is_none() && stdout_is_terminal() {
        return Err(usage(
            "an archive is not written to a terminal: name a file with --output, or redirect to one",
        ));
    }
    Ok(file)
}

pub(in crate::commands) async fn receive(stream: Streaming<ImageBytes>, output: Option<&Path>) -> Result<()> {
    match output {
        None => write(stream, print_bytes).await,
        Some(path) => write_file(stream, path).await,
    }
}

async fn write(mut stream: Streaming<ImageBytes>, mut sink: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    while let Some(chunk) = stream.next().await {
        sink(&chunk.map_err(rpc_error)?.data)?;
    }
    Ok(())
}

async fn write_file(stream: Streaming<ImageBytes>, path: &Path) -> Result<()> {
    // Write directly to special files such as `/dev/stdout`.
    let is_special = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    let staged = if is_special {
        path.to_owned()
    } else {
        temp_path(path)?
    };
    let opened = if is_special {
        File::options().write(true).open(&staged)
    } else {
        File::create_new(&staged)
    };
    let display = path.display();
    let mut file = opened.with_context(|| format!("cannot write {display}"))?;
    let written = write(stream, |bytes| {
        file.write_all(bytes)
            .with_context(|| format!("cannot write {display}"))
    });
    let written = written.await;
    if is_special {
        return written;
    }
    let result =
        written.and_then(|()| fs::rename(&staged, path).with_context(|| format!("cannot write {display}")));
    if result.is_err() {
        // Ignore a cleanup failure in favor of the original error.
        drop(fs::remove_file(&staged));
    }
    result
}

/// Returns a unique temporary path in the same directory.
fn temp_path(path: &Path) -> Result<PathBuf> {
    let name = path.file_name().context("--output names no file")?;
    let name = format!(".{}.{}.part", name.to_string_lossy(), std::process::id());
    Ok(path.with_file_name(name))
}
