//! Lists the tags of a repository at its registry or a mirror, following pagination links.

use futures::FutureExt;
use reqwest::{Response, Url, header};
use serde::Deserialize;

use super::attempt::{AttemptError, RegistryError, backoff, unreachable};
use super::client::RegistryClient;
use super::request::RegistryRequest;
use super::transport::read_body;
use crate::image::manifest::MAX_DOCUMENT_BYTES;
use crate::image::{Progress, Reference};

/// Maximum number of pages. More suggests a pagination loop.
const MAX_PAGES: usize = 1000;

#[derive(Debug, Deserialize)]
struct TagList {
    /// `null` if the repository has no tags.
    tags: Option<Vec<String>>,
}

impl RegistryClient {
    /// Returns all tags of the reference's repository, in the registry's order.
    pub(crate) async fn tags(&self, reference: &Reference) -> Result<Vec<String>, RegistryError> {
        let progress = Progress::none();
        let mirror_failures = self
            .try_mirrors(reference, &progress, |mirror, name| mirror.try_tags(name).boxed())
            .await;
        let mirror_failures = match mirror_failures {
            Ok(tags) => return Ok(tags),
            Err(failures) => failures,
        };
        let mut failures = 0;
        loop {
            let attempt = match self.try_tags(reference).await {
                Ok(tags) => return Ok(tags),
                Err(attempt) => attempt,
            };
            if let Err(error) = backoff(attempt, &mut failures, None, &progress).await {
                return Err(mirror_failures.with_registry_error(error));
            }
        }
    }

    async fn try_tags(&self, reference: &Reference) -> Result<Vec<String>, AttemptError> {
        let mut tags = Vec::new();
        let mut url = None;
        for _ in 0..MAX_PAGES {
            let path = format!("{}/tags/list", reference.repository());
            let request = RegistryRequest {
                url: url.take(),
                accept: &["application/json"],
                ..RegistryRequest::get(reference, path, reference.repository().to_owned())
            };
            let response = self.request(&request).await?;
            url = next_page(&response);
            let list: TagList =
                serde_json::from_slice(&read_page(reference, response).await?).map_err(|error| {
                    AttemptError::unusable(reference, format!("its tag list is invalid: {error}"))
                })?;
            tags.extend(list.tags.unwrap_or_default());
            if url.is_none() {
                return Ok(tags);
            }
        }
        let problem = format!("its tag list has more than {MAX_PAGES} pages");
        Err(AttemptError::unusable(reference, problem))
    }
}

pub(super) async fn read_page(reference: &Reference, response: Response) -> Result<Vec<u8>, AttemptError> {
    let body = read_body(response, MAX_DOCUMENT_BYTES).await;
    body.map_err(|source| unreachable(reference, source))?
        .ok_or_else(|| {
            let problem = format!("a page of its response has more than {MAX_DOCUMENT_BYTES} bytes");
            AttemptError::unusable(reference, problem)
        })
}

/// Returns the next page's URL from a header like `Link: </v2/app/tags/list?last=b&n=2>; rel="next"`.
fn next_page(response: &Response) -> Option<Url> {
    let link = response.headers().get(header::LINK)?.to_str().ok()?;
    let (target, relation) = link.strip_prefix('<')?.split_once('>')?;
    relation
        .contains("next")
        .then(|| response.url().join(target).ok())?
}
