//! Lazy access to the build context, whose files may not have been uploaded yet.
//!
//! A fully cached build never requests them.

use futures::future::BoxFuture;
use shoal_dockerfile::Key;
use std::path::PathBuf;

/// The files of a build context.
pub trait ContextFiles: Send + Sync {
    /// Returns the directory that holds the files, waiting until they are available.
    fn directory(&self) -> BoxFuture<'_, Result<PathBuf, String>>;

    /// Returns the cache key that the files matching `paths` had in an earlier build of the same context.
    fn cached_key(&self, paths: &[String]) -> Option<Key>;

    /// Caches the key of `paths` for later builds.
    fn store_key(&self, paths: &[String], key: Key);
}

/// A local directory, without key caching.
impl ContextFiles for PathBuf {
    fn directory(&self) -> BoxFuture<'_, Result<PathBuf, String>> {
        Box::pin(std::future::ready(Ok(self.clone())))
    }

    fn cached_key(&self, _paths: &[String]) -> Option<Key> {
        None
    }

    fn store_key(&self, _paths: &[String], _key: Key) {}
}
