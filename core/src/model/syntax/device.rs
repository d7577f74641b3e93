//! Parses the short device syntax: `HOST-PATH[:PATH][:PERMISSIONS]`, or the name of a CDI device.

use crate::{model::Device, plan::devices::is_device_name};

/// Read, write and mknod.
const ALL_PERMISSIONS: &str = "rwm";

/// A host device, or the name of a CDI device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceRef {
    Host(Device),
    Cdi(String),
}

/// Parses a device. Returns `None` if it is malformed.
pub fn parse_device(text: &str) -> Option<DeviceRef> {
    if is_device_name(text) {
        return Some(DeviceRef::Cdi(text.to_owned()));
    }
    let device = match text.split(':').collect::<Vec<_>>()[..] {
        [host] => Device::new(host, None, None),
        [host, permissions] if is_device_permissions(permissions) => {
            Device::new(host, None, Some(permissions))
        }
        [host, path] => Device::new(host, Some(path), None),
        [host, path, permissions] => Device::new(host, Some(path), Some(permissions)),
        _ => return None,
    };
    device.is_well_formed().then_some(DeviceRef::Host(device))
}

/// Returns whether `text` consists of one to three of the letters `r`, `w` and `m`.
pub fn is_device_permissions(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|letter| ALL_PERMISSIONS.contains(letter))
}

impl Device {
    /// Creates a device. By default it has the same path as on the host, and all permissions.
    pub fn new(host_path: &str, path: Option<&str>, permissions: Option<&str>) -> Self {
        Self {
            host_path: host_path.to_owned(),
            path: path.unwrap_or(host_path).to_owned(),
            permissions: permissions.unwrap_or(ALL_PERMISSIONS).to_owned(),
        }
    }

    /// Returns whether both paths are absolute and the permissions are valid.
    pub fn is_well_formed(&self) -> bool {
        self.host_path.starts_with('/')
            && self.path.starts_with('/')
            && is_device_permissions(&self.permissions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_full_form_parses_back(text in "/?[a/ä]{0,3}(:/?[rwmä]{0,3}){0,3}") {
            if let Some(DeviceRef::Host(device)) = parse_device(&text) {
                let full = format!("{}:{}:{}", device.host_path, device.path, device.permissions);
                proptest::prop_assert_eq!(parse_device(&full), Some(DeviceRef::Host(device)));
            }
        }
    }
}
