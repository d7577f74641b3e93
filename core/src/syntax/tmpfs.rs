//! Parses the short tmpfs syntax, `PATH[:OPTION,…]`.
//!
//! The options are those of tmpfs(5) and mount(8).

use crate::model::{Bytes, Labels, Mount, MountSource, VolumeDriver};

/// The first option that is unknown or has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the option {0:?} is not supported; expected size=, mode=, uid=, gid= or exec")]
pub struct UnsupportedTmpfsOption(pub String);

/// Parses `PATH[:OPTION,…]`.
pub fn parse_tmpfs(text: &str) -> Result<Mount, UnsupportedTmpfsOption> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    tmpfs_mount(target, options)
}

/// Returns a tmpfs mount at `target` with comma-separated `options`.
pub fn tmpfs_mount(target: &str, options: &str) -> Result<Mount, UnsupportedTmpfsOption> {
    let (mut size, mut mode, mut read_only, mut has_extra_options) = (None, None, false, false);
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", value)) if value.parse::<Bytes>().is_ok() => size = value.parse().ok(),
            Some(("mode", value)) if u32::from_str_radix(value, 8).is_ok() => {
                mode = u32::from_str_radix(value, 8).ok();
            }
            Some(("uid" | "gid", value)) if value.parse::<u32>().is_ok() => has_extra_options = true,
            Some(("size" | "nr_inodes" | "nr_blocks", value)) if is_tmpfs_amount(value) => {
                has_extra_options = true;
            }
            None if matches!(option, "noatime" | "nodiratime" | "strictatime" | "sync") => {
                has_extra_options = true;
            }
            None if option == "ro" => read_only = true,
            None if matches!(option, "exec" | "suid" | "dev") => has_extra_options = true,
            // These are the defaults for every tmpfs.
            None if matches!(
                option,
                "rw" | "noexec" | "nosuid" | "nodev" | "relatime" | "defaults"
            ) => {}
            _ => return Err(UnsupportedTmpfsOption(option.to_owned())),
        }
    }
    let source = if has_extra_options {
        tmpfs_volume(options)
    } else {
        MountSource::Tmpfs { size, mode }
    };
    Ok(Mount {
        source,
        target: target.to_owned(),
        read_only,
    })
}

/// Returns whether `text` is a number with an optional tmpfs(5) suffix.
fn is_tmpfs_amount(text: &str) -> bool {
    let number = text
        .strip_suffix(['k', 'K', 'm', 'M', 'g', 'G', '%'])
        .unwrap_or(text);
    number.parse::<u32>().is_ok()
}

/// Represents a tmpfs with extra options as an anonymous volume, which is also removed with the task.
fn tmpfs_volume(options: &str) -> MountSource {
    // Start with Docker's defaults. Of two opposing options, the later one wins.
    let options = format!("noexec,nosuid,nodev,{options}");
    let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", options.as_str())];
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
    MountSource::Volume {
        name: None,
        no_copy: true,
        subpath: None,
        driver: VolumeDriver {
            name: String::new(),
            options: options.into(),
        },
        labels: Labels::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn printed_options_parse_back(size: u32, mode in 0..=0o7777_u32) {
            let mount = parse_tmpfs(&format!("/t:size={size},mode={mode:o}")).unwrap();
            prop_assert_eq!(mount.source, MountSource::Tmpfs { size: Some(Bytes(size.into())), mode: Some(mode) });
        }

        #[test]
        fn errors_name_an_option_of_the_input(options in "((size=|mode=|uid=|ro|exec)[0-9k%ä]{0,3},){0,3}") {
            match tmpfs_mount("/t", &options) {
                Ok(mount) => prop_assert_eq!(mount.read_only, options.contains("ro")),
                Err(error) => prop_assert!(options.split(',').any(|option| option == error.0)),
            }
        }
    }
}
