//! Block I/O weights and limits, by device number.
//!
//! Only [`block_devices`] inspects the host. `shoal-spawn` maps the result to cgroup files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use oci_spec::runtime as oci;
use rustix::fs::{major, minor};

use super::resources::require_controller;
use super::{Inputs, SpecError};
use crate::container::limits::DeviceIo;
use crate::container::spec::ContainerSpec;
use crate::host::CgroupVersion;

/// Returns the major and minor number of each device that `spec` limits.
pub fn block_devices(spec: &ContainerSpec) -> Result<BTreeMap<PathBuf, (u32, u32)>, SpecError> {
    let mut numbers = BTreeMap::new();
    for (index, device) in spec.limits.block_io.devices.iter().enumerate() {
        let path = device.path.display();
        let spec_error = |message| SpecError::new(format!("limits.block_io.devices[{index}]"), message);
        let metadata = fs::metadata(&device.path).map_err(|error| {
            spec_error(format!(
                "{path}: {error}; a disk must be there on every node that runs the service: constrain \
                 the service to nodes that have it"
            ))
        })?;
        if !metadata.file_type().is_block_device() {
            return Err(spec_error(format!(
                "expected a disk, found {path}, which is not a block device"
            )));
        }
        let major = major(metadata.rdev());
        let minor = minor(metadata.rdev());
        if Path::new(&format!("/sys/dev/block/{major}:{minor}/partition")).exists() {
            return Err(spec_error(format!(
                "{path} is a partition, but the kernel only limits whole disks: use the disk instead"
            )));
        }
        numbers.insert(device.path.clone(), (major, minor));
    }
    Ok(numbers)
}

pub(super) fn build(inputs: &Inputs<'_>) -> Result<Option<oci::LinuxBlockIo>, SpecError> {
    let config = &inputs.spec.limits.block_io;
    let controller = match inputs.host.cgroups.version {
        CgroupVersion::V2 => "io",
        CgroupVersion::V1 | CgroupVersion::Hybrid => "blkio",
    };
    let is_limited = |io: &DeviceIo| {
        let limits = [io.read_bps, io.write_bps, io.read_iops, io.write_iops];
        limits.iter().any(Option::is_some)
    };
    if config.devices.iter().any(is_limited) {
        require_controller(inputs.host, "limits.block_io", controller)?;
    } else if !inputs.host.cgroups.has(controller) {
        // The host has no I/O controller and only weights were requested. Ignore them, as is done when the
        // I/O scheduler does not support weights.
        return Ok(None);
    }
    let numbers = |io: &DeviceIo| {
        let entry = inputs.paths.block_devices.get(&io.path);
        entry.map(|(major, minor)| (i64::from(*major), i64::from(*minor)))
    };
    let limits = |limit: fn(&DeviceIo) -> Option<u64>| {
        let devices = config.devices.iter().filter_map(|io| {
            let (major, minor) = numbers(io)?;
            let rate = limit(io)?;
            let device = oci::LinuxThrottleDeviceBuilder::default()
                .major(major)
                .minor(minor);
            device.rate(rate).build().ok()
        });
        Some(devices.collect::<Vec<_>>()).filter(|devices| !devices.is_empty())
    };
    let weights = config.devices.iter().filter_map(|io| {
        let (major, minor) = numbers(io)?;
        let weight = io.weight?;
        let device = oci::LinuxWeightDeviceBuilder::default().major(major).minor(minor);
        device.weight(weight).build().ok()
    });
    let weights = Some(weights.collect::<Vec<_>>()).filter(|devices| !devices.is_empty());
    let mut block_io = oci::LinuxBlockIo::default();
    block_io
        .set_weight(config.weight)
        .set_weight_device(weights)
        .set_throttle_read_bps_device(limits(|io| io.read_bps))
        .set_throttle_write_bps_device(limits(|io| io.write_bps))
        .set_throttle_read_iops_device(limits(|io| io.read_iops))
        .set_throttle_write_iops_device(limits(|io| io.write_iops));
    Ok((block_io != oci::LinuxBlockIo::default()).then_some(block_io))
}
