//! Parses the short tmpfs syntax used by a service's `tmpfs` and by `run --tmpfs`.
//!
//! The options are those of tmpfs(5) and mount(8).

use shoal_core::model::{Bytes, Labels, Mount, MountSource, VolumeDriver};

/// Parses `PATH[:OPTION,…]`.
///
/// # Errors
/// Returns a message that names the first unsupported option.
pub fn parse_tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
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
            _ => {
                return Err(format!(
                    "the option {option:?} is not supported; expected size=, mode=, uid=, gid= or exec"
                ));
            }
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
