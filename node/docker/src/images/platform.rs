//! The `platform` parameter of pulls and imports, in the spellings that Docker accepts.

use crate::{error::ApiError, system::go_arch};

const OTHER_SYSTEMS: [&str; 7] = [
    "darwin", "freebsd", "macos", "netbsd", "openbsd", "solaris", "windows",
];
const ARCHITECTURES: [&str; 9] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips64le", "ppc64le", "riscv64", "s390x",
];

/// Returns `arch[/variant]` for a Linux platform such as `linux`, `x86_64` or `linux/arm64/v8`. An empty text
/// stays empty.
pub(super) fn architecture(text: &str) -> Result<String, ApiError> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let invalid = |reason: &str| Err(ApiError::bad_request(format!("platform {text:?}: {reason}")));
    let lower = text.to_ascii_lowercase();
    let alias = |part| match part {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        other => other,
    };
    let parts: Vec<&str> = lower.split('/').map(alias).collect();
    let is_word =
        |part: &str| !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
    if let Some(part) = parts.iter().find(|part| !is_word(part)) {
        return invalid(&format!("{part:?} is an invalid component"));
    }
    match parts.as_slice() {
        ["linux"] => Ok(go_arch().to_owned()),
        ["linux", rest @ ..] if rest.len() <= 2 => Ok(rest.join("/")),
        [only] if ARCHITECTURES.contains(only) => Ok((*only).to_owned()),
        [system, ..] if OTHER_SYSTEMS.contains(system) => invalid("operating system is not supported"),
        _ => invalid("unknown operating system or architecture: invalid argument"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_linux_platforms_and_rejects_others() {
        for (text, expected) in [
            ("LINUX", go_arch()),
            ("x86_64", "amd64"),
            ("linux/aarch64/v8", "arm64/v8"),
        ] {
            assert_eq!(architecture(text).unwrap(), expected);
        }
        for (text, expected) in [
            ("/", "is an invalid component"),
            ("windows/amd64", "operating system is not supported"),
            (
                "toaster",
                "unknown operating system or architecture: invalid argument",
            ),
        ] {
            assert!(
                architecture(text).unwrap_err().message.ends_with(expected),
                "{text}"
            );
        }
    }
}
