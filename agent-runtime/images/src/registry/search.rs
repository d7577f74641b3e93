//! Searches a registry for repositories, through the `/v1/search` endpoint of Docker Hub and some others.

use reqwest::Url;

use super::attempt::{AttemptError, RegistryError};
use super::auth::Access;
use super::client::RegistryClient;
use super::request::RegistryRequest;
use super::tags::read_page;
use crate::image::Reference;

/// Docker Hub serves searches from another host than its images.
const HUB_INDEX: &str = "https://index.docker.io/v2/";

impl RegistryClient {
    /// Returns the registry's JSON response for `term`, with at most `limit` results.
    pub(crate) async fn search(
        &self,
        registry: &str,
        term: &str,
        limit: u32,
    ) -> Result<Vec<u8>, RegistryError> {
        let parsed: Result<Reference, _> = format!("{registry}/search").parse();
        let reference = parsed.map_err(|_invalid| RegistryError::Unusable {
            registry: registry.to_owned(),
            problem: "expected a host and an optional port, as in registry.example:5000".to_owned(),
        })?;
        let found = self.try_search(&reference, term, limit).await;
        found.map_err(|attempt| attempt.error)
    }

    async fn try_search(
        &self,
        reference: &Reference,
        term: &str,
        limit: u32,
    ) -> Result<Vec<u8>, AttemptError> {
        let mut request = RegistryRequest {
            access: Access::Login,
            accept: &["application/json"],
            ..RegistryRequest::get(reference, String::new(), "search".to_owned())
        };
        let mut url = match Url::parse(HUB_INDEX) {
            Ok(hub) if reference.registry() == "docker.io" => hub,
            _ => self.locate(&request).await?.1,
        };
        url.set_path("/v1/search");
        url.query_pairs_mut()
            .append_pair("q", term)
            .append_pair("n", &limit.to_string());
        request.url = Some(url);
        read_page(reference, self.request(&request).await?).await
    }
}
