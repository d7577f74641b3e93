//! Parses `[registry[:port]/]name[:tag][@digest]` and fills in Docker's defaults.
//!
//! Written by hand because the `oci-spec` parser keeps a 7 MB compiled regular expression in memory for the
//! life of the daemon.

/// Docker Hub, the default registry, and its legacy name.
const HUB: &str = "docker.io";
const HUB_LEGACY: &str = "index.docker.io";
/// Docker Hub's namespace for official images.
const HUB_OFFICIAL: &str = "library";
const DEFAULT_TAG: &str = "latest";

/// Maximum length of a repository name, as enforced by registries.
const MAX_REPOSITORY_LEN: usize = 255;
/// Maximum length of a tag.
const MAX_TAG_LEN: usize = 128;

/// The components of a reference, with defaults filled in. The digest is not validated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParsedReference<'a> {
    pub(super) registry: &'a str,
    pub(super) repository: String,
    pub(super) tag: Option<&'a str>,
    pub(super) digest: Option<&'a str>,
}

/// Splits a reference into its components, or returns the reason why it is invalid.
pub(super) fn parse(text: &str) -> Result<ParsedReference<'_>, &'static str> {
    if text.is_empty() {
        return Err("the name is empty");
    }
    let (name_and_tag, digest) = match text.split_once('@') {
        Some((name_and_tag, digest)) => (name_and_tag, Some(digest)),
        None => (text, None),
    };
    // A colon before a slash belongs to the registry's port.
    let (name, tag) = match name_and_tag.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name_and_tag, None),
    };
    if tag.is_some_and(|tag| !is_tag(tag)) {
        return Err("invalid tag");
    }
    let (registry, rest) = split_registry(name)?;
    if rest.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err("the name must be lowercase");
    }
    if !rest.split('/').all(is_component) {
        return Err("invalid repository name");
    }
    let repository = if registry == HUB && !rest.contains('/') {
        format!("{HUB_OFFICIAL}/{rest}")
    } else {
        rest.to_owned()
    };
    if repository.len() > MAX_REPOSITORY_LEN {
        return Err("the name is longer than 255 characters");
    }
    let implied = digest.is_none().then_some(DEFAULT_TAG);
    Ok(ParsedReference {
        registry,
        repository,
        tag: tag.or(implied),
        digest,
    })
}

/// Splits off the first component if it looks like a host: it contains a dot or a port, or is `localhost`.
fn split_registry(name: &str) -> Result<(&str, &str), &'static str> {
    match name.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => {
            if !is_host(host) {
                return Err("invalid registry host");
            }
            Ok((if host == HUB_LEGACY { HUB } else { host }, rest))
        }
        _ => Ok((HUB, name)),
    }
}

fn is_host(text: &str) -> bool {
    let digits = |port: &str| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    if let Some(rest) = text.strip_prefix('[') {
        return rest.split_once(']').is_some_and(|(address, port)| {
            let is_port = port.is_empty() || port.strip_prefix(':').is_some_and(digits);
            address.parse::<std::net::Ipv6Addr>().is_ok() && is_port
        });
    }
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, Some(port)),
        None => (text, None),
    };
    let label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.split('.').all(label) && port.is_none_or(digits)
}

/// Returns whether `text` is runs of lowercase letters and digits, separated by one dot, one or two
/// underscores, or any number of hyphens.
fn is_component(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bounded =
        |text: &[u8]| text.first().copied().is_some_and(plain) && text.last().copied().is_some_and(plain);
    let mut separators = text.as_bytes().split(|byte| plain(*byte));
    bounded(text.as_bytes())
        && separators
            .all(|run| matches!(run, b"" | b"." | b"_" | b"__") || run.iter().all(|byte| *byte == b'-'))
}

fn is_tag(text: &str) -> bool {
    let is_word_char = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    text.len() <= MAX_TAG_LEN
        && text.bytes().next().is_some_and(is_word_char)
        && text
            .bytes()
            .all(|byte| is_word_char(byte) || matches!(byte, b'.' | b'-'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::parse;

    proptest! {
        /// The result matches `oci-spec`, except for uppercase names, invalid registry hosts and malformed
        /// digests.
        #[test]
        fn matches_oci_spec_parser(text in "[abA0._:/-]{0,12}(:[aA0._-]{0,3})?(@sha256:0{63,65})?") {
            let theirs = oci_spec::distribution::Reference::try_from(text.as_str()).ok();
            match (parse(&text), theirs) {
                (Ok(ours), Some(theirs)) => {
                    prop_assert_eq!(ours.registry, theirs.registry());
                    prop_assert_eq!(&ours.repository, theirs.repository());
                    prop_assert_eq!(ours.tag, theirs.tag());
                    prop_assert_eq!(ours.digest, theirs.digest());
                }
                (Ok(ours), None) => prop_assert!(ours.digest.is_some_and(|d| d.len() != 71), "{}", text),
                (Err(_), Some(theirs)) => prop_assert!(
                    theirs.repository().contains('A') || theirs.registry().contains(['_', '-']),
                    "{}", text
                ),
                (Err(_), None) => {}
            }
        }
    }
}
