//! Parses WireGuard's configuration protocol (<https://www.wireguard.com/xplatform/>).
//!
//! A request consists of `key=value` lines and ends with an empty line. It is validated completely before any
//! of it is applied. Pure; `device` serves it on a Unix socket.

use std::net::SocketAddr;

use crate::allowed::Range;
use crate::key::Key;

pub use crate::allowed::RangeError;

/// Maximum request length. 10,000 allowed IPs take a third of it.
pub const MAX_REQUEST_LEN: usize = 1 << 20;

/// A UAPI request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Reads the settings and the peers' state.
    Get,
    /// Changes settings.
    Set(Settings),
}

/// Changes to a device. Omitted settings keep their values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The device's private key. All zeros remove it.
    pub private_key: Option<Key>,
    /// The UDP port. Zero picks a free one.
    pub listen_port: Option<u16>,
    /// The firewall mark. Zero removes it.
    pub fwmark: Option<u32>,
    /// Whether to remove peers that are not listed.
    pub replace_peers: bool,
    /// The peer changes, in order.
    pub peers: Vec<PeerSettings>,
}

/// Changes to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerSettings {
    /// The peer's public key.
    pub public_key: Key,
    /// Whether to remove the peer.
    pub remove: bool,
    /// Whether to skip the peer if it does not exist.
    pub update_only: bool,
    /// The preshared key. All zeros remove it.
    pub preshared_key: Option<Key>,
    /// The peer's address.
    pub endpoint: Option<SocketAddr>,
    /// The keepalive interval in seconds. Zero disables it.
    pub persistent_keepalive_interval: Option<u16>,
    /// Whether to remove allowed IPs that are not listed.
    pub replace_allowed_ips: bool,
    /// The allowed IP changes, in order.
    pub allowed_ips: Vec<AllowedIp>,
}

/// A change to a peer's allowed IPs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedIp {
    /// Assigns the range to this peer, removing it from any other.
    Add(Range),
    /// Removes the range from this peer.
    Remove(Range),
}

impl AllowedIp {
    pub(crate) fn range(&self) -> Range {
        match self {
            Self::Add(range) | Self::Remove(range) => *range,
        }
    }
}

/// An invalid request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UapiError {
    /// The first line is not a known operation.
    #[error("expected `get=1` or `set=1`, found `{0}`")]
    Operation(String),
    /// A line is malformed, has an unknown key, or has a peer's key before any `public_key`.
    #[error("expected a setting of WireGuard's UAPI, found `{0}`")]
    Line(String),
    /// The value of this key is invalid.
    #[error("invalid value for `{0}`")]
    Value(String),
}

impl Request {
    /// Parses a request without its terminating empty line.
    pub fn parse(text: &str) -> Result<Self, UapiError> {
        let mut lines = text.lines();
        match lines.next() {
            Some("get=1") => Ok(Self::Get),
            Some("set=1") => {
                let mut settings = Settings::default();
                for line in lines {
                    settings.parse_line(line)?;
                }
                Ok(Self::Set(settings))
            }
            other => Err(UapiError::Operation(excerpt(other.unwrap_or_default()))),
        }
    }
}

impl Settings {
    fn parse_line(&mut self, line: &str) -> Result<(), UapiError> {
        let (key, value) = line
            .split_once('=')
            .ok_or_else(|| UapiError::Line(excerpt(line)))?;
        let wrong = || UapiError::Value(key.to_owned());
        match (key, self.peers.last_mut()) {
            ("public_key", _) => {
                let public_key = value.parse().map_err(|_no_key| wrong())?;
                self.peers.push(PeerSettings::new(public_key));
            }
            ("private_key", None) => self.private_key = Some(value.parse().map_err(|_no_key| wrong())?),
            ("listen_port", None) => self.listen_port = Some(value.parse().map_err(|_no_port| wrong())?),
            ("fwmark", None) => self.fwmark = Some(value.parse().map_err(|_no_number| wrong())?),
            ("replace_peers", None) => self.replace_peers = flag(value).ok_or_else(wrong)?,
            (_, Some(peer)) => peer.parse_line(key, value).ok_or_else(|| match key {
                "remove"
                | "update_only"
                | "preshared_key"
                | "endpoint"
                | "persistent_keepalive_interval"
                | "replace_allowed_ips"
                | "allowed_ip"
                | "protocol_version" => wrong(),
                _ => UapiError::Line(excerpt(line)),
            })?,
            (_, None) => return Err(UapiError::Line(excerpt(line))),
        }
        Ok(())
    }
}

impl PeerSettings {
    /// Creates settings that change nothing about the peer.
    pub fn new(public_key: Key) -> Self {
        Self {
            public_key,
            remove: false,
            update_only: false,
            preshared_key: None,
            endpoint: None,
            persistent_keepalive_interval: None,
            replace_allowed_ips: false,
            allowed_ips: Vec::new(),
        }
    }

    fn parse_line(&mut self, key: &str, value: &str) -> Option<()> {
        match key {
            "remove" => self.remove = flag(value)?,
            "update_only" => self.update_only = flag(value)?,
            "preshared_key" => self.preshared_key = Some(value.parse().ok()?),
            "endpoint" => self.endpoint = Some(value.parse().ok()?),
            "persistent_keepalive_interval" => self.persistent_keepalive_interval = Some(value.parse().ok()?),
            "replace_allowed_ips" => self.replace_allowed_ips = flag(value)?,
            "allowed_ip" => {
                let change = match value.strip_prefix('-') {
                    Some(range) => AllowedIp::Remove(range.parse().ok()?),
                    None => AllowedIp::Add(value.trim_start_matches('+').parse().ok()?),
                };
                self.allowed_ips.push(change);
            }
            "protocol_version" => return (value == "1").then_some(()),
            _ => return None,
        }
        Some(())
    }
}

fn flag(value: &str) -> Option<bool> {
    // The specification has no `false`, and wireguard-go rejects it too.
    (value == "true").then_some(true)
}

/// Truncates client input for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(60).collect()
}

#[cfg(test)]
mod tests {
    use super::{AllowedIp, PeerSettings, Request, Settings, UapiError};
    use crate::key::Key;
    use proptest::prelude::*;

    #[test]
    fn parses_settings_in_order() {
        let one = Key([1; 32]);
        let other = Key([2; 32]);
        let text = format!(
            "set=1\nprivate_key={one}\nlisten_port=51877\nfwmark=7\nreplace_peers=true\npublic_key={other}\n\
             preshared_key={one}\nendpoint=[fd00::1]:51877\npersistent_keepalive_interval=25\n\
             replace_allowed_ips=true\nallowed_ip=10.1.2.3/32\nallowed_ip=-10.1.2.4/32\npublic_key={one}\nremove=true",
            one = one.to_hex(),
            other = other.to_hex()
        );
        let expect = Settings {
            private_key: Some(one.clone()),
            listen_port: Some(51877),
            fwmark: Some(7),
            replace_peers: true,
            peers: vec![
                PeerSettings {
                    preshared_key: Some(one.clone()),
                    endpoint: Some("[fd00::1]:51877".parse().unwrap()),
                    persistent_keepalive_interval: Some(25),
                    replace_allowed_ips: true,
                    allowed_ips: vec![
                        AllowedIp::Add("10.1.2.3/32".parse().unwrap()),
                        AllowedIp::Remove("10.1.2.4/32".parse().unwrap()),
                    ],
                    ..PeerSettings::new(other)
                },
                PeerSettings {
                    remove: true,
                    ..PeerSettings::new(one)
                },
            ],
        };
        assert_eq!(Request::parse(&text), Ok(Request::Set(expect)));
        assert_eq!(Request::parse("get=1"), Ok(Request::Get));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        let key = "11".repeat(32);
        for (text, expect) in [
            (String::new(), "`get=1`"),
            ("set=2".to_owned(), "`set=2`"),
            ("set=1\nlisten_port=70000".to_owned(), "`listen_port`"),
            ("set=1\nprivate_key=11".to_owned(), "`private_key`"),
            ("set=1\nendpoint=1.2.3.4:5".to_owned(), "`endpoint=1.2.3.4:5`"),
            ("set=1\nnonsense".to_owned(), "`nonsense`"),
            (
                format!("set=1\npublic_key={key}\nlisten_port=1"),
                "`listen_port=1`",
            ),
            (
                format!("set=1\npublic_key={key}\nallowed_ip=1.2.3.4/40"),
                "`allowed_ip`",
            ),
            (
                format!("set=1\npublic_key={key}\nendpoint=example.com:1"),
                "`endpoint`",
            ),
            (format!("set=1\npublic_key={key}\nremove=maybe"), "`remove`"),
        ] {
            let error: UapiError = Request::parse(&text).unwrap_err();
            assert!(error.to_string().contains(expect), "{text:?}: {error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_request_or_an_error(text in "(set=1\n|get=1\n)?([a-z_]{0,12}=?[-+0-9a-f./:\\[\\]]{0,70}\n){0,8}") {
            drop(Request::parse(&text));
        }
    }
}
