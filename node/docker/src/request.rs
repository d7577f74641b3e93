//! Parsed requests: the matched call, path parameters, query, headers and body.
//!
//! A path may start with an API version. Parameters and body keys that Docker ignores are ignored too.

mod archive;
mod body;
mod json;
mod known;
mod login;

use crate::{
    API_VERSION, MIN_API_VERSION,
    calls::{self, Call},
    error::ApiError,
    filters::Filters,
    time,
};
use body::DrainOnDrop;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderMap, StatusCode, request::Parts};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use shoal_api::v1;
use shoal_docker_json::Fields;
use std::{collections::BTreeMap, io};

/// Maximum size of a JSON body, four times the cluster's limit for one write.
const MAX_JSON_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Request {
    call: &'static Call,
    /// The API version in the path, or else the newest one.
    version: (u32, u32),
    /// Values of the path parameters.
    parameters: Vec<String>,
    query: BTreeMap<String, Vec<String>>,
    pub(crate) headers: HeaderMap,
    body: DrainOnDrop,
    /// The decoded body, if the call has a JSON body.
    json: Value,
    /// Set if the client requested a connection upgrade.
    pub(crate) upgrade: Option<OnUpgrade>,
}

/// Routes and parses an HTTP request.
pub(crate) fn parse(mut request: http::Request<Incoming>) -> Result<(&'static Call, Request), ApiError> {
    let wants_upgrade = request.headers().contains_key(http::header::UPGRADE);
    let upgrade = wants_upgrade.then(|| hyper::upgrade::on(&mut request));
    let (
        Parts {
            method, uri, headers, ..
        },
        body,
    ) = request.into_parts();
    let body = DrainOnDrop::from(body);
    let path = strip_version(uri.path())?;
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let segments = segments.map(decoded).collect::<Result<Vec<_>, _>>()?;
    let (call, parameters) = calls::find(&method, &segments)?;
    let query = query(uri.query().unwrap_or_default())?;
    known::check_query(call, &query)?;
    let request = Request {
        call,
        version: requested_version(uri.path()),
        parameters,
        query,
        headers,
        body,
        json: Value::Null,
        upgrade,
    };
    Ok((call, request))
}

fn requested_version(path: &str) -> (u32, u32) {
    let prefix = path.strip_prefix("/v").and_then(|rest| rest.split_once('/'));
    let version = prefix.and_then(|(version, _)| parse_version(version));
    version.or_else(|| parse_version(API_VERSION)).unwrap_or_default()
}

/// Checks and strips the version prefix: `/v1.45/info` becomes `/info`.
fn strip_version(path: &str) -> Result<&str, ApiError> {
    let versioned = path.strip_prefix("/v").and_then(|rest| {
        let (version, _) = rest.split_once('/')?;
        Some((parse_version(version)?, version, &rest[version.len()..]))
    });
    let Some((number, version, rest)) = versioned else {
        return Ok(path);
    };
    if Some(number) > parse_version(API_VERSION) {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too new. Maximum supported API version is {API_VERSION}"
        )));
    }
    if Some(number) < parse_version(MIN_API_VERSION) {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too old. Minimum supported API version is {MIN_API_VERSION}, please upgrade your client to a newer version"
        )));
    }
    Ok(rest)
}

/// Parses `MAJOR[.MINOR[.PATCH]]`. No API version differs in the patch number.
fn parse_version(text: &str) -> Option<(u32, u32)> {
    let numbers: Option<Vec<u32>> = text.split('.').map(|number| number.parse().ok()).collect();
    match *numbers?.as_slice() {
        [major] => Some((major, 0)),
        [major, minor, ..] => Some((major, minor)),
        [] => None,
    }
}

fn decoded(text: &str) -> Result<String, ApiError> {
    let text = percent_decode_str(text).decode_utf8();
    let text = text.map_err(|_other| ApiError::bad_request("expected UTF-8 in the request URL"))?;
    Ok(text.into_owned())
}

fn query(text: &str) -> Result<BTreeMap<String, Vec<String>>, ApiError> {
    let mut query = BTreeMap::<_, Vec<_>>::new();
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let decoded = |text: &str| decoded(&text.replace('+', " "));
        query.entry(decoded(name)?).or_default().push(decoded(value)?);
    }
    Ok(query)
}

impl Request {
    /// Returns the API version that the client uses, such as `(1, 45)`.
    pub(crate) fn version(&self) -> (u32, u32) {
        self.version
    }

    /// Returns the first path parameter.
    pub(crate) fn name(&self) -> String {
        self.parameters.first().cloned().unwrap_or_default()
    }

    /// Returns the second path parameter.
    pub(crate) fn second_parameter(&self) -> String {
        self.parameters.get(1).cloned().unwrap_or_default()
    }

    /// Returns a query parameter, or `""` if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        let values = self.query.get(name);
        values
            .and_then(|values| values.first())
            .map_or("", String::as_str)
    }

    pub(crate) fn texts(&self, name: &str) -> Vec<String> {
        let values = self.query.get(name).into_iter().flatten();
        values.filter(|value| !value.is_empty()).cloned().collect()
    }

    /// Returns a boolean parameter. As in Docker, anything but an explicit false value or an empty one is
    /// true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let text = self.text(name).trim().to_lowercase();
        !matches!(text.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Returns a boolean parameter, or `default` if it is absent.
    pub(crate) fn flag_or(&self, name: &str, default: bool) -> bool {
        if self.query.contains_key(name) {
            self.flag(name)
        } else {
            default
        }
    }

    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(None);
        }
        let number = text.parse().ok();
        let error = || ApiError::bad_request(format!("{name}: expected a number, found {text:?}"));
        number.ok_or_else(error).map(Some)
    }

    /// Returns a time parameter in nanoseconds since the Unix epoch.
    pub(crate) fn time(&self, name: &str) -> Result<Option<i64>, ApiError> {
        match self.text(name) {
            "" => Ok(None),
            text => time::parse(name, text).map(Some),
        }
    }

    /// Parses the `filters` parameter, rejecting other keys than those given.
    pub(crate) fn filters(&self, allowed_keys: &[&str]) -> Result<Filters, ApiError> {
        Filters::parse(self.text("filters"), allowed_keys)
    }

    /// Reads the body of a call that takes JSON. As in Docker, a malformed body is reported before anything is
    /// looked up.
    pub(crate) async fn read_json(&mut self) -> Result<(), ApiError> {
        if known::has_json_body(self.call) {
            self.json = self.decode_body().await?;
        }
        Ok(())
    }

    async fn decode_body(&mut self) -> Result<Value, ApiError> {
        let body = Limited::new(&mut self.body, MAX_JSON_BYTES).collect().await;
        let body =
            body.map_err(|error| ApiError::bad_request(format!("cannot read the request body: {error}")))?;
        let content_type = self.headers.get(http::header::CONTENT_TYPE);
        let content_type = content_type
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        let body = json::parse(content_type, &body.to_bytes())?;
        Ok(known::normalize_body(self.call, body))
    }

    /// Returns the body as JSON, without the keys that Docker ignores. An empty body yields an empty object.
    pub(crate) async fn json(mut self) -> Result<Value, ApiError> {
        match self.json.take() {
            Value::Null => self.decode_body().await,
            json => Ok(json),
        }
    }

    /// Takes the body that `read_json` has read, for a handler that still needs the request.
    pub(crate) fn take_json(&mut self) -> Value {
        self.json.take()
    }

    pub(crate) async fn fields(self) -> Result<Fields, ApiError> {
        Ok(Fields::new("", self.json().await?)?)
    }

    /// Streams the body in chunks of at most `max_bytes`.
    pub(crate) fn chunks(
        self,
        max_bytes: usize,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static {
        let data = self.body.into_data_stream();
        let split = move |chunk: Result<Bytes, hyper::Error>| {
            let mut parts = Vec::new();
            match chunk {
                Ok(mut chunk) => {
                    while !chunk.is_empty() {
                        parts.push(Ok(chunk.split_to(max_bytes.min(chunk.len()))));
                    }
                }
                Err(error) => parts.push(Err(io::Error::other(error))),
            }
            futures::stream::iter(parts)
        };
        Box::pin(data.flat_map(split))
    }

    /// Streams an uploaded archive, stopping at a read error. The daemon detects the truncated archive.
    pub(crate) fn archive_chunks(self, max_bytes: usize) -> impl Stream<Item = Vec<u8>> + Send + 'static {
        self.chunks(max_bytes)
            .take_while(|chunk| std::future::ready(chunk.is_ok()))
            .filter_map(|chunk| std::future::ready(chunk.ok().map(Vec::from)))
    }

    /// Like `archive_chunks`, for an archive that may lack its end marker.
    pub(crate) fn terminated_archive(self, max_bytes: usize) -> impl Stream<Item = Vec<u8>> + Send + 'static {
        archive::terminated(self.chunks(max_bytes))
    }

    /// Returns the credentials in `X-Registry-Auth` as Docker's `AuthConfig` JSON, or `None` if there are
    /// none.
    pub(crate) fn login(&self) -> Option<Vec<u8>> {
        login::parse_one(self.headers.get("x-registry-auth")?.as_bytes())
    }

    /// Returns the credentials in `X-Registry-Config`.
    pub(crate) fn logins(&self) -> Vec<v1::RegistryLogin> {
        let header = self.headers.get("x-registry-config");
        header.map_or_else(Vec::new, |header| login::parse_all(header.as_bytes()))
    }
}

/// Returns 501 for a Docker call that Shoal does not support.
pub(crate) fn not_served(call: &Call, reason: &str) -> ApiError {
    let message = format!(
        "{} {} is not supported by Shoal: {reason}",
        call.method, call.path
    );
    ApiError::new(StatusCode::NOT_IMPLEMENTED, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_api_version() {
        for (path, expect) in [
            ("/v1.45/info", Ok("/info")),
            ("/v1.24/volumes/a", Ok("/volumes/a")),
            ("/v1.41.0/info", Ok("/info")),
            (
                "/v2/info",
                Err("client version 2 is too new. Maximum supported API version is 1.45"),
            ),
            ("/volumes", Ok("/volumes")),
            ("/version", Ok("/version")),
            (
                "/v1.46/info",
                Err("client version 1.46 is too new. Maximum supported API version is 1.45"),
            ),
            (
                "/v2.0/info",
                Err("client version 2.0 is too new. Maximum supported API version is 1.45"),
            ),
            (
                "/v1.23/info",
                Err(
                    "client version 1.23 is too old. Minimum supported API version is 1.24, please upgrade your client to a newer version",
                ),
            ),
        ] {
            let found = strip_version(path);
            assert_eq!(
                found.as_ref().copied().map_err(|error| error.message.as_str()),
                expect,
                "{path}"
            );
        }
    }

    #[test]
    fn queries_are_decoded() {
        let query = query("a=1&b=x%2Fy+z&a=2&c").unwrap();
        let expect = [("a", vec!["1", "2"]), ("b", vec!["x/y z"]), ("c", vec![""])];
        let found: Vec<_> = query
            .iter()
            .map(|(name, values)| (name.as_str(), values.iter().map(String::as_str).collect()))
            .collect();
        assert_eq!(found, expect);
    }
}
