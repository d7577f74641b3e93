//! Selects the manifest of an index that matches this node's operating system, architecture and variant.

use super::manifest::{Descriptor, DocumentError, Platform};

/// Returns this node's platform in OCI terms.
pub(crate) fn host() -> Platform {
    let (architecture, variant) = match std::env::consts::ARCH {
        "x86_64" => ("amd64", None),
        "x86" => ("386", None),
        "aarch64" => ("arm64", Some("v8")),
        "arm" => ("arm", Some("v7")),
        "powerpc64" => ("ppc64le", None),
        "riscv64" => ("riscv64", None),
        other => (other, None),
    };
    Platform {
        architecture: architecture.to_owned(),
        os: "linux".to_owned(),
        variant: variant.map(str::to_owned),
    }
}

/// Returns the 32-bit platform that `platform` can also run.
fn compatible(platform: &Platform) -> Option<Platform> {
    let (architecture, variant) = match platform.architecture.as_str() {
        "amd64" => ("386", None),
        "arm64" => ("arm", Some("v8")),
        _ => return None,
    };
    Some(Platform {
        architecture: architecture.to_owned(),
        os: platform.os.clone(),
        variant: variant.map(str::to_owned),
    })
}

/// Selects the best manifest for `target`: the same variant, else the highest lower one, else one without a
/// variant. Falls back to the compatible 32-bit platform.
pub(crate) fn choose<'a>(
    manifests: &'a [Descriptor],
    target: &Platform,
) -> Result<&'a Descriptor, DocumentError> {
    choose_exact(manifests, target).or_else(|error| {
        let sibling = compatible(target).and_then(|sibling| choose_exact(manifests, &sibling).ok());
        sibling.ok_or(error)
    })
}

fn choose_exact<'a>(manifests: &'a [Descriptor], target: &Platform) -> Result<&'a Descriptor, DocumentError> {
    let ranked = manifests.iter().filter_map(|candidate| {
        let rank = match &candidate.platform {
            Some(platform) => rank(platform, target)?,
            None => return None,
        };
        Some((rank, candidate))
    });
    // Of equal ranks take the first: registries list the preferred one first.
    let best = ranked.rev().max_by_key(|(rank, _)| *rank);
    let only = match manifests {
        [only] if only.platform.is_none() => Some(only),
        _ => None,
    };
    best.map(|(_, candidate)| candidate)
        .or(only)
        .ok_or_else(|| no_platform(manifests, target))
}

fn rank(platform: &Platform, target: &Platform) -> Option<u32> {
    if platform.os != target.os || platform.architecture != target.architecture {
        return None;
    }
    let number = |platform: &Platform| {
        platform
            .variant
            .as_deref()
            .and_then(|text| text.trim_start_matches('v').parse::<u32>().ok())
    };
    match (number(platform), number(target)) {
        (Some(offered), Some(supported)) if offered > supported => None,
        // amd64 variants above the baseline need instructions that this node may lack.
        (Some(offered), None) if offered > 1 => None,
        (Some(offered), _) => Some(offered + 1),
        (None, _) => Some(if target.variant.is_none() || target.architecture == "arm64" {
            100
        } else {
            0
        }),
    }
}

fn no_platform(manifests: &[Descriptor], target: &Platform) -> DocumentError {
    let mut found: Vec<String> = manifests
        .iter()
        .filter_map(|candidate| candidate.platform.as_ref())
        // Attestations are listed under an unknown platform.
        .filter(|platform| platform.os != "unknown")
        .map(display_platform)
        .collect();
    found.truncate(20);
    let found = if found.is_empty() {
        "none at all".to_owned()
    } else {
        found.join(", ")
    };
    DocumentError::NoPlatform {
        wanted: display_platform(target),
        found,
    }
}

pub(crate) fn display_platform(platform: &Platform) -> String {
    let variant = platform
        .variant
        .as_ref()
        .map(|variant| format!("/{variant}"))
        .unwrap_or_default();
    format!("{}/{}{variant}", platform.os, platform.architecture)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::digest::Digest;
    use super::*;

    fn entry(text: &str) -> Descriptor {
        let mut parts = text.split('/').map(str::to_owned);
        let os = parts.next().unwrap_or_default();
        let platform = Platform {
            os,
            architecture: parts.next().unwrap_or_default(),
            variant: parts.next(),
        };
        let platform = (text != "-").then_some(platform);
        let digest = Digest::of(text.as_bytes());
        Descriptor {
            media_type: String::new(),
            digest,
            size: 1,
            platform,
            annotations: BTreeMap::new(),
        }
    }

    fn check(target: &str, offered: &[&str], expect: Option<&str>) {
        let target = entry(target).platform.expect("platform");
        let manifests: Vec<Descriptor> = offered.iter().map(|text| entry(text)).collect();
        let chosen = choose(&manifests, &target)
            .ok()
            .map(|chosen| chosen.digest.clone());
        assert_eq!(
            chosen,
            expect.map(|text| Digest::of(text.as_bytes())),
            "{target:?} of {offered:?}"
        );
    }

    #[test]
    fn chooses_best_compatible_platform() {
        check(
            "linux/amd64",
            &["linux/arm64", "linux/amd64", "unknown/unknown"],
            Some("linux/amd64"),
        );
        check("linux/amd64", &["windows/amd64", "linux/arm"], None);
        check("linux/amd64", &["linux/386", "linux/amd64"], Some("linux/amd64"));
        check("linux/amd64", &["linux/arm64", "linux/386"], Some("linux/386"));
        check("linux/386", &["linux/amd64"], None);
        check(
            "linux/arm64/v8",
            &["linux/arm/v6", "linux/arm/v7"],
            Some("linux/arm/v7"),
        );
        check(
            "linux/amd64",
            &["linux/amd64/v3", "linux/amd64"],
            Some("linux/amd64"),
        );
        check("linux/amd64", &["linux/amd64/v3"], None);
        check("linux/amd64", &["-"], Some("-"));
        check("linux/amd64", &["-", "-"], None);
        check(
            "linux/arm/v7",
            &["linux/arm/v5", "linux/arm/v7", "linux/arm/v6"],
            Some("linux/arm/v7"),
        );
        check(
            "linux/arm/v6",
            &["linux/arm/v7", "linux/arm/v5"],
            Some("linux/arm/v5"),
        );
        check("linux/arm64/v8", &["linux/arm64"], Some("linux/arm64"));
        check(
            "linux/arm64/v8",
            &["linux/arm64/v9", "linux/arm64/v8"],
            Some("linux/arm64/v8"),
        );
    }
}
