//! Translates block I/O weights and limits into cgroup file writes.
//!
//! `libcgroups` is not used because it lacks per-device weights on v1, and on v2 it scales weights in an
//! integer type that is too small.

use oci_spec::runtime::{LinuxBlockIo, LinuxThrottleDevice};

/// The file names for one cgroup version.
struct FileNames {
    /// Candidate weight files, in order of preference.
    weight: &'static [&'static str],
    weight_device: &'static [&'static str],
    /// Limit files, each with the prefix of its value.
    limits: [(&'static str, &'static str); 4],
}

const V1: FileNames = FileNames {
    weight: &["blkio.weight", "blkio.bfq.weight"],
    weight_device: &["blkio.weight_device", "blkio.bfq.weight_device"],
    limits: [
        ("blkio.throttle.read_bps_device", ""),
        ("blkio.throttle.write_bps_device", ""),
        ("blkio.throttle.read_iops_device", ""),
        ("blkio.throttle.write_iops_device", ""),
    ],
};

const V2: FileNames = FileNames {
    weight: &["io.bfq.weight", SCALED_WEIGHT_FILE],
    weight_device: &["io.bfq.weight", SCALED_WEIGHT_FILE],
    limits: [
        ("io.max", "rbps="),
        ("io.max", "wbps="),
        ("io.max", "riops="),
        ("io.max", "wiops="),
    ],
};

/// The weight file whose range is 1 to 10000, so that weights must be scaled.
const SCALED_WEIGHT_FILE: &str = "io.weight";

/// Returns the (file, value) pairs to write, in order. As in Docker, weights are skipped if the kernel does
/// not support them.
pub(super) fn files(
    io: &LinuxBlockIo,
    v2: bool,
    exists: impl Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let names = if v2 { V2 } else { V1 };
    let first_existing = |files: &[&'static str]| files.iter().copied().find(|file| exists(file));
    let mut writes = Vec::new();
    if let (Some(file), Some(weight)) = (first_existing(names.weight), io.weight()) {
        writes.push((file, scale_weight(file, weight).to_string()));
    }
    for device in io.weight_device().iter().flatten() {
        if let (Some(file), Some(weight)) = (first_existing(names.weight_device), device.weight()) {
            let weight = scale_weight(file, weight);
            writes.push((file, format!("{}:{} {weight}", device.major(), device.minor())));
        }
    }
    let throttles = [
        io.throttle_read_bps_device(),
        io.throttle_write_bps_device(),
        io.throttle_read_iops_device(),
        io.throttle_write_iops_device(),
    ];
    for ((file, key), devices) in names.limits.into_iter().zip(throttles) {
        let line = |device: &LinuxThrottleDevice| {
            format!("{}:{} {key}{}", device.major(), device.minor(), device.rate())
        };
        writes.extend(devices.iter().flatten().map(|device| (file, line(device))));
    }
    writes
}

/// Scales a weight from 10..=1000 to 1..=10000 if `file` requires it, as runc does.
fn scale_weight(file: &str, weight: u16) -> u64 {
    let weight = u64::from(weight);
    match file {
        SCALED_WEIGHT_FILE => 1 + weight.saturating_sub(10) * 9999 / 990,
        _ => weight,
    }
}

#[cfg(test)]
mod tests {
    use oci_spec::runtime::{LinuxBlockIo, LinuxThrottleDeviceBuilder, LinuxWeightDeviceBuilder};

    use super::files;

    fn block_io() -> LinuxBlockIo {
        let rate = |rate: u64| {
            let device = LinuxThrottleDeviceBuilder::default().major(8).minor(16);
            Some(vec![device.rate(rate).build().unwrap()])
        };
        let weight = LinuxWeightDeviceBuilder::default().major(8).minor(0);
        let weight = weight.weight(1000_u16).build().unwrap();
        let mut io = LinuxBlockIo::default();
        io.set_weight(Some(500))
            .set_weight_device(Some(vec![weight]))
            .set_throttle_read_bps_device(rate(1))
            .set_throttle_write_bps_device(rate(2))
            .set_throttle_read_iops_device(rate(3))
            .set_throttle_write_iops_device(rate(4));
        io
    }

    fn check(v2: bool, existing: &[&str], expect: &[&str]) {
        let found = files(&block_io(), v2, |file| existing.contains(&file));
        let found: Vec<_> = found
            .iter()
            .map(|(file, value)| format!("{file} {value}"))
            .collect();
        assert_eq!(found, expect, "{existing:?}");
    }

    #[test]
    fn selects_files_by_cgroup_version_and_scheduler() {
        let limits_v1 = [
            "blkio.throttle.read_bps_device 8:16 1",
            "blkio.throttle.write_bps_device 8:16 2",
            "blkio.throttle.read_iops_device 8:16 3",
            "blkio.throttle.write_iops_device 8:16 4",
        ];
        check(false, &[], &limits_v1);
        let weights = ["blkio.bfq.weight 500", "blkio.bfq.weight_device 8:0 1000"];
        check(
            false,
            &["blkio.bfq.weight", "blkio.bfq.weight_device"],
            &[&weights[..], &limits_v1].concat(),
        );
        let limits_v2 = [
            "io.max 8:16 rbps=1",
            "io.max 8:16 wbps=2",
            "io.max 8:16 riops=3",
            "io.max 8:16 wiops=4",
        ];
        check(
            true,
            &["io.weight"],
            &[&["io.weight 4950", "io.weight 8:0 10000"][..], &limits_v2].concat(),
        );
        check(
            true,
            &["io.weight", "io.bfq.weight"],
            &[&["io.bfq.weight 500", "io.bfq.weight 8:0 1000"][..], &limits_v2].concat(),
        );
    }
}
