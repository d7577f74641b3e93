//! Executes `ADD <url>`: downloads the files to a temporary directory and copies them from there.
//!
//! Without `--checksum`, files are downloaded in every build, because only their content shows whether they
//! have changed.

use crate::{copy::CopyOperation, selection::escape_pattern, stage::StageBuilder, tree};
use shoal_dockerfile::{Copy, CopyOptions, Source};
use shoal_images::building::WorkDirectory;
use shoal_images::error_chain;

/// The downloaded files of a step. Removed on drop.
#[derive(Debug)]
pub(crate) struct Downloads {
    directory: WorkDirectory,
    /// Paths relative to `directory`, in the order of the URLs.
    names: Vec<String>,
    /// The concatenated content digests.
    pub(crate) digests: String,
}

impl StageBuilder<'_> {
    /// Downloads the step's URLs. Returns `None` if it has none.
    pub(crate) async fn fetch(&self, step: &Copy) -> Result<Option<Downloads>, String> {
        if step.urls.is_empty() {
            return Ok(None);
        }
        let images = self.builder.runtime.images();
        let directory = images.work_directory().map_err(|error| error_chain(&error))?;
        let mut names = Vec::new();
        let mut digests = String::new();
        for (number, url) in step.urls.iter().enumerate() {
            self.builder.send_status(format!("fetching {url}")).await;
            // Use one directory per URL, since two files may have the same name.
            let download_dir = directory.path().join(number.to_string());
            std::fs::create_dir(&download_dir).map_err(|error| format!("cannot store {url}: {error}"))?;
            let file = images.download(url, &download_dir).await;
            let file = file.map_err(|error| error_chain(&error))?;
            let found = file.digest.to_string();
            if let Some(expected) = step.checksum.as_ref().filter(|expected| **expected != found) {
                return Err(format!("{url} has the checksum {found}, expected {expected}"));
            }
            names.push(format!("{number}/{}", file.name));
            digests.push_str(&found);
        }
        Ok(Some(Downloads {
            directory,
            names,
            digests,
        }))
    }
}

impl Downloads {
    /// Copies the files to the step's target. Blocks.
    pub(crate) fn copy(&self, operation: &CopyOperation<'_>) -> Result<(), String> {
        let source = tree::open_root(self.directory.path())?;
        let step = Copy {
            // As in Docker, a downloaded archive is unpacked only with `--unpack=true`.
            add: operation.step.options.unpack == Some(true),
            from: Source::Context,
            sources: self.names.iter().map(|name| escape_pattern(name)).collect(),
            urls: Vec::new(),
            files: Vec::new(),
            options: CopyOptions::default(),
            ..operation.step.clone()
        };
        let operation = CopyOperation {
            source: &source,
            step: &step,
            ..*operation
        };
        operation.execute()
    }
}
