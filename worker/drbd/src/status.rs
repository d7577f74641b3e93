//! Reads a device's state from `/proc/drbd`, which needs no process and never waits for a disk.

use crate::Resource;
use shoal_core::data::mirror::protocol::{Device, Disk, Link};
use std::{fs, io};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub device: Device,
    /// The percentage of a running resynchronisation.
    pub progress: Option<u32>,
}

impl Resource {
    /// Returns `None` if the device is not configured.
    pub fn status(&self) -> io::Result<Option<Status>> {
        match fs::read_to_string("/proc/drbd") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(parse(&text?, self.minor())),
        }
    }

    /// Returns whether the kernel refuses to open the device for writing. That ends shortly after DRBD reports the primary role.
    pub fn is_read_only(&self) -> bool {
        fs::read_to_string(format!("/sys/block/drbd{}/ro", self.minor())).is_ok_and(|flag| flag.trim() == "1")
    }

    /// Returns the size of the device.
    pub fn size(&self) -> u64 {
        block_size(&self.device())
    }
}

pub(crate) fn block_size(device: &str) -> u64 {
    let sectors =
        fs::read_to_string(format!("{}/size", device.replace("/dev", "/sys/block"))).unwrap_or_default();
    sectors.trim().parse().map_or(0, |it: u64| it * 512)
}

/// Finds a device in the text of `/proc/drbd`.
pub fn parse(text: &str, minor: u32) -> Option<Status> {
    let own = text
        .split_once(&format!("\n{minor}: cs:"))?
        .1
        .split(": cs:")
        .next()?;
    let mut words = own.lines().next()?.split_whitespace();
    let link = match words.next()? {
        "StandAlone" => Link::StandAlone,
        "Connected" | "VerifyS" | "VerifyT" => Link::Connected,
        it if it.contains("Sync") || it.contains("BitMap") => Link::Syncing,
        _ => Link::Connecting,
    };
    let is_primary = words.next()?.starts_with("ro:Primary");
    let (own_disk, peer) = words.next()?.strip_prefix("ds:")?.split_once('/')?;
    let device = Device {
        is_primary,
        link,
        disk: disk(own_disk),
        peer: disk(peer),
        is_suspended: words.last()?.starts_with('s'),
    };
    Some(Status {
        device,
        progress: own
            .split_once("sync'ed:")
            .and_then(|it| it.1.split('.').next()?.trim().parse().ok()),
    })
}

fn disk(word: &str) -> Disk {
    match word {
        "Diskless" | "Failed" => Disk::Diskless,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => Disk::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "version: 8.4.11
7800: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----
7801: cs:Unconfigured
7802: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r-----
\t[>....] sync'ed:  7.5% (9/10)K";

    #[test]
    fn each_device_has_only_its_own_lines() {
        let device = Device {
            is_primary: true,
            link: Link::StandAlone,
            disk: Disk::UpToDate,
            peer: Disk::Unknown,
            is_suspended: true,
        };
        assert_eq!(
            parse(TEXT, 7800),
            Some(Status {
                device,
                progress: None
            })
        );
        assert_eq!(parse(TEXT, 7801).or(parse(TEXT, 800)), None);
        assert_eq!(parse(TEXT, 7802).unwrap().progress, Some(7));
    }

    proptest::proptest! {
        #[test]
        fn damaged_text_never_shows_a_current_disk(at in 0..TEXT.len(), noise in ".{0,6}") {
            let (start, end) = TEXT.split_at(at);
            assert!(parse(&format!("{start}{noise}{end}"), 7802).is_none_or(|it| it.device.disk != Disk::UpToDate));
        }
    }
}
