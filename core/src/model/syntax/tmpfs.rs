//! Parses the short tmpfs syntax, `PATH[:OPTION,…]`.
//!
//! The options are those of tmpfs(5) and mount(8).

use crate::model::{Bytes, Mount, MountSource};

/// Flags that differ from the defaults of a tmpfs or cancel an earlier flag.
const FLAGS: [&str; 15] = [
    "exec",
    "suid",
    "dev",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "sync",
    "async",
    "dirsync",
    "mand",
    "nomand",
];

const EXPECTED: &str =
    "size=, mode=, uid=, gid=, nr_inodes=, nr_blocks=, mpol= or a mount flag such as ro, exec or noatime";

/// The first option that is unknown or has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the option {0:?} is not supported; expected {EXPECTED}")]
pub struct UnsupportedTmpfsOption(pub String);

/// Parses `PATH[:OPTION,…]`.
pub fn parse_tmpfs(text: &str) -> Result<Mount, UnsupportedTmpfsOption> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    tmpfs_mount(target, options)
}

/// Returns a tmpfs mount at `target` with comma-separated `options`.
pub fn tmpfs_mount(target: &str, options: &str) -> Result<Mount, UnsupportedTmpfsOption> {
    let mut size = None;
    let mut mode = None;
    let mut read_only = false;
    let mut has_extra_options = false;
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
            Some(("mpol", value)) if !value.is_empty() => has_extra_options = true,
            None if FLAGS.contains(&option) => has_extra_options = true,
            None if matches!(option, "ro" | "rw") => read_only = option == "ro",
            // These are the defaults for every tmpfs.
            None if matches!(
                option,
                "noexec" | "nosuid" | "nodev" | "relatime" | "defaults" | "private" | "rprivate"
            ) => {}
            _ => return Err(UnsupportedTmpfsOption(option.to_owned())),
        }
    }
    let source = if has_extra_options {
        MountSource::tmpfs_with_options(options)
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
        fn extra_options_are_kept(flag in proptest::sample::select(FLAGS.to_vec()), uid: u32) {
            let options = format!("uid={uid},{flag}");
            let mount = tmpfs_mount("/t", &options).unwrap();
            prop_assert_eq!(mount.source.tmpfs_options(), Some(options.as_str()));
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
