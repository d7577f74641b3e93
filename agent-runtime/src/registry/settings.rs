//! How a node reaches registries: what its settings say of mirrors, insecure registries and folders with certificates.
//!
//! Values only, parsed from the words of a setting; `connections` and `mirrors` act on them.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use reqwest::Url;

use super::proxy::Proxies;
use crate::image::Reference;

/// Folders with a folder for each registry, `HOST[:PORT]`, that has its certificates. The first that has one counts.
pub const CERTS_DIRS: [&str; 2] = ["/etc/shoal/certs.d", "/etc/docker/certs.d"];

/// Validated settings for all registries.
#[derive(Debug, Clone, Default)]
pub struct RegistrySettings {
    /// Those that may speak plain HTTP, or have a certificate that nobody checks.
    pub insecure: Vec<InsecureRegistry>,
    /// Asked before the registries that they mirror, in this order.
    pub mirrors: Vec<Mirror>,
    /// Usually [`CERTS_DIRS`].
    pub certs_dirs: Vec<PathBuf>,
    pub proxies: Proxies,
}

/// A registry, or all those whose addresses are in a range, as in Docker's `insecure-registries`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InsecureRegistry {
    /// `host[:port]`.
    Named(String),
    /// The addresses that begin with the first `length` bits of this one.
    Range { address: IpAddr, length: u8 },
}

/// A server that has copies of a registry's images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The registry that it mirrors, `docker.io` for Docker Hub.
    pub(super) registry: String,
    /// Without a slash at its end.
    pub(super) url: String,
    /// `host[:port]` of the URL.
    pub(super) host: String,
}

/// A setting is not what it should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}")]
pub struct RegistrySettingError {
    /// The form that was expected.
    pub expected: &'static str,
}

impl InsecureRegistry {
    pub(super) fn has(&self, address: IpAddr) -> bool {
        let Self::Range {
            address: range,
            length,
        } = self
        else {
            return false;
        };
        // The bits of both, from the highest on.
        let (own, other) = match (range, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (u128::from(own.to_bits()) << 96, u128::from(other.to_bits()) << 96)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits(), other.to_bits()),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        (own ^ other).leading_zeros() >= u32::from(*length)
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
        let refused = RegistrySettingError {
            expected: "host[:port] without a scheme or path, or a range of addresses such as 10.0.0.0/8",
        };
        let Some((address, length)) = text.split_once('/') else {
            let is_host = !text.is_empty() && !text.contains(char::is_whitespace);
            return if is_host {
                Ok(Self::Named(text.to_owned()))
            } else {
                Err(refused)
            };
        };
        match (address.parse::<IpAddr>(), length.parse::<u8>()) {
            (Ok(address), Ok(length)) if length <= if address.is_ipv4() { 32 } else { 128 } => {
                Ok(Self::Range { address, length })
            }
            _ => Err(refused),
        }
    }
}

impl Mirror {
    /// The address that repositories follow. A registry that mirrors others in projects of its own, like Harbor, has their
    /// images below `/v2/PROJECT`.
    pub(super) fn repositories(&self) -> String {
        match self.url.contains("/v2/") {
            true => self.url.clone(),
            false => format!("{}/v2", self.url),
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
        let refused = || RegistrySettingError {
            expected: "http[s]://HOST[:PORT][/PATH] without a login, or REGISTRY= and such an address",
        };
        let (registry, address) = match text.split_once('=') {
            Some((registry, address)) if !registry.contains("://") => (registry, address),
            _ => ("docker.io", text),
        };
        let named: Reference = format!("{registry}/x").parse().map_err(|_unreadable| refused())?;
        if !named.registry().eq_ignore_ascii_case(registry) && registry != "index.docker.io" {
            return Err(refused());
        }
        let url = Url::parse(address).map_err(|_unreadable| refused())?;
        let is_plain = url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none();
        if !is_plain || !matches!(url.scheme(), "http" | "https") {
            return Err(refused());
        }
        Ok(Self {
            registry: named.registry().to_owned(),
            host: host_of(&url),
            url: url.as_str().trim_end_matches('/').to_owned(),
        })
    }
}

/// `host[:port]`, the port only if it is not the scheme's own.
pub(super) fn host_of(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// The part of `host[:port]` before the port, without brackets.
pub(super) fn name_of(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Is `host[:port]` on the loopback device, by its name or address alone?
pub(super) fn is_loopback(host: &str) -> bool {
    let name = name_of(host);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_of_docker_hub_unless_they_say_otherwise() {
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
    fn ranges_have_the_addresses_that_begin_alike() {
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
                range.has(address.parse().expect(address)),
                expect,
                "{range:?} {address}"
            );
        }
        for bad in ["", "a b", "http://x", "10.0.0.0/33", "x/8", "registry/path"] {
            assert!(bad.parse::<InsecureRegistry>().is_err(), "{bad}");
        }
    }
}
