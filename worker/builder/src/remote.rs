//! Fetches a build context that is given as a URL: a git repository, an archive, or a Dockerfile alone.

use crate::{context::unpack_context, copy::CopyOperation, git::Checkout, tree};
use shoal_dockerfile::{Copy, Repository, Source};
use shoal_images::{building::is_archive, error_chain, image::Images};
use std::{
    fs::File,
    io::{BufReader, Seek},
    path::{Path, PathBuf},
};

/// Creates `directory` with the context at `url`. A download that is not an archive is stored in it as the
/// Dockerfile `file`.
///
/// # Errors
/// Fails if the URL is invalid or cannot be fetched.
pub async fn fetch_context(images: &Images, url: &str, file: &str, directory: PathBuf) -> Result<(), String> {
    let images = images.clone();
    let stored = if let Some(repository) = Repository::from_url(url)? {
        let checkout = Checkout::fetch(&images, &repository).await?;
        tokio::task::spawn_blocking(move || {
            let target = create(&directory)?;
            checkout.copy(&CopyOperation {
                source: &target,
                target: &target,
                owner: None,
                step: &Copy::everything(Source::Context),
                images: &images,
            })
        })
    } else {
        let downloads = images.work_directory().map_err(|error| error_chain(&error))?;
        let download = images.download(url, downloads.path()).await;
        let name = download.map_err(|error| error_chain(&error))?.name;
        let file = file.to_owned();
        tokio::task::spawn_blocking(move || {
            store_download(&images, &downloads.path().join(name), &file, &directory)
        })
    };
    stored.await.map_err(|error| error.to_string())?
}

fn store_download(images: &Images, download: &Path, file: &str, directory: &Path) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("cannot store the context: {error}");
    let mut opened = File::open(download).map_err(failed)?;
    if is_archive(&opened) {
        opened.rewind().map_err(failed)?;
        return unpack_context(images, BufReader::new(opened), directory).map(drop);
    }
    let root = create(directory)?;
    let path = tree::resolve(&root, Path::new(file))?;
    tree::make_directories(&root, path.parent().unwrap_or(&path), None)?;
    std::fs::rename(download, directory.join(path)).map_err(failed)
}

/// Creates and opens the directory of a context.
pub(crate) fn create(directory: &Path) -> Result<rustix::fd::OwnedFd, String> {
    let parent = tree::open_root(directory.parent().unwrap_or(directory))?;
    tree::make_directories(
        &parent,
        Path::new(directory.file_name().unwrap_or_default()),
        None,
    )
}
