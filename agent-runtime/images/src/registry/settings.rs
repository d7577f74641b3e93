//! Node settings for reaching registries: mirrors, insecure registries and certificate directories.
//!
//! This module only parses them; `connections` and `mirrors` apply them.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use reqwest::Url;

use super::proxy::Proxies;
use crate::image::Reference;

/// Directories with a `HOST[:PORT]` subdirectory of certificates per registry. The first match is used.
pub const CERTS_DIRS: [&str; 2] = ["/etc/shoal/certs.d", "/etc/docker/certs.d"];

/// Validated settings for all registries.
#[derive(Debug, Clone, Default)]
pub struct RegistrySettings {
    /// Registries that may use plain HTTP or an unverified certificate.
    pub insecure: Vec<InsecureRegistry>,
    /// Mirrors, tried in this order before their registries.
    pub mirrors: Vec<Mirror>,
    /// Usually [`CERTS_DIRS`].
    pub certs_dirs: Vec<PathBuf>,
    pub proxies: Proxies,
}

/// An entry of Docker's `insecure-registries`: one registry, or an address range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InsecureRegistry {
    /// `host[:port]`.
    Named(String),
    /// A CIDR range with prefix length `length`.
    Range { address: IpAddr, length: u8 },
}

/// A server that caches a registry's images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The registry that it mirrors, `docker.io` for Docker Hub.
    pub(super) registry: String,
    /// Base URL without a trailing slash.
    pub(super) url: String,
    /// `host[:port]` of the URL.
    pub(super) host: String,
}

/// The error for an invalid registry setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}")]
pub struct RegistrySettingError {
    /// The form that was expected.
    pub expected: &'static str,
}

impl InsecureRegistry {
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let Self::Range {
            address: range,
            length,
        } = self
        else {
            return false;
        };
        // Left-align both addresses in 128 bits.
        let (network, other) = match (range, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(other)) => (
                u128::from(network.to_bits()) << 96,
                u128::from(other.to_bits()) << 96,
            ),
            (IpAddr::V6(network), IpAddr::V6(other)) => (network.to_bits(), other.to_bits()),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        (network ^ other).leading_zeros() >= u32::from(*length)
    }
}

impl fmt::Display for InsecureRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(host) => f.write_str(host),
            Self::Range { address, length } => write!(f, "{address}/{length}"),
        }
    }
}

impl FromStr for InsecureRegistry {
    type Err = RegistrySettingError;

    fn from_str(text: &str) -> Result<Self, RegistrySettingError> {
        let invalid = RegistrySettingError {
            expected: "host[:port] without a scheme or path, or a range of addresses such as 10.0.0.0/8",
        };
        let Some((address, length)) = text.split_once('/') else {
            let is_host = !text.is_empty() && !text.contains(char::is_whitespace);
            return if is_host {
                Ok(Self::Named(text.to_owned()))
            } else {
                Err(invalid)
            };
        };
        match (address.parse::<IpAddr>(), length.parse::<u8>()) {
            (Ok(address), Ok(length)) if length <= if address.is_ipv4() { 32 } else { 128 } => {
                Ok(Self::Range { address, length })
            }
            _ => Err(invalid),
        }
    }
}

impl Mirror {
    /// Returns the base URL of the repositories. Registries that mirror others in projects, like Harbor,
    /// serve them under `/v2/PROJECT`.
    pub(super) fn api_base(&self) -> String {
        if self.url.contains("/v2/") {
            self.url.clone()
        } else {
            format!("{}/v2", self.url)
        }
    }
}

impl fmt::Display for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.registry.as_str() {
            "docker.io" => f.write_str(&self.url),
            registry => write!(f, "{registry}={}", self.url),
        }
    }
}

impl FromStr for Mirror {
    type Err = RegistrySettingError;

    fn from_str(text: &str) -> Result<Self, RegistrySettingError> {
        let invalid = || RegistrySettingError {
            expected: "http[s]://HOST[:PORT][/PATH] without a login, or REGISTRY= and such an address",
        };
        let (registry, address) = match text.split_once('=') {
            Some((registry, address)) if !registry.contains("://") => (registry, address),
            _ => ("docker.io", text),
        };
        let reference: Reference = format!("{registry}/x").parse().map_err(|_unreadable| invalid())?;
        if !reference.registry().eq_ignore_ascii_case(registry) && registry != "index.docker.io" {
            return Err(invalid());
        }
        let url = Url::parse(address).map_err(|_unreadable| invalid())?;
        let is_plain = url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none();
        if !is_plain || !matches!(url.scheme(), "http" | "https") {
            return Err(invalid());
        }
        Ok(Self {
            registry: reference.registry().to_owned(),
            host: host_and_port(&url),
            url: url.as_str().trim_end_matches('/').to_owned(),
        })
    }
}

/// Returns the `host[:port]` of a URL, omitting the scheme's default port.
pub(super) fn host_and_port(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// Returns the host of `host[:port]`, without IPv6 brackets.
pub(super) fn strip_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Returns whether `host[:port]` is `localhost` or a loopback address, without a DNS lookup.
pub(super) fn is_loopback(host: &str) -> bool {
    let name = strip_port(host);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_defaults_to_docker_hub() {
        for (text, expect) in [
            (
                "https://m.example",
                Some(("docker.io", "https://m.example", "m.example")),
            ),
            ("http://m:5000/", Some(("docker.io", "http://m:5000", "m:5000"))),
            (
                "ghcr.io=https://m/cache/ghcr/",
                Some(("ghcr.io", "https://m/cache/ghcr", "m")),
            ),
            ("index.docker.io=https://m", Some(("docker.io", "https://m", "m"))),
            (
                "r:5000=http://[::1]:5001",
                Some(("r:5000", "http://[::1]:5001", "[::1]:5001")),
            ),
            ("m.example", None),
            ("ftp://m", None),
            ("https://ada:secret@m", None),
            ("https://m?x=1", None),
            ("owner=https://m", None),
            ("ghcr.io/owner=https://m", None),
            ("=https://m", None),
        ] {
            let parsed: Option<Mirror> = text.parse().ok();
            let found = parsed
                .as_ref()
                .map(|mirror| (&*mirror.registry, &*mirror.url, &*mirror.host));
            assert_eq!(found, expect, "{text}");
        }
    }

    #[test]
    fn range_matches_by_prefix() {
        for (range, address, expect) in [
            ("10.0.0.0/8", "10.9.8.7", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("192.0.2.7/32", "192.0.2.7", true),
            ("192.0.2.7/32", "192.0.2.6", false),
            ("10.0.0.0/8", "::ffff:10.1.1.1", true),
            ("fd00::/8", "fd12::1", true),
            ("fd00::/8", "10.0.0.1", false),
        ] {
            let range: InsecureRegistry = range.parse().expect(range);
            assert_eq!(
                range.contains(address.parse().expect(address)),
                expect,
                "{range:?} {address}"
            );
        }
        for bad in ["", "a b", "http://x", "10.0.0.0/33", "x/8", "registry/path"] {
            assert!(bad.parse::<InsecureRegistry>().is_err(), "{bad}");
        }
    }
}
