//! Registry credentials in the headers `X-Registry-Auth` and `X-Registry-Config`.
//!
//! As in Docker, a header that is empty or cannot be decoded means that there are no credentials.

use crate::system::registry_host;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;
use shoal_api::v1;
use shoal_docker_json::{is_non_zero, schema};

/// Returns the credentials in `X-Registry-Auth` as Docker's `AuthConfig` JSON.
pub(super) fn parse_one(header: &[u8]) -> Option<Vec<u8>> {
    credential(decode(header)?)
}

/// Returns the credentials in `X-Registry-Config`, which has an entry for each registry.
pub(super) fn parse_all(header: &[u8]) -> Vec<v1::RegistryLogin> {
    let Some(Value::Object(all)) = decode(header) else {
        return Vec::new();
    };
    let login = |(server, config): (String, Value)| {
        Some(v1::RegistryLogin {
            registry: registry_host(&server).to_owned(),
            credential: credential(config)?,
        })
    };
    all.into_iter().filter_map(login).collect()
}

fn credential(config: Value) -> Option<Vec<u8>> {
    let config = schema::AUTH.normalize(config);
    let keys = ["username", "identitytoken", "registrytoken"];
    let is_login = keys.into_iter().any(|key| is_non_zero(&config[key]));
    is_login.then(|| config.to_string().into_bytes())
}

/// Decodes JSON in base64. Clients use both alphabets, with and without padding.
fn decode(header: &[u8]) -> Option<Value> {
    let url_safe = header.iter().filter_map(|byte| match byte {
        b'+' => Some(b'-'),
        b'/' => Some(b'_'),
        b'=' => None,
        other => Some(*other),
    });
    let json = URL_SAFE_NO_PAD.decode(url_safe.collect::<Vec<u8>>()).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE};

    #[test]
    fn an_empty_or_malformed_header_is_no_login() {
        let encoded =
            ["null", "{}", "[1]", r#"{"username":"","email":"a"}"#].map(|json| URL_SAFE.encode(json));
        for header in encoded.iter().map(String::as_str).chain(["", "null", "{}", "!"]) {
            assert_eq!(parse_one(header.as_bytes()), None, "{header}");
            assert_eq!(parse_all(header.as_bytes()), [], "{header}");
        }
    }

    #[test]
    fn accepts_every_base64_variant_and_any_case() {
        for engine in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
            let header = engine.encode(r#"{"Username":"???>>>~","auth":null}"#);
            assert_eq!(
                parse_one(header.as_bytes()).unwrap(),
                br#"{"username":"???>>>~"}"#
            );
        }
    }

    #[test]
    fn logins_are_keyed_by_registry_host() {
        let header = URL_SAFE.encode(r#"{"https://index.docker.io/v1/":{"username":"a"},"other":{}}"#);
        let expected = v1::RegistryLogin {
            registry: "docker.io".to_owned(),
            credential: br#"{"username":"a"}"#.to_vec(),
        };
        assert_eq!(parse_all(header.as_bytes()), [expected]);
    }
}
