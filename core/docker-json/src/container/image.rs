//! Image references that are pinned to a digest, such as `nginx:1.27@sha256:…`.

use crate::Dialect;

/// Splits a reference into its name and optional tag.
pub fn split(reference: &str) -> (&str, Option<&str>) {
    let name = reference.split('@').next().unwrap_or(reference);
    match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name, None),
    }
}

/// Returns whether the repository and the tag of a reference have only the characters that Docker allows.
pub fn is_well_formed(reference: &str) -> bool {
    let (name, tag) = split(reference);
    let repository = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) => path,
        _ => name,
    };
    let is_word = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    };
    let is_lowercase = !repository.contains(|c: char| c.is_ascii_uppercase());
    is_lowercase && repository.split('/').all(is_word) && tag.is_none_or(is_word)
}

pub(super) fn write(image: &str, digest: Option<&str>, dialect: Dialect) -> String {
    if image.contains('@') {
        return image.to_owned();
    }
    match digest {
        // The Docker CLI always includes a tag when it pins an image.
        Some(digest) if dialect == Dialect::Engine && split(image).1.is_none() => {
            format!("{image}:latest@{digest}")
        }
        Some(digest) => format!("{image}@{digest}"),
        None => image.to_owned(),
    }
}

/// Returns the image and its digest. A reference without a tag stays whole, since only its digest identifies
/// the image.
pub(super) fn read(pinned: String) -> (String, Option<String>) {
    match pinned.split_once('@') {
        Some((name, digest)) if split(name).1.is_some() => (name.to_owned(), Some(digest.to_owned())),
        _ => (pinned, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_malformed_references() {
        for reference in ["a", "Host.test:5000/a/b_c:V1.2@sha256:00", "[::1]:5000/a"] {
            assert!(is_well_formed(reference), "{reference}");
        }
        for reference in ["", "Upper", "a//b", "a:", "a:b:c", "a b"] {
            assert!(!is_well_formed(reference), "{reference}");
        }
    }

    #[test]
    fn splits_pinned_images() {
        for (pinned, expect) in [
            ("a:1@sha256:00", ("a:1", Some("sha256:00"))),
            ("a@sha256:00", ("a@sha256:00", None)),
            ("host:5000/a", ("host:5000/a", None)),
        ] {
            let (image, digest) = read(pinned.to_owned());
            assert_eq!((image.as_str(), digest.as_deref()), expect);
        }
    }
}
