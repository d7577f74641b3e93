//! `/plugins`: Shoal has no plugins.
//!
//! Listing and inspecting are served because clients call them incidentally, as `docker inspect NAME` does.
//! All other calls are rejected.

use crate::{
    calls::{App, Call, refused, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
};
use serde_json::json;
use std::future::{Ready, ready};

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/plugins",
        ["filters"],
        "always empty: Shoal has no plugins",
        list
    ),
    served!("GET", "/plugins/{plugin}/json", [], "always 404", inspect),
    refused!("GET", "/plugins/privileges", "there are no plugins"),
    refused!("POST", "/plugins/pull", "there are no plugins"),
    refused!("POST", "/plugins/create", "there are no plugins"),
    refused!("DELETE", "/plugins/{plugin}", "there are no plugins"),
    refused!("POST", "/plugins/{plugin}/enable", "there are no plugins"),
    refused!("POST", "/plugins/{plugin}/disable", "there are no plugins"),
    refused!("POST", "/plugins/{plugin}/upgrade", "there are no plugins"),
    refused!("POST", "/plugins/{plugin}/push", "there are no plugins"),
    refused!("POST", "/plugins/{plugin}/set", "there are no plugins"),
];

fn list(_: App, _: Request) -> Ready<Result<HttpResponse, ApiError>> {
    ready(Ok(json(&json!([]))))
}

fn inspect(_: App, request: Request) -> Ready<Result<HttpResponse, ApiError>> {
    ready(Err(ApiError::not_found(format!(
        "plugin {:?} not found",
        request.name()
    ))))
}
