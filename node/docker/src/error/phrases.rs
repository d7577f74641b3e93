//! Docker's wording and status codes for the errors of `shoald`.
//!
//! Libraries and scripts tell errors apart by Docker's phrases, so a message starts with Docker's text. Where
//! Shoal's own message says more, it follows in parentheses.

use http::StatusCode;
use shoal_docker_json::container::image::split;

/// A message of `shoald`, in which `{}` captures any text, and Docker's status and text for it. In the latter,
/// `{0}` is the first capture, `{name}` the first without its tag, and `{all}` the whole message.
type Phrase = (&'static str, u16, &'static str);

/// The first match applies.
#[rustfmt::skip]
const PHRASES: &[Phrase] = &[
    ("there is no container \"{}\"", 404, "No such container: {0}"),
    ("there is no service \"{}\" to share", 404, "No such container: {0} ({all})"),
    ("there is no service \"{}\"", 404, "service {0} not found"),
    ("there is no task \"{}\"", 404, "task {0} not found"),
    ("there is no node \"{}\"", 404, "node {0} not found"),
    ("there is no network \"{}\"", 404, "network {0} not found"),
    ("there is no secret \"{}\"", 404, "secret {0} not found"),
    ("there is no config \"{}\"", 404, "config {0} not found"),
    ("no image \"{}\" on this node", 404, "No such image: {0}"),
    ("no volume \"{}\" on this node", 404, "get {0}: no such volume"),
    ("volume \"{}\" is in use by {};", 409, "remove {0}: volume is in use - [{1}]"),
    ("the name \"{}\" is in use by container {}", 409,
     "Conflict. The container name \"/{0}\" is already in use by container \"{1}\". You have to remove (or rename) that container to be able to reuse that name."),
    ("there is already a service \"{}\"", 409, "name conflicts with an existing object: service {0} already exists"),
    ("there is already a network \"{}\"", 409, "network with name {0} already exists"),
    ("there is already a {} \"{}\"", 409, "{0} {1} already exists"),
    ("port {}/{} is already published by container", 500,
     "driver failed programming external connectivity: Bind for 0.0.0.0:{0} failed: port is already allocated ({all})"),
    ("port {}/{} is in use on this node", 500,
     "driver failed programming external connectivity: listen {1} 0.0.0.0:{0}: bind: address already in use ({all})"),
    ("expected a disk, found {}, which is not a block device", 500,
     "error setting cgroup config for procHooks process: {0}: no such device ({all})"),
    ("\"{}\" is not a signal", 400, "invalid signal: {0} ({all})"),
    ("is not an image reference", 400, "invalid reference format: {all}"),
    ("cannot tag as {}: use a name without a digest", 400, "refusing to create a tag with a digest reference ({all})"),
    ("image {} has several names", 409,
     "conflict: unable to delete {0} (must be forced) - image is referenced in multiple repositories ({all})"),
    ("image {} is in use by", 409, "conflict: unable to delete {0} (cannot be forced) - image is being used ({all})"),
    ("registry {} cannot be reached", 500, "{all}"),
    ("registry {} does not accept this user name", 401, "unauthorized: incorrect username or password ({all})"),
    ("registry {} does not allow {} to push", 500, "denied: requested access to the resource is denied ({all})"),
    ("registry {} refuses {} to user", 500, "unauthorized: authentication required ({all})"),
    ("cannot pull {}: registry {} refuses", 404,
     "pull access denied for {name}, repository does not exist or may require 'docker login': denied: requested access to the resource is denied ({all})"),
    ("cannot pull {}: registry {} has no", 404, "manifest for {0} not found: manifest unknown ({all})"),
    ("registry {} refuses {}: it does not exist", 404,
     "pull access denied, repository does not exist or may require 'docker login' ({all})"),
];

/// Returns Docker's status and text for a message, if Docker has its own.
pub(super) fn translate(message: &str) -> Option<(StatusCode, String)> {
    PHRASES.iter().find_map(|(pattern, status, template)| {
        let captures = capture(pattern, message)?;
        let fill = |name: &str| match name {
            "all" => message,
            "name" => captures.first().map_or("", |reference| split(reference).0),
            index => index
                .parse()
                .ok()
                .and_then(|index: usize| captures.get(index).copied())
                .unwrap_or(""),
        };
        let mut parts = template.split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (name, literal) in parts.filter_map(|part| part.split_once('}')) {
            text.extend([fill(name), literal]);
        }
        Some((StatusCode::from_u16(*status).ok()?, text))
    })
}

/// Finds `pattern` in `text` and returns its captures. A capture at the end of the pattern takes the rest.
fn capture<'a>(pattern: &str, text: &'a str) -> Option<Vec<&'a str>> {
    let mut literals = pattern.split("{}");
    let (_, mut rest) = text.split_once(literals.next()?)?;
    let mut captures = Vec::new();
    for literal in literals {
        let (captured, after) = match literal {
            "" => (rest, ""),
            literal => rest.split_once(literal)?,
        };
        captures.push(captured);
        rest = after;
    }
    Some(captures)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::store::{StoreView, resolve};

    fn translated(message: &str) -> (u16, String) {
        let (status, text) = translate(message).unwrap();
        (status.as_u16(), text)
    }

    #[test]
    fn missing_objects_have_dockers_phrases() {
        let view = StoreView::default();
        for (rejection, expected) in [
            (resolve::service(&view, "a").unwrap_err(), "service a not found"),
            (resolve::network(&view, "a").unwrap_err(), "network a not found"),
            (resolve::node(&view, "a").unwrap_err(), "node a not found"),
        ] {
            assert_eq!(translated(&rejection.message), (404, expected.to_owned()));
        }
    }

    #[test]
    fn rate_limit_on_a_character_device_has_dockers_phrase() {
        let (status, text) = translated("expected a disk, found /dev/random, which is not a block device");
        assert_eq!(status, 500);
        assert!(text.contains("process: /dev/random: no such device"), "{text}");
    }

    #[test]
    fn shoals_explanation_follows_dockers_phrase() {
        let message = "cannot pull h:1/app:2: registry h:1 refuses h:1/app:2: it does not exist {0}";
        let (status, text) = translated(message);
        assert_eq!(status, 404);
        assert!(
            text.starts_with("pull access denied for h:1/app, repository"),
            "{text}"
        );
        assert!(text.ends_with(&format!("({message})")), "{text}");
        assert_eq!(translate("the disk is full"), None);
    }
}
