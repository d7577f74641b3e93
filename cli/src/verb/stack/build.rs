//! `build:` of a compose file: the images of its services, built before the stack is deployed.
//!
//! They are built on the node whose daemon answers, and other nodes get them from there. What earlier builds did is not
//! done again, so that an image whose files are the same stays the same image.

use crate::{
    connect::Connection,
    failure::hinted,
    output::note_line,
    verb::{
        build::{Job, secret_file},
        image::pull_image,
    },
    wire::refused,
};
use anyhow::{Context, Result};
use shoal_api::{
    convert::details_of,
    v1::{self, ErrorCode},
};
use shoal_compose::{Build, SecretSource};
use shoal_core::model::StackSpec;
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
};

/// Builds the images of services that lack one; with `all` also those that a registry or the node has.
pub(super) async fn images(
    connection: &Connection,
    builds: BTreeMap<String, Build>,
    never_pulled: &BTreeSet<String>,
    all: bool,
) -> Result<()> {
    if builds.is_empty() {
        return Ok(());
    }
    // A worker refuses the stack: better before its images are built.
    let cluster = connection.control().get_cluster(v1::GetClusterRequest {}).await;
    cluster.map_err(refused)?;
    for (service, build) in builds {
        if !all && !build.always && is_there(connection, &build.image, never_pulled).await? {
            continue;
        }
        note_line(&format!("Building {} for service {service}", build.image));
        let built = job(build)?.carry_out(connection, false).await;
        built.with_context(|| format!("the image of service {service} was not built"))?;
    }
    Ok(())
}

/// Names the images of `pull_policy: never` by the digests that they have on the node, so that no registry is asked what
/// their tags stand for. Other nodes get them from this one.
pub(super) async fn pin_never_pulled(
    connection: &Connection,
    stack: &mut StackSpec,
    never_pulled: &BTreeSet<String>,
) -> Result<()> {
    for (name, service) in &mut stack.services {
        let image = &mut service.task.container.image;
        if !never_pulled.contains(image) {
            continue;
        }
        let Some(digest) = local_digest(connection, image).await? else {
            return Err(hinted(
                format!("service {name} has pull_policy: never, and the node has no image {image}"),
                "Bring it there with `shoal image pull`, `shoal image load` or `shoal build`. Nothing was changed.",
            ));
        };
        if !image.contains('@') {
            *image = format!("{image}@{digest}");
        }
    }
    Ok(())
}

async fn local_digest(connection: &Connection, image: &str) -> Result<Option<String>> {
    let request = v1::ImageInspectRequest {
        reference: image.to_owned(),
    };
    match connection.local().image_inspect(request).await {
        Ok(found) => Ok(found.into_inner().image.map(|image| image.digest)),
        Err(status) if details_of(&status).code() == ErrorCode::NotFound => Ok(None),
        Err(status) => Err(refused(status)),
    }
}

/// Whether the node has an image or can pull it, where the file allows that.
async fn is_there(connection: &Connection, image: &str, never_pulled: &BTreeSet<String>) -> Result<bool> {
    if local_digest(connection, image).await?.is_some() {
        return Ok(true);
    }
    if never_pulled.contains(image) {
        return Ok(false);
    }
    match pull_image(connection, image).await {
        Ok(()) => Ok(true),
        Err(error) => {
            note_line(&format!("{image} is built, since it cannot be pulled: {error:#}"));
            Ok(false)
        }
    }
}

fn job(build: Build) -> Result<Job> {
    let mut options = v1::ImageBuildOptions {
        references: [build.image].into_iter().chain(build.tags).collect(),
        arguments: build.arguments,
        target: build.target,
        labels: build.labels,
        network: build.network,
        no_cache: build.no_cache,
        pull: build.pull,
        shm_bytes: build.shm_bytes,
        ..v1::ImageBuildOptions::default()
    };
    let hosts = build.extra_hosts.into_iter();
    options.hosts = hosts
        .map(|(name, address)| v1::ImageBuildHost { name, address })
        .collect();
    for secret in build.secrets {
        let content = match secret.source {
            SecretSource::File(path) => secret_file(&path)?,
            SecretSource::Value(value) => value.bytes().to_vec(),
        };
        options.secrets.push(v1::ImageBuildSecret {
            id: secret.id,
            content,
        });
    }
    let context = from_here(&build.context);
    match build.dockerfile_inline {
        Some(text) => {
            let name = "dockerfile_inline".to_owned();
            Job::inline(context, (name, text.into_bytes()), options)
        }
        None => {
            let file = build
                .dockerfile
                .map(|path| from_here(&path).display().to_string());
            Job::in_directory(context, file.as_deref(), options)
        }
    }
}

/// A path as short as it can be said here: errors name it.
fn from_here(path: &str) -> PathBuf {
    let path = Path::new(path);
    let here = env::current_dir().ok();
    let below = here.and_then(|here| Some(path.strip_prefix(here).ok()?.to_owned()));
    match below {
        Some(below) if below.as_os_str().is_empty() => PathBuf::from("."),
        Some(below) => below,
        None => path.to_owned(),
    }
}
