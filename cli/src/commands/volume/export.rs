//! `shoal volume export`: writes a volume or data folder as a tar archive.
//!
//! A file gets its name only when it is complete. On a stream, a failed export ends in a way that tar rejects.

use super::{Client, locate::locate};
use crate::{
    commands::image::save::check_output,
    complete::{Names, names},
    output::note_line,
    response::rpc_error,
};
use anyhow::{Context, Result, bail};
use shoal_api::v1::{self, volume_export_response::Response};
use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};
use tonic::Streaming;

const BLOCK_BYTES: usize = 512;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Volume, or path of a data folder
    #[arg(value_name = "VOLUME", add = names(Names::Volumes))]
    name: String,
}

type ExportStream = Streaming<v1::VolumeExportResponse>;

pub(super) async fn run(client: &Client, node: Option<String>, args: ExportArgs) -> Result<()> {
    let output = check_output(args.output.as_deref().filter(|path| *path != Path::new("-")))?;
    let target = locate(client, node, &args.name).await?;
    let request = v1::VolumeExportRequest {
        name: target.name.clone(),
    };
    let stream = target
        .connection
        .local()
        .volume_export(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let result = match output {
        None => receive(stream, io::stdout()).await?,
        Some(path) => write_file(stream, path)
            .await
            .with_context(|| format!("{} was not written", path.display()))?,
    };
    if result.may_be_inconsistent {
        note_line(&format!(
            "Warning: {} was in use or changed during the export, so the archive may be inconsistent. Stop or pause the \
             containers that write to it, and export it again.",
            target.name
        ));
    }
    Ok(())
}

async fn write_file(stream: ExportStream, path: &Path) -> Result<v1::VolumeExportResult> {
    // Renaming would replace a device, a pipe or a symlink.
    if path.metadata().is_ok_and(|existing| !existing.is_file()) {
        return receive(stream, File::options().write(true).open(path)?).await;
    }
    let path = path.canonicalize().or_else(|_new| std::path::absolute(path))?;
    let dir = path.parent().unwrap_or(&path);
    let mut temporary = tempfile::Builder::new()
        .prefix(".shoal-export-")
        .tempfile_in(dir)?;
    let result = tokio::select! {
        result = receive(stream, &mut temporary) => result?,
        Ok(()) = tokio::signal::ctrl_c() => bail!("interrupted"),
    };
    temporary.as_file().sync_all()?;
    temporary.persist(&path)?;
    if cfg!(unix) {
        File::open(dir)?.sync_all()?;
    }
    Ok(result)
}

async fn receive(mut stream: ExportStream, output: impl Write) -> Result<v1::VolumeExportResult> {
    let mut output = TarOutput {
        output,
        data_blocks: 0,
    };
    loop {
        match stream.message().await.map(|message| message?.response) {
            Ok(Some(Response::Data(data))) => output.write(&data).context("cannot write the archive")?,
            Ok(Some(Response::Done(result))) => return Ok(result),
            ended => {
                // The export's own error matters more.
                drop(output.invalidate());
                ended.map_err(rpc_error).context("the export failed")?;
                bail!("the node ended the export early");
            }
        }
    }
}

/// Writes whole tar blocks, and tracks where the entries end.
struct TarOutput<W> {
    output: W,
    /// The number of blocks before the next header.
    data_blocks: u64,
}

impl<W: Write> TarOutput<W> {
    fn write(&mut self, blocks: &[u8]) -> io::Result<()> {
        for block in blocks.chunks_exact(BLOCK_BYTES) {
            self.data_blocks = self.data_blocks.checked_sub(1).unwrap_or_else(|| {
                let size = tar::Header::from_byte_slice(block).entry_size();
                size.unwrap_or(0).div_ceil(BLOCK_BYTES as u64)
            });
        }
        self.output.write_all(blocks)?;
        self.output.flush()
    }

    /// Appends an invalid header if the archive ends between two entries, because tar accepts such an end.
    fn invalidate(&mut self) -> io::Result<()> {
        match self.data_blocks {
            0 => self.write(&[b'!'; BLOCK_BYTES]),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_that_fails_at_any_block_is_invalid() {
        let mut builder = tar::Builder::new(Vec::new());
        for size in [0, 512, 1300] {
            let mut header = tar::Header::new_gnu();
            header.set_size(size as u64);
            builder
                .append_data(&mut header, "file", &vec![0; size][..])
                .unwrap();
        }
        let entries = builder.get_ref();
        let is_valid = |archive: &[u8]| tar::Archive::new(archive).entries().unwrap().all(|it| it.is_ok());
        assert!(is_valid(entries));
        for length in (0..=entries.len()).step_by(BLOCK_BYTES) {
            let mut output = TarOutput {
                output: Vec::new(),
                data_blocks: 0,
            };
            output.write(&entries[..length]).unwrap();
            output.invalidate().unwrap();
            assert!(!is_valid(&output.output), "{length}");
        }
    }
}
