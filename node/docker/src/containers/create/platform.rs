//! Compares the `platform` parameter of a create request with the image and the node.

use super::super::document::text;
use crate::error::ApiError;
use serde_json::Value;

/// Checks that the image has the requested platform. Without one, returns a warning if the image is built for
/// another architecture than the node's. `image` is the OCI image configuration.
pub(super) fn check(requested: &str, reference: &str, image: &Value) -> Result<Option<String>, ApiError> {
    let actual = ["os", "architecture", "variant"].map(|key| text(&image[key]));
    let own = architecture(std::env::consts::ARCH);
    let actual_name = actual.join("/").trim_end_matches('/').to_owned();
    if requested.is_empty() {
        let is_foreign = !actual[1].is_empty() && architecture(actual[1]) != own;
        return Ok(is_foreign.then(|| {
            format!(
                "The requested image's platform ({actual_name}) does not match the detected host platform \
                 (linux/{own}) and no specific platform was requested"
            )
        }));
    }
    let lower = requested.to_ascii_lowercase();
    let (os, arch, variant) = match lower.split('/').collect::<Vec<_>>()[..] {
        [os @ ("linux" | "windows" | "darwin" | "freebsd")] => (os, own, ""),
        [arch] => ("linux", arch, ""),
        [os, arch] => (os, arch, ""),
        [os, arch, variant] => (os, arch, variant),
        _ => {
            return Err(ApiError::bad_request(format!(
                "{requested:?}: cannot parse platform specifier"
            )));
        }
    };
    let has_variant = variant.is_empty() || actual[2].is_empty() || variant == actual[2];
    if os == actual[0] && architecture(arch) == architecture(actual[1]) && has_variant {
        return Ok(None);
    }
    Err(ApiError::not_found(format!(
        "image with reference {reference} was found but does not match the specified platform: wanted {lower}, \
         actual: {actual_name}"
    )))
}

/// Returns the name that image indexes use for an architecture.
fn architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        "armhf" | "armel" => "arm",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_the_requested_platform() {
        let image = serde_json::json!({"os": "linux", "architecture": "arm", "variant": "v7"});
        for (requested, status) in [
            ("linux/arm", None),
            ("Linux/armhf/v7", None),
            ("arm", None),
            ("linux/arm/v6", Some(404)),
            ("linux/amd64", Some(404)),
            ("windows/arm", Some(404)),
            ("a/b/c/d", Some(400)),
        ] {
            let found = check(requested, "img", &image)
                .err()
                .map(|error| error.status.as_u16());
            assert_eq!(found, status, "{requested}");
        }
        assert!(
            check("", "img", &image)
                .unwrap()
                .unwrap()
                .contains("(linux/arm/v7)")
        );
    }
}
