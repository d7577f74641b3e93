//! Platform names, and the build arguments that describe the node's platform.

use crate::expand::Variables;

/// The operating systems and architectures that can name a platform on their own.
const KNOWN_WORDS: &str = "linux windows darwin freebsd amd64 x86_64 x86-64 arm64 aarch64 arm armhf armel 386 \
    i386 i686 ppc64le s390x riscv64 mips64le loong64 wasm";

/// A platform in Go's terms, such as `linux`, `arm64`, `v8`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub arch: String,
    /// Empty if the architecture has no variants.
    pub variant: String,
}

impl Platform {
    /// Returns the predefined `BUILD…` and `TARGET…` arguments.
    pub(crate) fn arguments(&self) -> Variables {
        let mut arguments = Variables::new();
        for side in ["BUILD", "TARGET"] {
            for (name, value) in [
                ("PLATFORM", self.name()),
                ("OS", self.os.clone()),
                ("ARCH", self.arch.clone()),
                ("VARIANT", self.variant.clone()),
            ] {
                arguments.insert(format!("{side}{name}"), value);
            }
        }
        arguments
    }

    /// Returns `os/arch[/variant]`.
    #[must_use]
    pub fn name(&self) -> String {
        let parts = [&self.os, &self.arch, &self.variant];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        parts.map(String::as_str).collect::<Vec<_>>().join("/")
    }

    /// Returns whether a name such as `linux/amd64`, `arm64` or `linux` refers to this platform.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let mut parts: Vec<&str> = name.split('/').collect();
        if parts.len() == 1 && parts[0] != self.os {
            parts.insert(0, &self.os);
        }
        let arch = parts.get(1).map(|arch| match *arch {
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            "i386" | "i686" => "386",
            other => other,
        });
        // The variant is optional, and `arm64` also matches `v8`, its only variant.
        let variant = parts.get(2).copied().unwrap_or_default();
        let same_variant =
            variant.is_empty() || variant == self.variant || (variant == "v8" && self.arch == "arm64");
        parts[0] == self.os && arch.is_none_or(|arch| arch == self.arch) && same_variant && parts.len() < 4
    }

    /// Checks that `name` has the form of a platform. A single word must be a known system or architecture.
    ///
    /// # Errors
    /// Fails with the message that Docker's clients expect.
    pub fn check_name(name: &str) -> Result<(), String> {
        let is_known = KNOWN_WORDS
            .split(' ')
            .any(|known| known.eq_ignore_ascii_case(name));
        if is_known || name.contains('/') {
            return Ok(());
        }
        Err(format!(
            "{name:?}: unknown operating system or architecture: invalid argument; expected for example linux/amd64"
        ))
    }
}
