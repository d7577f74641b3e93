//! The `Blkio…` keys: block I/O weights and limits.

use crate::{Fields, ReadError};
use serde_json::{Value, json};
use shoal_core::model::{BlockIo, DeviceIo};

/// A per-device setting, which Docker keeps as a list of paths with amounts.
struct DeviceSetting {
    list_key: &'static str,
    amount_key: &'static str,
    get: fn(&DeviceIo) -> Option<u64>,
    set: fn(&mut DeviceIo, u64),
}

const DEVICE_SETTINGS: [DeviceSetting; 5] = [
    DeviceSetting {
        list_key: "BlkioWeightDevice",
        amount_key: "Weight",
        get: |io| io.weight.map(u64::from),
        set: |io, amount| io.weight = u16::try_from(amount).ok(),
    },
    DeviceSetting {
        list_key: "BlkioDeviceReadBps",
        amount_key: "Rate",
        get: |io| io.read_bps,
        set: |io, amount| io.read_bps = Some(amount),
    },
    DeviceSetting {
        list_key: "BlkioDeviceWriteBps",
        amount_key: "Rate",
        get: |io| io.write_bps,
        set: |io, amount| io.write_bps = Some(amount),
    },
    DeviceSetting {
        list_key: "BlkioDeviceReadIOps",
        amount_key: "Rate",
        get: |io| io.read_iops,
        set: |io, amount| io.read_iops = Some(amount),
    },
    DeviceSetting {
        list_key: "BlkioDeviceWriteIOps",
        amount_key: "Rate",
        get: |io| io.write_iops,
        set: |io, amount| io.write_iops = Some(amount),
    },
];

/// Returns an object with all `Blkio…` keys.
pub fn write(io: &BlockIo) -> Value {
    let mut object = json!({"BlkioWeight": io.weight});
    for setting in DEVICE_SETTINGS {
        let entry = |(path, device)| Some(json!({"Path": path, setting.amount_key: (setting.get)(device)?}));
        object[setting.list_key] = io.devices.iter().filter_map(entry).collect();
    }
    object
}

/// Takes all `Blkio…` keys from a `HostConfig`.
pub fn take(host_config: &mut Fields) -> Result<BlockIo, ReadError> {
    let mut io = BlockIo {
        weight: host_config.take_non_zero("BlkioWeight")?,
        ..BlockIo::default()
    };
    for setting in DEVICE_SETTINGS {
        for mut entry in host_config.objects(setting.list_key)? {
            let device = io.devices.entry(entry.take("Path")?).or_default();
            (setting.set)(device, entry.take(setting.amount_key)?);
            entry.finish()?;
        }
    }
    Ok(io)
}
