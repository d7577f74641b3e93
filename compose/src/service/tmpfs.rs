//! The short form of a tmpfs mount, as a service's `tmpfs` and `run --tmpfs` write it.
//!
//! The options are those of tmpfs(5) and mount(8).

use shoal_core::model::{Bytes, Labels, Mount, MountSource, VolumeDriver};

/// Reads `PATH[:OPTION,…]`.
///
/// # Errors
/// A sentence that names the first unknown option.
pub fn parse_tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let (mut size, mut mode, mut read_only, mut further) = (None, None, false, false);
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", value)) if value.parse::<Bytes>().is_ok() => size = value.parse().ok(),
            Some(("mode", value)) if u32::from_str_radix(value, 8).is_ok() => {
                mode = u32::from_str_radix(value, 8).ok();
            }
            Some(("uid" | "gid", value)) if value.parse::<u32>().is_ok() => further = true,
            Some(("size" | "nr_inodes" | "nr_blocks", value)) if is_tmpfs_amount(value) => further = true,
            None if matches!(option, "noatime" | "nodiratime" | "strictatime" | "sync") => further = true,
            None if option == "ro" => read_only = true,
            None if matches!(option, "exec" | "suid" | "dev") => further = true,
            // What every tmpfs of a container has anyway.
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
    let source = if further {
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

/// A number with one of the suffixes of tmpfs(5).
fn is_tmpfs_amount(text: &str) -> bool {
    let number = text
        .strip_suffix(['k', 'K', 'm', 'M', 'g', 'G', '%'])
        .unwrap_or(text);
    number.parse::<u32>().is_ok()
}

/// A tmpfs with options of its own is an anonymous volume: it goes with the task as well.
fn tmpfs_volume(options: &str) -> MountSource {
    // Docker's defaults; of two contrary options the later one counts.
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
