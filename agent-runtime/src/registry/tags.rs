//! The tags of a repository, as its registry or a mirror lists them.
//!
//! Long lists come in parts, each of which says where the next one is.

use futures::FutureExt;
use reqwest::{Response, Url, header};
use serde::Deserialize;

use super::attempt::{Attempt, RegistryError, pause, unreachable};
use super::client::Registry;
use super::request::Request;
use super::transport::read_body;
use crate::image::manifest::MAX_DOCUMENT_BYTES;
use crate::image::{Progress, Reference};

/// More parts than this are a registry that goes round in a circle.
const MAX_PARTS: usize = 1000;

#[derive(Debug, Deserialize)]
struct TagList {
    /// Null where the repository has none.
    tags: Option<Vec<String>>,
}

impl Registry {
    /// All tags of the repository that the reference names, in the registry's order.
    pub(crate) async fn tags(&self, reference: &Reference) -> Result<Vec<String>, RegistryError> {
        let progress = Progress::none();
        let of_mirrors = self
            .manifest_of_mirrors(reference, &progress, |mirror, name| mirror.try_tags(name).boxed())
            .await;
        let of_mirrors = match of_mirrors {
            Ok(tags) => return Ok(tags),
            Err(failures) => failures,
        };
        let mut failures = 0;
        loop {
            let attempt = match self.try_tags(reference).await {
                Ok(tags) => return Ok(tags),
                Err(attempt) => attempt,
            };
            if let Err(error) = pause(attempt, &mut failures, None, &progress).await {
                return Err(of_mirrors.before(error));
            }
        }
    }

    async fn try_tags(&self, reference: &Reference) -> Result<Vec<String>, Attempt> {
        let mut tags = Vec::new();
        let mut url = None;
        for _ in 0..MAX_PARTS {
            let path = format!("{}/tags/list", reference.repository());
            let request = Request {
                url: url.take(),
                accept: &["application/json"],
                ..Request::get(reference, path, reference.repository().to_owned())
            };
            let response = self.request(&request).await?;
            url = next_part(&response);
            let list: TagList =
                serde_json::from_slice(&whole(reference, response).await?).map_err(|error| {
                    Attempt::unusable(reference, format!("its list of tags is broken: {error}"))
                })?;
            tags.extend(list.tags.unwrap_or_default());
            if url.is_none() {
                return Ok(tags);
            }
        }
        let problem = format!("its list of tags has more than {MAX_PARTS} parts");
        Err(Attempt::unusable(reference, problem))
    }
}

async fn whole(reference: &Reference, response: Response) -> Result<Vec<u8>, Attempt> {
    let body = read_body(response, MAX_DOCUMENT_BYTES).await;
    body.map_err(|source| unreachable(reference, source))?
        .ok_or_else(|| {
            let problem = format!("a part of its list of tags has more than {MAX_DOCUMENT_BYTES} bytes");
            Attempt::unusable(reference, problem)
        })
}

/// `Link: </v2/app/tags/list?last=b&n=2>; rel="next"`
fn next_part(response: &Response) -> Option<Url> {
    let link = response.headers().get(header::LINK)?.to_str().ok()?;
    let (place, relation) = link.strip_prefix('<')?.split_once('>')?;
    relation
        .contains("next")
        .then(|| response.url().join(place).ok())?
}
