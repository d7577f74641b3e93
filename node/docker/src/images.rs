//! `/images`: listing, inspecting, tagging and removing this node's images.
//!
//! As in Docker, an image is named by a reference or an id prefix.

mod platform;
pub(crate) mod progress;
mod remove;
mod search;
pub(crate) mod transfer;

use crate::{
    calls::{App, Call, served},
    containers::users,
    error::ApiError,
    filters::Filters,
    request::Request,
    response::{HttpResponse, empty, json},
    time::{rfc3339, seconds},
};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_docker_json::container::image::split;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/images/json",
        ["all", "filters", "shared-size"],
        "lists images, except intermediate build images",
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
        remove::remove
    ),
    served!(
        "GET",
        "/images/search",
        ["filters", "limit", "term"],
        "searches Docker Hub, or the registry that the term starts with",
        search::search
    ),
];

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut filters = request.filters(&["before", "dangling", "label", "reference", "since", "until"])?;
    let mut local = app.shoald.local();
    let listed = local.image_list(v1::ImageListRequest::default()).await?;
    let mut before = Vec::new();
    let mut since = Vec::new();
    for (bounds, key) in [(&mut before, "before"), (&mut since, "since")] {
        for reference in filters.values(key) {
            bounds.extend(
                inspect_image(&app, reference.clone())
                    .await?
                    .image
                    .map(|image| image.created_at),
            );
        }
    }
    for text in filters.values("until") {
        before.push(crate::time::parse("until", text)?);
    }
    let dangling = filters.flag("dangling")?;
    let mut images = listed.into_inner().images;
    if !before.is_empty() || !since.is_empty() {
        // The list has creation times only in seconds.
        for image in &mut images {
            let exact = inspect_image(&app, image.digest.clone())
                .await
                .ok()
                .and_then(|found| found.image);
            image.created_at = exact.map_or(image.created_at, |exact| exact.created_at);
        }
    }
    if request.version() < (1, 41) && !request.text("filter").is_empty() {
        filters.add("reference", request.text("filter"));
    }
    images.retain_mut(|image| {
        let created = image.created_at;
        let is_dangling = image.references.is_empty();
        // Show only the references that match the filter.
        image
            .references
            .retain(|reference| matches_reference(&filters, reference));
        dangling.is_none_or(|dangling| dangling == is_dangling)
            && before.iter().all(|before| created < *before)
            && since.iter().all(|since| created > *since)
            && filters.labels(&image.labels)
            && (filters.values("reference").is_empty() || !image.references.is_empty())
    });
    images.sort_by_key(|image| std::cmp::Reverse(image.created_at));
    let usage = if request.flag("shared-size") {
        local
            .disk_usage(v1::DiskUsageRequest {})
            .await?
            .into_inner()
            .images
    } else {
        Vec::new()
    };
    let row = |image: &v1::Image| {
        let mut row = summary(image);
        let is_same =
            |usage: &&v1::ImageUsage| usage.image.as_ref().is_some_and(|other| other.id == image.id);
        if let Some(usage) = usage.iter().find(is_same) {
            row["SharedSize"] = usage.shared_bytes.min(image.size_bytes).into();
        }
        with_virtual_size(row, &request)
    };
    Ok(json(&images.iter().map(row).collect()))
}

/// Adds the field that clients before API 1.44 expect.
fn with_virtual_size(mut image: Value, request: &Request) -> Value {
    if request.version() < (1, 44) {
        image["VirtualSize"] = image["Size"].clone();
    }
    image
}

/// Applies the `reference` filter: a name, a name with a tag, or a glob for either.
fn matches_reference(filters: &Filters, reference: &str) -> bool {
    let (name, _) = split(reference);
    filters.any("reference", |pattern| {
        matches(pattern, reference) || matches(pattern, name)
    })
}

/// Matches a glob: `*` is any run of characters except `/`, and `?` is one such character.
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
        (Some(expected), Some(first)) => expected == first && matches(rest.as_str(), after(first.len_utf8())),
        (Some(_), None) => false,
    }
}

/// Returns an entry of the image list.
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

/// Returns `NAME@DIGEST` for each of the image's names.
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

async fn inspect_image(app: &App, reference: String) -> Result<v1::ImageInspectResponse, ApiError> {
    let rpc = v1::ImageInspectRequest { reference };
    Ok(app.shoald.local().image_inspect(rpc).await?.into_inner())
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let response = inspect_image(&app, request.name()).await?;
    let mut details = details(&response);
    details["Parent"] = parent(&app, &response).await?.into();
    Ok(json(&with_virtual_size(details, &request)))
}

/// Returns the id of the local image whose layers are the longest proper prefix of this image's.
async fn parent(app: &App, image: &v1::ImageInspectResponse) -> Result<String, ApiError> {
    let mut local = app.shoald.local();
    let listed = local.image_list(v1::ImageListRequest::default()).await?;
    let mut nearest = (0, String::new());
    for other in listed.into_inner().images {
        let rpc = v1::ImageInspectRequest {
            reference: other.id.clone(),
        };
        // The image may have been removed in the meantime.
        let Ok(response) = local.image_inspect(rpc).await else {
            continue;
        };
        let layers = response.into_inner().layers;
        let is_ancestor = layers.len() < image.layers.len() && image.layers.starts_with(&layers);
        if is_ancestor && layers.len() > nearest.0 {
            nearest = (layers.len(), other.id);
        }
    }
    Ok(nearest.1)
}

fn config_json(response: &v1::ImageInspectResponse) -> Value {
    serde_json::from_slice(&response.config_json).unwrap_or_default()
}

fn details(response: &v1::ImageInspectResponse) -> Value {
    let image = response.image.clone().unwrap_or_default();
    let document = config_json(response);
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
        "RootFS": {"Type": "layers", "Layers": response.layers},
        "Metadata": {"LastTagTime": rfc3339(0)},
    });
    // Only images committed from a container have these.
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

/// Returns an image configuration with all of Docker's keys filled in.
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

async fn history(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    Ok(json(&steps(&inspect_image(&app, request.name()).await?)))
}

/// Returns the image's history, newest first. A layer without a history entry still gets a row.
fn steps(response: &v1::ImageInspectResponse) -> Value {
    let mut layers = response.layer_bytes.iter().copied();
    let mut steps = Vec::new();
    for step in config_json(response)["history"].as_array().into_iter().flatten() {
        let size = (step["empty_layer"] != true).then(|| layers.next()).flatten();
        steps.push((step.clone(), size.unwrap_or(0)));
    }
    steps.extend(layers.map(|size| (Value::Null, size)));
    let image = response.image.clone().unwrap_or_default();
    let newest = steps.len();
    let row = |(index, (step, size)): (usize, (Value, u64))| {
        let text = |key: &str| step[key].as_str().unwrap_or_default().to_owned();
        let created = text("created").parse::<jiff::Timestamp>();
        let is_newest = index + 1 == newest;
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

async fn tag(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let target = with_tag(request.text("repo"), request.text("tag"));
    if split(&target).0 == "sha256" {
        return Err(ApiError::bad_request(
            "refusing to create an ambiguous tag using digest algorithm as name",
        ));
    }
    let source = request.name();
    app.shoald
        .local()
        .image_tag(v1::ImageTagRequest { source, target })
        .await?;
    Ok(empty(http::StatusCode::CREATED))
}

/// Joins a name and a tag or digest into a reference. A tag replaces the one that the name has.
pub(crate) fn with_tag(name: &str, tag: &str) -> String {
    let (repository, _) = split(name);
    match (tag, name.split_once('@')) {
        ("", _) => name.to_owned(),
        _ if name.is_empty() => String::new(),
        (digest, _) if digest.contains(':') => format!("{repository}@{digest}"),
        (tag, Some((_, digest))) => format!("{repository}:{tag}@{digest}"),
        (tag, None) => format!("{repository}:{tag}"),
    }
}

/// Returns the Dockerfile instructions of a commit or an import. One value may have several lines.
pub(crate) fn changes_parameter(request: &Request) -> Vec<String> {
    let values = request.texts("changes");
    let lines = values.iter().flat_map(|value| value.lines()).map(str::trim);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["dangling", "label", "label!", "until"])?;
    let until = filters.values("until").first();
    let until = until.map(|text| crate::time::parse("until", text)).transpose()?;
    let rpc = v1::ImagePruneRequest {
        all: filters.flag("dangling")? == Some(false),
        labels: filters.values("label").to_vec(),
        without_labels: filters.values("label!").to_vec(),
        created_before: until.unwrap_or(0),
        except: users::all(&app)
            .await?
            .into_iter()
            .map(|container| container.image)
            .collect(),
        ..v1::ImagePruneRequest::default()
    };
    let pruned = app.shoald.local().image_prune(rpc).await?.into_inner();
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
    fn matches_reference_globs() {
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
    fn splits_and_joins_references() {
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
        assert_eq!(with_tag("h:5/a:1", "2"), "h:5/a:2");
        assert_eq!(with_tag("", "latest"), "");
    }

    #[test]
    fn history_has_layer_sizes() {
        let step = |by: &str, empty: bool| json!({"created": "1970-01-01T00:00:09Z", "created_by": by, "empty_layer": empty});
        let config = json!({"history": [step("ADD", false), step("ENV", true)]});
        let response = v1::ImageInspectResponse {
            image: Some(v1::Image {
                id: "sha256:aa".to_owned(),
                references: vec!["a:1".to_owned()],
                ..v1::Image::default()
            }),
            config_json: config.to_string().into_bytes(),
            layer_bytes: vec![7, 8],
            ..v1::ImageInspectResponse::default()
        };
        let steps = steps(&response);
        let row = |index: usize, key: &str| steps[index][key].clone();
        assert_eq!((row(0, "Id"), row(0, "Size")), (json!("sha256:aa"), json!(8)));
        assert_eq!((row(1, "CreatedBy"), row(1, "Size")), (json!("ENV"), json!(0)));
        assert_eq!((row(2, "Size"), row(2, "Created")), (json!(7), json!(9)));
        assert_eq!(row(2, "Id"), json!("<missing>"));
    }

    #[test]
    fn config_has_all_keys() {
        let config = config(&json!({"Cmd": ["sh"], "Labels": {"a": "b"}}));
        assert_eq!(
            (&config["Cmd"], &config["Entrypoint"]),
            (&json!(["sh"]), &Value::Null)
        );
        assert_eq!(config["Tty"], false);
    }
}
