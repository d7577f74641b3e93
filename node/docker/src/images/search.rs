//! `docker search`: queries Docker Hub, or the registry that the term starts with.

use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::store::registry::image_registry;

/// Docker's default and maximum number of results.
const DEFAULT_LIMIT: u32 = 25;
const MAX_LIMIT: u32 = 100;

pub(super) async fn search(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["is-automated", "is-official", "stars"])?;
    let automated = filters.flag("is-automated")?;
    let official = filters.flag("is-official")?;
    let mut stars = 0;
    for text in filters.values("stars") {
        let invalid = |_| ApiError::bad_request(format!("invalid filter 'stars={text}'"));
        stars = stars.max(text.parse::<i64>().map_err(invalid)?);
    }
    let limit = request
        .number("limit")?
        .filter(|limit| *limit != 0)
        .unwrap_or(DEFAULT_LIMIT);
    if limit > MAX_LIMIT {
        let message = format!("limit {limit} is outside the range of [1, {MAX_LIMIT}]");
        return Err(ApiError::bad_request(message));
    }
    let text = request.text("term");
    let registry = image_registry(text);
    let term = text
        .strip_prefix(registry)
        .and_then(|rest| rest.strip_prefix('/'));
    let rpc = v1::ImageSearchRequest {
        registry: registry.to_owned(),
        term: term.unwrap_or(text).trim_start_matches("library/").to_owned(),
        limit,
        login: super::transfer::login_for(request.login(), text),
    };
    let found = app.shoald.local().image_search(rpc).await?.into_inner();
    let found: Value = serde_json::from_slice(&found.results_json).map_err(|error| {
        let message = format!("error decoding registry search results: {error}");
        ApiError::new(http::StatusCode::INTERNAL_SERVER_ERROR, message)
    })?;
    let row = |result: &Value| {
        let is_official = result["is_official"] == true;
        let star_count = result["star_count"].as_i64().unwrap_or(0);
        // Docker Hub no longer has automated builds.
        let is_match = automated != Some(true) && official.is_none_or(|wanted| wanted == is_official);
        (is_match && star_count >= stars).then(|| {
            json!({
                "name": result["name"], "description": result["description"].as_str().unwrap_or_default(),
                "star_count": star_count, "is_official": is_official, "is_automated": false,
            })
        })
    };
    let results = found["results"].as_array().into_iter().flatten();
    Ok(json(&results.filter_map(row).collect()))
}
