//! Parses the `WWW-Authenticate` header of a 401 response (RFC 9110, section 11.6.1).

use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};

/// An authentication challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    /// Requires a token from the server at `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
        scope: Option<String>,
    },
    /// Requires a user name and password.
    Basic,
}

impl Challenge {
    /// Returns the preferred challenge. Bearer wins because it does not send the password to the registry
    /// itself.
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let texts = headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let mut challenges: Vec<Self> = texts.flat_map(parse).collect();
        challenges.sort_by_key(|challenge| *challenge == Self::Basic);
        challenges.into_iter().next()
    }
}

fn parse(text: &str) -> Vec<Challenge> {
    let challenges = http_auth::parse_challenges(text).unwrap_or_default();
    let supported = challenges.iter().filter_map(|challenge| {
        let param = |name: &str| {
            let mut params = challenge.params.iter();
            let value = params
                .find(|(key, _)| key.eq_ignore_ascii_case(name))?
                .1
                .to_unescaped();
            (!value.is_empty()).then_some(value)
        };
        if challenge.scheme.eq_ignore_ascii_case("basic") {
            return Some(Challenge::Basic);
        }
        if !challenge.scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        Some(Challenge::Bearer {
            realm: param("realm")?,
            service: param("service"),
            scope: param("scope"),
        })
    });
    supported.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_bearer_to_basic() {
        let bearer = |scope: Option<&str>| Challenge::Bearer {
            realm: "https://a/t".to_owned(),
            service: Some("s".to_owned()),
            scope: scope.map(str::to_owned),
        };
        for (headers, expect) in [
            (&[][..], None),
            (&["Basic realm=\"x\""], Some(Challenge::Basic)),
            (&["Digest realm=\"x\", nonce=\"1\""], None),
            (
                &["Bearer realm=\"https://a/t\",service=\"s\""],
                Some(bearer(None)),
            ),
            (
                &[
                    "basic realm=x",
                    "bearer Realm=\"https://a/t\",service=s,scope=\"r:a:pull,push\"",
                ],
                Some(bearer(Some("r:a:pull,push"))),
            ),
            (&["Bearer service=\"s\""], None),
            (&["Bearer realm=\"x"], None),
        ] {
            let mut map = HeaderMap::new();
            for header in headers {
                map.append(WWW_AUTHENTICATE, header.parse().expect("header"));
            }
            assert_eq!(Challenge::from_headers(&map), expect, "{headers:?}");
        }
    }
}
