//! Parses the query parameters of `POST /build`.

use super::limits::parse_limits;
use crate::{error::ApiError, request::Request};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_api::v1;
use std::collections::BTreeMap;

pub(super) fn parse_options(request: &Request) -> Result<v1::ImageBuildOptions, ApiError> {
    let isolation = request.text("isolation");
    if !matches!(isolation, "" | "default") {
        return Err(ApiError::unsupported(format!("isolation={isolation:?}")));
    }
    let is_classic = match request.text("version") {
        "" | "1" => true,
        "2" => false,
        other => return Err(ApiError::bad_request(format!("invalid version {other:?}"))),
    };
    let limits = v1::ImageBuildLimits {
        ulimits: parse_ulimits(request.text("ulimits"))?,
        ..parse_limits(|name| request.text(name).to_owned())
    };
    let file = match request.text("dockerfile") {
        "" => "Dockerfile",
        file => file,
    };
    let hosts = request.texts("extrahosts").into_iter();
    let hosts = hosts.flat_map(|hosts| hosts.split(',').map(str::to_owned).collect::<Vec<_>>());
    // Drop arguments without a value: they were meant to come from the client's environment, but are unset
    // there.
    let arguments: BTreeMap<String, Option<String>> = parse_json_map(request, "buildargs")?;
    let arguments = arguments
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    Ok(v1::ImageBuildOptions {
        file: file.to_owned(),
        references: request.texts("t"),
        arguments: arguments.collect(),
        target: request.text("target").to_owned(),
        no_cache: request.flag("nocache"),
        logins: request.logins(),
        labels: parse_json_map(request, "labels")?,
        network: request.text("networkmode").to_owned(),
        platform: request.text("platform").to_owned(),
        pull: request.flag("pull"),
        hosts: hosts.map(|host| parse_host(&host)).collect::<Result<_, _>>()?,
        shm_bytes: request.number("shmsize")?.filter(|size| *size > 0),
        file_in_context: true,
        remote: parse_remote(request.text("remote"))?,
        all_stages: is_classic,
        limits: Some(limits),
        ..v1::ImageBuildOptions::default()
    })
}

fn parse_json_map<T: DeserializeOwned>(
    request: &Request,
    name: &str,
) -> Result<BTreeMap<String, T>, ApiError> {
    match request.text(name) {
        "" | "null" => Ok(BTreeMap::new()),
        text => serde_json::from_str(text).map_err(|error| ApiError::bad_request(format!("{name}: {error}"))),
    }
}

/// Parses `NAME:ADDRESS` or `NAME=ADDRESS`. An IPv6 address may contain colons.
fn parse_host(text: &str) -> Result<v1::ImageBuildHost, ApiError> {
    let pair = text.split_once('=').or_else(|| text.split_once(':'));
    let (name, address) = pair
        .ok_or_else(|| ApiError::bad_request(format!("extrahosts: expected NAME:ADDRESS, found {text:?}")))?;
    Ok(v1::ImageBuildHost {
        name: name.to_owned(),
        address: address.to_owned(),
    })
}

/// Parses a JSON list such as `[{"Name":"nofile","Soft":1,"Hard":2}]`. A negative limit is unlimited.
fn parse_ulimits(text: &str) -> Result<BTreeMap<String, v1::Ulimit>, ApiError> {
    if text.is_empty() {
        return Ok(BTreeMap::new());
    }
    let list: Option<Vec<BTreeMap<String, Value>>> = serde_json::from_str(text)
        .map_err(|error| ApiError::bad_request(format!("error reading ulimit settings: {error}")))?;
    let ulimits = list.into_iter().flatten().map(|fields| {
        let field = |name: &str| {
            fields
                .iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value)
        };
        let limit = |name| field(name).map_or(0, |value| value.as_u64().unwrap_or(u64::MAX));
        let name = field("Name").and_then(Value::as_str).unwrap_or_default();
        let soft = limit("Soft");
        let hard = limit("Hard");
        (name.to_owned(), v1::Ulimit { soft, hard })
    });
    Ok(ulimits.collect())
}

fn parse_remote(url: &str) -> Result<String, ApiError> {
    match url {
        "client-session" => Err(ApiError::unsupported("remote=client-session")),
        url if url.is_empty() || url.contains("://") || url.starts_with("git@") => Ok(url.to_owned()),
        url => Err(ApiError::bad_request(format!(
            "remoteURL ({url}) could not be recognized as URL"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hosts_ulimits_and_urls() {
        assert_eq!(parse_host("db:fd00::1").unwrap().address, "fd00::1");
        assert!(parse_host("db").is_err());
        let ulimits = parse_ulimits(r#"[{"Name":"nofile","soft":7,"Hard":-1}]"#).unwrap();
        assert_eq!((ulimits["nofile"].soft, ulimits["nofile"].hard), (7, u64::MAX));
        assert!(parse_ulimits("null").unwrap().is_empty() && parse_ulimits("{").is_err());
        assert_eq!(parse_remote("git://host/app").unwrap(), "git://host/app");
        assert!(parse_remote("app").is_err() && parse_remote("client-session").is_err());
    }
}
