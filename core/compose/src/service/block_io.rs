//! Reads `blkio_config`. Whether the devices exist is only checked when a node creates the container.

use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::model::{BlockIo, DeviceIo};

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>) -> BlockIo {
    let mut io = BlockIo::default();
    for (key, inner) in reader.entries(field, keys::BLOCK_IO) {
        if key == "weight" {
            io.weight = weight(reader, &inner);
            continue;
        }
        for item in reader.list(&inner) {
            let Some((path, amount)) = read_device(reader, &item, key) else {
                continue;
            };
            let device = io.devices.entry(path).or_default();
            match (key, amount) {
                (_, DeviceSetting::Weight(weight)) => device.weight = weight,
                ("device_read_bps", DeviceSetting::Rate(rate)) => device.read_bps = rate,
                ("device_read_iops", DeviceSetting::Rate(rate)) => device.read_iops = rate,
                ("device_write_bps", DeviceSetting::Rate(rate)) => device.write_bps = rate,
                // The only remaining key is `device_write_iops`.
                (_, DeviceSetting::Rate(rate)) => device.write_iops = rate,
            }
        }
    }
    io.devices.retain(|_, device| *device != DeviceIo::default());
    io
}

/// A per-device setting. As in Docker, zero means unset.
enum DeviceSetting {
    Weight(Option<u16>),
    Rate(Option<u64>),
}

/// Reads an item with `path` and either `weight` or `rate`.
fn read_device(reader: &mut Reader<'_>, field: &Field<'_>, list: &str) -> Option<(String, DeviceSetting)> {
    let (keys, amount) = match list {
        "weight_device" => (keys::DEVICE_WEIGHT, "weight"),
        _ => (keys::DEVICE_RATE, "rate"),
    };
    let mut path = None;
    let mut setting = None;
    for (key, inner) in reader.entries(field, keys) {
        match key {
            "path" => path = reader.text(&inner),
            "weight" => setting = Some(DeviceSetting::Weight(weight(reader, &inner))),
            // The only remaining key is `rate`.
            _ => {
                let rate = if list.ends_with("_bps") {
                    reader.bytes(&inner).map(|bytes| bytes.0)
                } else {
                    reader.parsed(&inner, "a number of operations per second")
                };
                setting = Some(DeviceSetting::Rate(rate.filter(|rate| *rate != 0)));
            }
        }
    }
    for key in ["path", amount] {
        if field.is_mapping() && field.node.get(key).is_none() {
            reader.error(field, format!("expected path and {amount}, found no {key}"));
        }
    }
    path.zip(setting)
}

fn weight(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<u16> {
    let weight = reader.parsed(field, "a weight from 10 to 1000");
    weight.filter(|weight| *weight != 0)
}
