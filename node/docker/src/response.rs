//! HTTP response builders: JSON, empty and streaming.
//!
//! JSON bodies end with a newline, as Docker's do.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use serde_json::Value;
use std::io;

/// Body type of every response.
pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type HttpResponse = Response<Body>;

pub(crate) const JSON: &str = "application/json";

pub(crate) fn json(value: &Value) -> HttpResponse {
    json_with(StatusCode::OK, value)
}

pub(crate) fn created(value: &Value) -> HttpResponse {
    json_with(StatusCode::CREATED, value)
}

pub(crate) fn json_with(status: StatusCode, value: &Value) -> HttpResponse {
    with_type(status, JSON, full_body(format!("{value}\n")))
}

/// Returns a response without a body, such as 204.
pub(crate) fn empty(status: StatusCode) -> HttpResponse {
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = status;
    response
}

/// Answers a write for which Docker sends no body. The review's findings are added as one if there are any.
pub(crate) fn with_warnings(warnings: &[String]) -> HttpResponse {
    if warnings.is_empty() {
        empty(StatusCode::OK)
    } else {
        json(&serde_json::json!({"Warnings": warnings}))
    }
}

pub(crate) fn text(text: &'static str) -> HttpResponse {
    with_type(StatusCode::OK, "text/plain; charset=utf-8", full_body(text))
}

/// Returns a streaming response. An error aborts the connection, so the client can detect the truncation.
pub(crate) fn stream(
    content_type: &'static str,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    let frames = chunks.map(|chunk| chunk.map(Frame::data));
    with_type(
        StatusCode::OK,
        content_type,
        StreamBody::new(frames).boxed_unsync(),
    )
}

/// Streams JSON values, one per line.
pub(crate) fn json_lines(values: impl Stream<Item = Value> + Send + 'static) -> HttpResponse {
    stream(JSON, values.map(|value| Ok(Bytes::from(format!("{value}\r\n")))))
}

fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

fn with_type(status: StatusCode, content_type: &'static str, body: Body) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
