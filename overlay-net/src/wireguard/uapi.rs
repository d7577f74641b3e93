//! A client for WireGuard's text configuration protocol (UAPI), with one request per connection.
//!
//! The device may be another version or broken, so responses are limited in time and length, and unknown
//! lines are ignored.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::device::{DeviceInfo, PeerUpdate};
use super::key::{from_hex, hex};
use super::{PrivateKey, PublicKey};

/// Read and write timeout. Kept short because the engine's thread blocks meanwhile; a response normally takes
/// under a millisecond.
const IO_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum response length: twice that of a device with 100 peers of 100 addresses each.
const MAX_RESPONSE_LEN: u64 = 2 << 20;

/// Configures a device.
pub(super) fn set(socket: &Path, own: Option<(&PrivateKey, u16)>, peers: &[PeerUpdate]) -> io::Result<()> {
    call(socket, &request(own, peers)).map(drop)
}

/// Reads a device's state.
pub(super) fn get(socket: &Path) -> io::Result<DeviceInfo> {
    Ok(parse_response(&call(socket, "get=1\n\n")?))
}

fn request(own: Option<(&PrivateKey, u16)>, peers: &[PeerUpdate]) -> String {
    let mut text = "set=1\n".to_owned();
    if let Some((key, port)) = own {
        text += &format!("private_key={}\nlisten_port={port}\n", hex(key.bytes()));
    }
    for peer in peers {
        text += &format!("public_key={}\n", hex(&peer.key.0));
        if peer.remove {
            text += "remove=true\n";
        }
        if let Some(endpoint) = peer.endpoint {
            text += &format!("endpoint={endpoint}\n");
        }
        let sign = if peer.withdraw { "-" } else { "" };
        for address in &peer.addresses {
            let length = if address.is_ipv4() { 32 } else { 128 };
            text += &format!("allowed_ip={sign}{address}/{length}\n");
        }
    }
    text + "\n"
}

/// Sends a request and returns the response if it reports success. A response ends with an empty line.
fn call(socket: &Path, request_text: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(request_text.as_bytes())?;
    let mut response = Vec::new();
    let mut part = [0; 4096];
    while !response.ends_with(b"\n\n") {
        let length = stream.read(&mut part)?;
        response.extend_from_slice(part.get(..length).unwrap_or_default());
        if length == 0 || response.len() as u64 > MAX_RESPONSE_LEN {
            return Err(io::Error::other("incomplete response from the userspace device"));
        }
    }
    let response = String::from_utf8(response).map_err(io::Error::other)?;
    let errno = response.lines().find_map(|line| line.strip_prefix("errno="));
    match errno.and_then(|errno| errno.parse::<i32>().ok()) {
        Some(0) => Ok(response),
        Some(errno) => Err(io::Error::from_raw_os_error(errno.saturating_abs())),
        None => Err(io::Error::other(
            "the response of the userspace device has no errno",
        )),
    }
}

fn parse_response(response: &str) -> DeviceInfo {
    let mut info = DeviceInfo::default();
    let mut peer = None;
    for (name, value) in response.lines().filter_map(|line| line.split_once('=')) {
        match name {
            "private_key" => {
                info.key = from_hex(value).map(|key| PrivateKey::from_bytes(key).public());
            }
            "listen_port" => info.port = value.parse().unwrap_or_default(),
            "public_key" => {
                peer = from_hex(value).map(PublicKey);
                info.peers.extend(peer.map(|key| (key, Default::default())));
            }
            _ => {
                let peer = peer.and_then(|key| info.peers.get_mut(&key));
                let Some(peer) = peer else {
                    continue;
                };
                match name {
                    "endpoint" => peer.endpoint = value.parse::<SocketAddr>().ok(),
                    "allowed_ip" => peer.addresses.extend(parse_host(value)),
                    "last_handshake_time_sec" => {
                        let seconds = value.parse().ok().filter(|seconds| *seconds > 0);
                        peer.handshake = seconds.and_then(|seconds| {
                            SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
                        });
                    }
                    _ => {}
                }
            }
        }
    }
    info
}

/// Parses a /32 or /128 range. Wider ranges are not ours.
fn parse_host(range: &str) -> Option<IpAddr> {
    let (address, length) = range.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let whole = if address.is_ipv4() { "32" } else { "128" };
    (length == whole).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::super::device::PeerUpdate;
    use super::{PrivateKey, PublicKey, hex, parse_response, request};
    use proptest::prelude::*;

    #[test]
    fn encodes_set_request() {
        let key = PrivateKey::from_bytes([7; 32]);
        let peer = |remove| PeerUpdate {
            key: PublicKey([0xab; 32]),
            remove,
            withdraw: false,
            endpoint: (!remove).then(|| "[2001:db8::3]:51877".parse().unwrap()),
            addresses: if remove {
                Vec::new()
            } else {
                vec!["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()]
            },
        };
        let text = request(Some((&key, 51877)), &[peer(false), peer(true)]);
        let own = "07".repeat(32);
        let other = "ab".repeat(32);
        let expect = format!(
            "set=1\nprivate_key={own}\nlisten_port=51877\npublic_key={other}\nendpoint=[2001:db8::3]:51877\n\
             allowed_ip=10.0.0.2/32\nallowed_ip=fd00::2/128\npublic_key={other}\nremove=true\n\n"
        );
        assert_eq!(text, expect);
    }

    #[test]
    fn parses_get_response() {
        let key = PrivateKey::from_bytes([7; 32]);
        let response = format!(
            "private_key={}\nlisten_port=7\nfwmark=0\npublic_key={}\nendpoint=192.0.2.3:9\n\
             last_handshake_time_sec=12\nlast_handshake_time_nsec=5\nallowed_ip=10.0.0.2/32\nallowed_ip=10.0.0.0/8\n\
             public_key={}\nlast_handshake_time_sec=0\nerrno=0\n\n",
            hex(key.bytes()),
            "01".repeat(32),
            "02".repeat(32)
        );
        let info = parse_response(&response);
        assert_eq!((info.key, info.port), (Some(key.public()), 7));
        let peer = &info.peers[&PublicKey([1; 32])];
        assert_eq!(peer.endpoint, Some("192.0.2.3:9".parse().unwrap()));
        assert_eq!(peer.addresses, ["10.0.0.2".parse().unwrap()].into());
        assert!(peer.handshake.is_some() && info.peers[&PublicKey([2; 32])].handshake.is_none());
    }

    proptest! {
        #[test]
        fn any_text_is_an_answer(text in "((public_key|endpoint|allowed_ip|last_handshake_time_sec|x)=[ -~]{0,70}\n){0,9}") {
            let info = parse_response(&text);
            prop_assert!(info.peers.len() <= 9);
        }
    }
}
