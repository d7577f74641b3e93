//! The client's directories that a build reads: the main context and those of `--build-context`.
//!
//! They are sent to `shoald` as one archive, each in a directory named after its position.

use super::{files::Listing, session::Session};
use shoal_dockerfile::IgnorePatterns;
use tokio::sync::mpsc;
use tonic::Status;

const IGNORE_FILE: &str = ".dockerignore";

/// The listings of a build's directories, the main context first.
#[derive(Default)]
pub(super) struct Contexts(Vec<Listing>);

impl Contexts {
    /// Lists the client's directory `name`. `ignore` is the name and content of a file that replaces the
    /// directory's `.dockerignore`.
    pub(super) async fn add(
        &mut self,
        session: &Session,
        name: &str,
        ignore: Option<(String, Vec<u8>)>,
    ) -> Result<(), Status> {
        let ignore = match ignore {
            None => session.read(name, &[IGNORE_FILE.to_owned()]).await?.pop(),
            specific => specific,
        };
        let (file, content) = ignore.unwrap_or_default();
        let ignore = IgnorePatterns::parse(&file, &content)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let patterns: Vec<String> = ignore.patterns().map(str::to_owned).collect();
        self.0.push(session.files(name, &patterns).await?);
        Ok(())
    }

    /// Returns the key under which `shoald` remembers these files.
    pub(super) fn key(&self) -> String {
        let keys: Vec<String> = self.0.iter().map(Listing::key).collect();
        format!("listed:{}", keys.join(","))
    }

    pub(super) async fn send(self, out: mpsc::Sender<Vec<u8>>) -> Result<(), Status> {
        for (position, listing) in self.0.into_iter().enumerate() {
            listing.archive(&position.to_string(), &out).await?;
        }
        // The end marker of the archive. If the build has ended, it reports why.
        drop(out.send(vec![0; 1024]).await);
        Ok(())
    }
}
