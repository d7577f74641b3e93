//! Builds the images of services with `build:` in a Compose file, before the stack is deployed.
//!
//! Images are built on the connected node, and other nodes fetch them from there. Builds use the cache, so
//! unchanged sources yield the same image.

use crate::{
    commands::{
        build::{BuildJob, secret_file},
        image::pull_image,
    },
    connect::Connection,
    failure::hinted,
    output::note_line,
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_compose::{Build, SecretSource};
use shoal_core::model::StackSpec;
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
};

/// Builds each image that the node neither has nor can pull. With `all`, builds every image.
pub(super) async fn build_images(
    connection: &Connection,
    builds: BTreeMap<String, Build>,
    never_pulled: &BTreeSet<String>,
    all: bool,
) -> Result<()> {
    if builds.is_empty() {
        return Ok(());
    }
    if connection.is_confined().await {
        anyhow::ensure!(
            !all,
            "only administrators may build images on the nodes: push the image to a registry instead"
        );
        note_line("Ignoring `build`: only administrators may build images on the nodes");
        return Ok(());
    }
    // Check that the daemon is a manager before building anything: a worker would reject the stack.
    let cluster = connection.control().get_cluster(v1::GetClusterRequest {}).await;
    cluster.map_err(rpc_error)?;
    for (service, build) in builds {
        if !all && !build.always && ensure_image(connection, &build.image, never_pulled).await? {
            continue;
        }
        note_line(&format!("Building {} for service {service}", build.image));
        let built = build_job(build)?.execute(connection, false).await;
        built.with_context(|| format!("the image of service {service} was not built"))?;
    }
    Ok(())
}

/// Pins images with `pull_policy: never` to their digests on the node, so that no registry is asked to
/// resolve their tags. Other nodes fetch them from this node.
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
                "Add it with `shoal image pull`, `shoal image load` or `shoal build`. Nothing was \
                 changed.",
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
        Ok(response) => Ok(response.into_inner().image.map(|image| image.digest)),
        Err(status) if error_details(&status).code() == ErrorCode::NotFound => Ok(None),
        Err(status) => Err(rpc_error(status)),
    }
}

/// Returns whether the node has the image, pulling it first if the Compose file allows that.
async fn ensure_image(connection: &Connection, image: &str, never_pulled: &BTreeSet<String>) -> Result<bool> {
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

fn build_job(build: Build) -> Result<BuildJob> {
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
    let context = relative_to_cwd(&build.context);
    match build.dockerfile_inline {
        Some(text) => {
            let name = "dockerfile_inline".to_owned();
            BuildJob::inline(context, (name, text.into_bytes()), options)
        }
        None => {
            let file = build
                .dockerfile
                .map(|path| relative_to_cwd(&path).display().to_string());
            BuildJob::in_directory(context, file.as_deref(), options)
        }
    }
}

/// Returns `path` relative to the working directory if possible, to keep error messages short.
fn relative_to_cwd(path: &str) -> PathBuf {
    let path = Path::new(path);
    let cwd = env::current_dir().ok();
    let relative = cwd.and_then(|cwd| Some(path.strip_prefix(cwd).ok()?.to_owned()));
    match relative {
        Some(relative) if relative.as_os_str().is_empty() => PathBuf::from("."),
        Some(relative) => relative,
        None => path.to_owned(),
    }
}
