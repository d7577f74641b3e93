//! Selects the HTTP proxy for a URL, by the rules of Go's `httpproxy` package, which Docker and containerd use.
//!
//! The rules of `reqwest` differ: it proxies loopback addresses, and knows neither `*.domain` nor ports in `NO_PROXY`.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Url;

use super::settings::{is_loopback, strip_port};

/// The proxy settings of a process. The default uses no proxy.
#[derive(Clone, Default)]
pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    no_proxy: String,
}

impl Proxies {
    /// Reads `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, or else their lower-case forms.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| {
            let mut values = [variable(name), variable(&name.to_lowercase())]
                .into_iter()
                .flatten();
            values.find(|value| !value.trim().is_empty())
        };
        let proxy = |name: &str| {
            let url = parse_proxy(value(name)?.trim());
            if url.is_none() {
                // Do not log the value: it may contain a password.
                tracing::warn!(
                    variable = name,
                    "ignoring a proxy that is not an HTTP or HTTPS URL"
                );
            }
            url
        };
        let all = proxy("ALL_PROXY");
        Self {
            http: proxy("HTTP_PROXY").or_else(|| all.clone()),
            https: proxy("HTTPS_PROXY").or(all),
            no_proxy: value("NO_PROXY").unwrap_or_default(),
        }
    }

    /// Returns the proxies for HTTP and HTTPS without their logins, and the exceptions. Each is empty if unset.
    #[must_use]
    pub fn describe(&self) -> [String; 3] {
        let shown = |proxy: Option<&Url>| proxy.map(without_login).unwrap_or_default();
        [
            shown(self.http.as_ref()),
            shown(self.https.as_ref()),
            self.no_proxy.clone(),
        ]
    }

    /// Returns the proxy for `url`, or `None` for a direct connection.
    pub(super) fn select(&self, url: &Url) -> Option<&Url> {
        let proxy = match url.scheme() {
            "https" => self.https.as_ref()?,
            _ => self.http.as_ref()?,
        };
        let host = url.host_str()?;
        let port = url.port_or_known_default()?;
        let mut exceptions = self.no_proxy.split(',').map(|entry| entry.trim().to_lowercase());
        let is_direct = is_loopback(host) || exceptions.any(|entry| exempts(&entry, strip_port(host), port));
        (!is_direct).then_some(proxy)
    }
}

impl std::fmt::Debug for Proxies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Proxies").field(&self.describe()).finish()
    }
}

pub(super) fn without_login(proxy: &Url) -> String {
    proxy.origin().ascii_serialization()
}

fn parse_proxy(text: &str) -> Option<Url> {
    let url = if text.contains("://") {
        Url::parse(text)
    } else {
        Url::parse(&format!("http://{text}"))
    };
    url.ok().filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Returns whether one entry of `NO_PROXY` matches a host name or address and a port.
fn exempts(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse().ok().map(|address: IpAddr| address.to_canonical());
    if entry == "*" {
        return true;
    }
    if let Ok(range) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| range.contains(&address));
    }
    // The colons of an IPv6 address without brackets do not introduce a port.
    let name = match entry.rsplit_once(':') {
        Some((name, digits)) if name.ends_with(']') || !name.contains(':') => {
            if !digits.is_empty() && digits.parse() != Ok(port) {
                return false;
            }
            name
        }
        _ => entry,
    };
    if let Ok(exempt) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
        return address == Some(exempt.to_canonical());
    }
    if name.is_empty() || address.is_some() {
        return false;
    }
    match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
        Some(domain) => is_subdomain(host, domain),
        None => host == name || is_subdomain(host, name),
    }
}

fn is_subdomain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::from_variables(|name| {
            let found = variables.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn exceptions_match_as_in_go() {
        for (no_proxy, url, is_direct) in [
            ("", "https://r.test", false),
            ("", "http://localhost:5000", true),
            ("", "http://127.8.0.1", true),
            ("", "http://[::1]:5000", true),
            ("a.test, *", "https://r.test", true),
            ("Corp.Test", "https://corp.test", true),
            ("corp.test", "https://r.corp.test:5000", true),
            ("corp.test", "https://megacorp.test", false),
            (".corp.test", "https://corp.test", false),
            (".corp.test", "https://a.b.corp.test", true),
            ("*.corp.test", "https://r.corp.test", true),
            ("*.corp.test:5000", "https://r.corp.test", false),
            ("r.test:5000", "http://r.test:5000", true),
            ("r.test:5000", "http://r.test:5001", false),
            ("r.test:443", "https://r.test", true),
            ("r.test:443", "http://r.test", false),
            ("10.0.0.0/8", "http://10.1.2.3:5000", true),
            ("10.0.0.0/8", "http://11.1.2.3", false),
            ("10.1.2.3", "http://10.1.2.3:5000", true),
            ("10.1.2.3:5000", "http://10.1.2.3", false),
            (".2.3", "http://10.1.2.3", false),
            ("fd00::1", "http://[fd00::1]:5000", true),
            ("[fd00::1]:5000", "http://[fd00::1]:5000", true),
            ("[fd00::1]:5000", "http://[fd00::1]", false),
            ("fd00::/8", "http://[fd12::1]", true),
            (",,:80,", "http://r.test", false),
        ] {
            let proxies = proxies(&[("ALL_PROXY", "proxy:3128"), ("NO_PROXY", no_proxy)]);
            let selected = proxies.select(&url.parse().unwrap());
            assert_eq!(selected.is_none(), is_direct, "{no_proxy:?} {url}");
        }
    }

    #[test]
    fn upper_case_wins_unless_it_is_empty_and_logins_are_not_shown() {
        let both = proxies(&[
            ("HTTP_PROXY", "http://ada:secret@upper:1"),
            ("http_proxy", "lower:1"),
            ("HTTPS_PROXY", ""),
            ("https_proxy", "lower:2"),
            ("no_proxy", "a.test"),
        ]);
        assert_eq!(both.describe(), ["http://upper:1", "http://lower:2", "a.test"]);
        assert!(!format!("{both:?}").contains("secret"));
        let plain = proxies(&[("HTTP_PROXY", "p:1"), ("ALL_PROXY", "socks5://s:1")]);
        assert_eq!(plain.select(&"https://r.test".parse().unwrap()), None);
    }

    proptest::proptest! {
        #[test]
        fn an_entry_exempts_no_unrelated_host(entry in "[\\[\\]:.*/0-9a-fü ]{2,16}") {
            proptest::prop_assert!(!exempts(&entry, "registry.test", 443));
        }
    }
}
