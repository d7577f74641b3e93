//! The host's upstream resolvers, from its current resolv.conf.
//!
//! The file is checked when a query is forwarded, at most a few times a second, so it needs no watcher.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Read as _;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The DNS port.
pub(super) const PORT: u16 = 53;
/// Maximum number of resolvers, as in libc.
pub(super) const MAX_SERVERS: usize = 3;
/// Maximum number of bytes read from the file.
const MAX_FILE_LEN: u64 = 64 << 10;
/// Minimum interval between checks of the file.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The host's resolvers.
#[derive(Debug)]
pub(super) struct HostResolvers {
    path: PathBuf,
    cache: RefCell<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    checked_at: Option<Instant>,
    /// The file's metadata when it was read.
    stamp: Option<FileStamp>,
    servers: Rc<[SocketAddr]>,
}

#[derive(Debug, PartialEq, Eq)]
struct FileStamp {
    device: u64,
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl HostResolvers {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            cache: RefCell::default(),
        }
    }

    /// Returns the current resolvers, which may be none.
    pub(super) fn current(&self, now: Instant) -> Rc<[SocketAddr]> {
        let mut cache = self.cache.borrow_mut();
        if cache
            .checked_at
            .is_none_or(|then| now.saturating_duration_since(then) >= CHECK_INTERVAL)
        {
            cache.checked_at = Some(now);
            let stamp = stamp(&self.path);
            if stamp.is_none() || stamp != cache.stamp {
                cache.servers = read(&self.path).into();
                cache.stamp = stamp;
            }
        }
        Rc::clone(&cache.servers)
    }
}

fn stamp(path: &Path) -> Option<FileStamp> {
    let metadata = fs::metadata(path).ok()?;
    Some(FileStamp {
        device: metadata.dev(),
        inode: metadata.ino(),
        size: metadata.size(),
        changed: (metadata.mtime(), metadata.mtime_nsec()),
    })
}

fn read(path: &Path) -> Vec<SocketAddr> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_LEN).read_to_end(&mut text));
    if let Err(error) = read {
        tracing::warn!(%error, path = %path.display(), "cannot read the host's resolv.conf");
    }
    parse(&String::from_utf8_lossy(&text))
}

/// Parses the `nameserver` lines of a resolv.conf.
fn parse(text: &str) -> Vec<SocketAddr> {
    let mut servers = Vec::new();
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        if words.next() != Some("nameserver") {
            continue;
        }
        if let Some(server) = words.next().and_then(parse_server)
            && servers.len() < MAX_SERVERS
        {
            servers.push(server);
        }
    }
    servers
}

/// Parses an address, with an optional IPv6 zone.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, link)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, PORT));
    };
    let address: Ipv6Addr = address.parse().ok()?;
    let by_name = || {
        if link.contains('/') || link.starts_with('.') {
            return None;
        }
        let index = fs::read_to_string(format!("/sys/class/net/{link}/ifindex")).ok()?;
        index.trim().parse().ok()
    };
    let link = link.parse().ok().or_else(by_name)?;
    Some(SocketAddrV6::new(address, PORT, 0, link).into())
}

#[cfg(test)]
mod tests {
    use super::{CHECK_INTERVAL, HostResolvers, parse};
    use proptest::prelude::*;
    use std::time::Instant;

    #[test]
    fn parses_nameserver_lines() {
        for (text, expect) in [
            ("", ""),
            ("# nameserver 192.0.2.1\nsearch a b\noptions ndots:5\n", ""),
            ("nameserver 127.0.0.53\n", "127.0.0.53:53"),
            (
                " nameserver\t192.0.2.1 # first\nnameserver ::1",
                "192.0.2.1:53 [::1]:53",
            ),
            (
                "nameserver one\nnameserver\nnameserver fe80::1%7",
                "[fe80::1%7]:53",
            ),
            ("nameserver fe80::1%no/../such", ""),
            (
                "nameserver 1.0.0.1\nnameserver 1.0.0.2\nnameserver 1.0.0.3\nnameserver 1.0.0.4",
                "1.0.0.1:53 1.0.0.2:53 1.0.0.3:53",
            ),
        ] {
            let found: Vec<_> = parse(text).iter().map(ToString::to_string).collect();
            assert_eq!(found.join(" "), expect, "{text}");
        }
    }

    #[test]
    fn a_changed_file_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        let resolvers = HostResolvers::new(&path);
        let start = Instant::now();
        assert!(resolvers.current(start).is_empty());
        std::fs::write(&path, "nameserver 192.0.2.1\n").unwrap();
        assert!(resolvers.current(start).is_empty(), "the cache is still fresh");
        assert_eq!(resolvers.current(start + CHECK_INTERVAL).len(), 1);
        std::fs::write(&path, "nameserver 192.0.2.1\nnameserver 192.0.2.2\n").unwrap();
        assert_eq!(resolvers.current(start + CHECK_INTERVAL * 2).len(), 2);
        std::fs::remove_file(&path).unwrap();
        assert!(resolvers.current(start + CHECK_INTERVAL * 3).is_empty());
    }

    proptest! {
        #[test]
        fn any_text_has_few_servers(text in "\\PC*") {
            prop_assert!(parse(&text).len() <= 3);
        }
    }
}
