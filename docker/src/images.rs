//! `/images`: what is on this node, without transfers.
//!
//! An image is named by a reference or by the beginning of its id, as in Docker.

pub(crate) mod progress;
pub(crate) mod transfer;

use crate::{
    answer::{Answer, created, json},
    calls::{App, Call, refused, served},
    filters::Filters,
    refusal::Refusal,
    request::Request,
    time::{rfc3339, seconds},
};
use serde_json::{Map, Value, json};
use shoal_api::v1;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/images/json",
        ["all", "digests", "filters", "only_ids"],
        "lists images; those that only help builds are not among them",
        list
    ),
    served!(
        "POST",
        "/images/create",
        [
            "fromImage",
            "fromSrc",
            "repo",
            "tag",
            "message",
            "changes",
            "platform"
        ],
        "pulls an image by its name, all tags of one without a tag, or imports the body (`fromSrc=-`)",
        transfer::create
    ),
    served!("GET", "/images/{image}/json", [], "inspects an image", inspect),
    served!(
        "GET",
        "/images/{image}/history",
        [],
        "lists the steps that made an image",
        history
    ),
    served!(
        "POST",
        "/images/{image}/push",
        ["tag"],
        "pushes an image; without a tag, all tags on this node",
        transfer::push
    ),
    served!(
        "POST",
        "/images/{image}/tag",
        ["repo", "tag"],
        "gives an image another name",
        tag
    ),
    served!(
        "GET",
        "/images/{image}/get",
        [],
        "saves an image as a tar archive",
        transfer::save
    ),
    served!(
        "GET",
        "/images/get",
        ["names"],
        "saves several images as one tar archive",
        transfer::save_many
    ),
    served!(
        "POST",
        "/images/load",
        ["quiet"],
        "loads images from a tar archive",
        transfer::load
    ),
    served!(
        "POST",
        "/images/prune",
        ["filters"],
        "removes unused images",
        prune
    ),
    served!(
        "DELETE",
        "/images/{image}",
        ["force", "noprune"],
        "removes a name, and the image with its last one",
        remove
    ),
    refused!("GET", "/images/search", "a registry's own pages can be searched"),
];

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["before", "dangling", "label", "reference", "since", "until"])?;
    let mut local = app.shoald.local();
    let listed = local.image_list(v1::ImageListRequest::default()).await?;
    let mut bounds = [None, None];
    for (bound, key) in bounds.iter_mut().zip(["before", "since"]) {
        if let Some(reference) = filters.values(key).first() {
            let reference = reference.clone();
            let found = local.image_inspect(v1::ImageInspectRequest { reference }).await?;
            *bound = found.into_inner().image.map(|image| image.created_at);
        }
    }
    let until = filters.values("until").first();
    let until = until.map(|text| crate::time::parse("until", text)).transpose()?;
    let dangling = filters.flag("dangling")?;
    let mut images = listed.into_inner().images;
    images.retain_mut(|image| {
        let created = image.created_at;
        let is_dangling = image.references.is_empty();
        // Names that are not asked for are not shown.
        image.references.retain(|reference| is_named(&filters, reference));
        dangling.is_none_or(|dangling| dangling == is_dangling)
            && bounds[0].is_none_or(|before| created < before)
            && bounds[1].is_none_or(|since| created > since)
            && until.is_none_or(|until| created < until)
            && filters.labels(&image.labels)
            && (filters.values("reference").is_empty() || !image.references.is_empty())
    });
    images.sort_by_key(|image| std::cmp::Reverse(image.created_at));
    Ok(json(&images.iter().map(summary).collect()))
}

/// The filter `reference`: a name, a name with a tag, or a pattern for either.
fn is_named(filters: &Filters, reference: &str) -> bool {
    let (name, _) = split(reference);
    filters.any("reference", |pattern| {
        matches(pattern, reference) || matches(pattern, name)
    })
}

/// Whether a pattern fits: `*` is anything but a slash, `?` one character of that.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    let mut rest = pattern.chars();
    let after = |skipped: usize| text.get(skipped..).unwrap_or_default();
    match (rest.next(), text.chars().next()) {
        (None, first) => first.is_none(),
        (Some('*'), first) => {
            matches(rest.as_str(), text)
                || first.is_some_and(|first| first != '/' && matches(pattern, after(first.len_utf8())))
        }
        (Some('?'), Some(first)) if first != '/' => matches(rest.as_str(), after(first.len_utf8())),
        (Some(wanted), Some(first)) => wanted == first && matches(rest.as_str(), after(first.len_utf8())),
        (Some(_), None) => false,
    }
}

/// A reference's name and its tag, if it has one.
pub(crate) fn split(reference: &str) -> (&str, Option<&str>) {
    let name = reference.split('@').next().unwrap_or(reference);
    match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name, None),
    }
}

/// A row of `docker images`.
pub(crate) fn summary(image: &v1::Image) -> Value {
    json!({
        "Id": image.id,
        "ParentId": "",
        "RepoTags": image.references,
        "RepoDigests": digests(image),
        "Created": seconds(image.created_at),
        "Size": image.size_bytes,
        "SharedSize": -1,
        "Containers": -1,
        "Labels": image.labels,
    })
}

/// Each of its names with its digest.
fn digests(image: &v1::Image) -> Vec<String> {
    let mut digests: Vec<String> = Vec::new();
    for reference in &image.references {
        let digest = format!("{}@{}", split(reference).0, image.digest);
        if !image.digest.is_empty() && !digests.contains(&digest) {
            digests.push(digest);
        }
    }
    digests
}

async fn inspected(app: &App, reference: String) -> Result<v1::ImageInspectResponse, Refusal> {
    let request = v1::ImageInspectRequest {
        reference: reference.clone(),
    };
    let found = app.shoald.local().image_inspect(request).await;
    Ok(found.map_err(|status| missing(&reference, status))?.into_inner())
}

/// An image that is not here, in the words by which clients know it.
fn missing(reference: &str, status: tonic::Status) -> Refusal {
    match status.code() {
        tonic::Code::NotFound => Refusal::not_found(format!("No such image: {reference}")),
        _ => status.into(),
    }
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = inspected(&app, request.name()).await?;
    let mut details = details(&found);
    details["Parent"] = parent(&app, &found).await?.into();
    Ok(json(&details))
}

/// The image of this node that it was made from: of those whose layers it begins with, the one that has the most.
async fn parent(app: &App, image: &v1::ImageInspectResponse) -> Result<String, Refusal> {
    let mut local = app.shoald.local();
    let listed = local.image_list(v1::ImageListRequest::default()).await?;
    let mut nearest = (0, String::new());
    for other in listed.into_inner().images {
        let asked = v1::ImageInspectRequest {
            reference: other.id.clone(),
        };
        // One that was removed meanwhile is none.
        let Ok(found) = local.image_inspect(asked).await else {
            continue;
        };
        let layers = found.into_inner().layers;
        let is_below = layers.len() < image.layers.len() && image.layers.starts_with(&layers);
        if is_below && layers.len() > nearest.0 {
            nearest = (layers.len(), other.id);
        }
    }
    Ok(nearest.1)
}

fn document(found: &v1::ImageInspectResponse) -> Value {
    serde_json::from_slice(&found.config_json).unwrap_or_default()
}

fn details(found: &v1::ImageInspectResponse) -> Value {
    let image = found.image.clone().unwrap_or_default();
    let document = document(found);
    let last = document["history"].as_array().and_then(|steps| steps.last());
    let comment = last.and_then(|step| step["comment"].as_str()).unwrap_or_default();
    let mut details = json!({
        "Id": image.id,
        "RepoTags": image.references,
        "RepoDigests": digests(&image),
        "Parent": "",
        "Comment": comment,
        "Created": rfc3339(image.created_at),
        "DockerVersion": "",
        "Author": document["author"].as_str().unwrap_or_default(),
        "Config": config(&document["config"]),
        "Architecture": image.arch,
        "Variant": document["variant"].as_str().unwrap_or_default(),
        "Os": image.os,
        "Size": image.size_bytes,
        "GraphDriver": {"Data": null, "Name": "overlayfs"},
        "RootFS": {"Type": "layers", "Layers": found.layers},
        "Metadata": {"LastTagTime": rfc3339(0)},
    });
    // Only images that were made of a container have them.
    for (key, stored) in [
        ("Container", "container"),
        ("ContainerConfig", "container_config"),
    ] {
        if let Some(value) = document.get(stored) {
            details[key] = value.clone();
        }
    }
    details
}

/// An image's configuration with every key that Docker has in one.
pub(crate) fn config(stored: &Value) -> Value {
    let mut config = json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": false,
        "AttachStderr": false, "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": null, "Cmd": null,
        "Image": "", "Volumes": null, "WorkingDir": "", "Entrypoint": null, "OnBuild": null, "Labels": null,
    });
    if let (Value::Object(config), Value::Object(stored)) = (&mut config, stored) {
        config.extend(stored.clone());
    }
    config
}

async fn history(app: App, request: Request) -> Result<Answer, Refusal> {
    Ok(json(&steps(&inspected(&app, request.name()).await?)))
}

/// The steps that made an image, newest first. A layer that its configuration does not explain has a row all the same.
fn steps(found: &v1::ImageInspectResponse) -> Value {
    let mut layers = found.layer_bytes.iter().copied();
    let mut steps = Vec::new();
    for step in document(found)["history"].as_array().into_iter().flatten() {
        let size = (step["empty_layer"] != true).then(|| layers.next()).flatten();
        steps.push((step.clone(), size.unwrap_or(0)));
    }
    steps.extend(layers.map(|size| (Value::Null, size)));
    let image = found.image.clone().unwrap_or_default();
    let newest = steps.len();
    let row = |(at, (step, size)): (usize, (Value, u64))| {
        let text = |key: &str| step[key].as_str().unwrap_or_default().to_owned();
        let created = text("created").parse::<jiff::Timestamp>();
        let is_newest = at + 1 == newest;
        json!({
            "Id": if is_newest { image.id.as_str() } else { "<missing>" },
            "Created": created.map_or(0, |time| time.as_second()),
            "CreatedBy": text("created_by"),
            "Tags": if is_newest { json!(image.references) } else { Value::Null },
            "Size": size,
            "Comment": text("comment"),
        })
    };
    steps.into_iter().enumerate().rev().map(row).collect()
}

async fn tag(app: App, request: Request) -> Result<Answer, Refusal> {
    let target = with_tag(request.text("repo"), request.text("tag"));
    let source = request.name();
    app.shoald
        .local()
        .image_tag(v1::ImageTagRequest { source, target })
        .await?;
    Ok(created(&Value::Object(Map::new())))
}

/// `name` and `tag` as one reference; a digest stands behind `@`.
pub(crate) fn with_tag(name: &str, tag: &str) -> String {
    match tag {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    }
}

async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let asked = v1::ImageRemoveRequest {
        reference: reference.clone(),
        force: request.flag("force"),
    };
    let removed = app.shoald.local().image_remove(asked).await;
    let removed = removed
        .map_err(|status| missing(&reference, status))?
        .into_inner();
    let untagged = removed.untagged.iter().map(|name| json!({"Untagged": name}));
    let deleted = removed.deleted.iter().map(|id| json!({"Deleted": id}));
    Ok(json(&untagged.chain(deleted).collect()))
}

async fn prune(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["dangling", "label", "label!", "until"])?;
    let until = filters.values("until").first();
    let until = until.map(|text| crate::time::parse("until", text)).transpose()?;
    let asked = v1::ImagePruneRequest {
        all: filters.flag("dangling")? == Some(false),
        labels: filters.values("label").to_vec(),
        without_labels: filters.values("label!").to_vec(),
        created_before: until.unwrap_or(0),
        steps_only: false,
    };
    let pruned = app.shoald.local().image_prune(asked).await?.into_inner();
    let removed = pruned.removed.into_iter().filter_map(|removal| removal.removal);
    let removed: Vec<Value> = removed
        .map(|removal| match removal {
            v1::image_removal::Removal::Untagged(name) => json!({"Untagged": name}),
            v1::image_removal::Removal::Deleted(id) => json!({"Deleted": id}),
        })
        .collect();
    Ok(json(&json!({
        "ImagesDeleted": if removed.is_empty() { Value::Null } else { removed.into() },
        "SpaceReclaimed": pruned.reclaimed_bytes,
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_references() {
        for (pattern, text, expect) in [
            ("busybox", "busybox", true),
            ("busybox*", "busybox:1", true),
            ("*", "a/b", false),
            ("*/b:?", "a/b:1", true),
            ("b", "busybox", false),
            ("", "", true),
        ] {
            assert_eq!(matches(pattern, text), expect, "{pattern} {text}");
        }
    }

    #[test]
    fn references_are_taken_apart_and_put_together() {
        for (reference, expect) in [
            ("busybox", ("busybox", None)),
            ("host:5000/a", ("host:5000/a", None)),
            ("host:5000/a:1@sha256:00", ("host:5000/a", Some("1"))),
        ] {
            assert_eq!(split(reference), expect);
        }
        assert_eq!(with_tag("a", "1"), "a:1");
        assert_eq!(with_tag("a", "sha256:00"), "a@sha256:00");
        assert_eq!(with_tag("a:1", ""), "a:1");
    }

    #[test]
    fn steps_have_the_sizes_of_their_layers() {
        let step = |by: &str, empty: bool| json!({"created": "1970-01-01T00:00:09Z", "created_by": by, "empty_layer": empty});
        let config = json!({"history": [step("ADD", false), step("ENV", true)]});
        let found = v1::ImageInspectResponse {
            image: Some(v1::Image {
                id: "sha256:aa".to_owned(),
                references: vec!["a:1".to_owned()],
                ..v1::Image::default()
            }),
            config_json: config.to_string().into_bytes(),
            layer_bytes: vec![7, 8],
            ..v1::ImageInspectResponse::default()
        };
        let steps = steps(&found);
        let row = |at: usize, key: &str| steps[at][key].clone();
        assert_eq!((row(0, "Id"), row(0, "Size")), (json!("sha256:aa"), json!(8)));
        assert_eq!((row(1, "CreatedBy"), row(1, "Size")), (json!("ENV"), json!(0)));
        assert_eq!((row(2, "Size"), row(2, "Created")), (json!(7), json!(9)));
        assert_eq!(row(2, "Id"), json!("<missing>"));
    }

    #[test]
    fn every_key_of_a_configuration_is_there() {
        let config = config(&json!({"Cmd": ["sh"], "Labels": {"a": "b"}}));
        assert_eq!(
            (&config["Cmd"], &config["Entrypoint"]),
            (&json!(["sh"]), &Value::Null)
        );
        assert_eq!(config["Tty"], false);
    }
}
