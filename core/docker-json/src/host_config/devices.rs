//! `Devices` and `DeviceRequests`: host devices, CDI devices and GPUs.

use crate::{Fields, ReadError, value::omit_empty};
use serde_json::{Value, json};
use shoal_core::model::{CdiDevices, Device, GpuChoice, GpuRequest};

pub fn write(device: &Device) -> Value {
    json!({
        "PathOnHost": device.host_path,
        "PathInContainer": device.path,
        "CgroupPermissions": device.permissions,
    })
}

pub fn read(mut fields: Fields) -> Result<Device, ReadError> {
    let host_path: String = fields.take("PathOnHost")?;
    let device = Device {
        path: fields
            .take_non_zero("PathInContainer")?
            .unwrap_or_else(|| host_path.clone()),
        permissions: fields
            .take_non_zero("CgroupPermissions")?
            .unwrap_or_else(|| "rwm".to_owned()),
        host_path,
    };
    fields.finish()?;
    Ok(device)
}

pub fn write_requests(devices: &CdiDevices) -> Value {
    let names = (!devices.names.is_empty()).then(|| json!({"Driver": "cdi", "DeviceIDs": devices.names}));
    let gpus = devices.gpus.iter().map(|request| {
        let (count, ids) = match &request.choice {
            GpuChoice::All => (Some(-1), None),
            GpuChoice::Count(count) => (Some(i64::from(*count)), None),
            GpuChoice::Ids(ids) => (None, Some(ids)),
        };
        omit_empty(
            json!({"Driver": request.vendor, "Count": count, "DeviceIDs": ids, "Capabilities": [["gpu"]]}),
        )
    });
    names.into_iter().chain(gpus).collect()
}

pub fn read_requests(requests: Vec<Fields>) -> Result<CdiDevices, ReadError> {
    let mut devices = CdiDevices::default();
    for mut request in requests {
        let vendor: String = request.take("Driver")?;
        let count: i64 = request.take("Count")?;
        let ids: Vec<String> = request.take("DeviceIDs")?;
        if vendor == "cdi" {
            devices.names.extend(ids);
        } else {
            let choice = match u32::try_from(count) {
                _ if !ids.is_empty() => GpuChoice::Ids(ids),
                Ok(count) => GpuChoice::Count(count),
                // -1 means all devices.
                Err(_) => GpuChoice::All,
            };
            devices.gpus.push(GpuRequest { vendor, choice });
        }
        let capabilities: Vec<Vec<String>> = request.take("Capabilities")?;
        if !capabilities.is_empty() && !capabilities.iter().flatten().any(|name| name == "gpu") {
            return Err(request.unsupported("Capabilities", capabilities));
        }
        request.finish()?;
    }
    Ok(devices)
}
