//! Builds the images of services with `build:` in a Compose file, before the stack is deployed.
//!
//! Images are built on the connected node, and other nodes fetch them from there. Builds use the cache, so
//! unchanged sources yield the same image.

mod order;

use crate::{
    commands::{
        build::{BuildJob, secret_file},
        image::pull_image,
    },
    connect::Connection,
    failure::hinted,
    output::note_line,
    progress::Omissions,
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode},
};
use shoal_compose::{Build, BuildContext, SecretSource};
use shoal_core::model::{StackSpec, built_image, built_stack};
use shoal_dockerfile::short_name;
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
};

/// Marks an image that a deploy has built although the file names it. Later deploys then build it again.
const BUILT_LABEL: &str = "shoal.built-by-deploy";

/// Which images a deploy builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BuildPolicy {
    /// Those that an earlier deploy has built, and those that the node neither has nor can pull.
    Auto,
    All,
    Never,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BuildSettings {
    pub(super) policy: BuildPolicy,
    pub(super) memory: BuildMemory,
    /// Whether the images get their names at once. Otherwise only their digests lead to them.
    pub(super) sets_tags: bool,
}

/// The memory limit of a build's steps.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BuildMemory {
    pub(super) bytes: Option<u64>,
    /// Whether the default is half of the node's memory.
    pub(super) is_limited: bool,
}

impl BuildMemory {
    fn options(self) -> v1::ImageBuildOptions {
        let limits = self.bytes.map(|memory_bytes| v1::ImageBuildLimits {
            memory_bytes,
            ..Default::default()
        });
        v1::ImageBuildOptions {
            limits,
            limit_memory: self.is_limited,
            ..Default::default()
        }
    }
}

/// Builds an operator's images under names that belong to the stack, and makes its services use them.
pub(super) async fn build_confined(
    connection: &Connection,
    builds: BTreeMap<String, Build>,
    stack: &mut StackSpec,
    memory: BuildMemory,
) -> Result<()> {
    if let Some((service, _)) = builds.iter().find(|(_, build)| !build.tags.is_empty()) {
        anyhow::bail!("service {service} has `build.tags`, which only administrators may set");
    }
    let options = v1::ImageBuildOptions {
        stack: stack.name.clone(),
        ..memory.options()
    };
    for (name, built) in run_builds(connection, builds, stack, options, true).await? {
        replace_image(stack, &name, &built.pinned());
    }
    Ok(())
}

struct BuiltImage {
    reference: String,
    digest: String,
}

impl BuiltImage {
    fn pinned(&self) -> String {
        format!("{}@{}", self.reference, self.digest)
    }
}

/// Runs each build after those of its base images. Returns the results by their names in the Compose file.
async fn run_builds(
    connection: &Connection,
    builds: BTreeMap<String, Build>,
    stack: &StackSpec,
    options: v1::ImageBuildOptions,
    sets_tags: bool,
) -> Result<BTreeMap<String, BuiltImage>> {
    check_names(&builds)?;
    let builders = BTreeMap::from_iter(
        builds
            .iter()
            .map(|(service, build)| (short_name(&build.image), service.as_str())),
    );
    let builder_of = |image: &str| builders.get(short_name(image)).copied();
    let mut sources = BTreeMap::new();
    let mut bases = BTreeMap::new();
    for (service, build) in &builds {
        let images = source_images(build, stack)
            .with_context(|| format!("the image of service {service} was not built"))?;
        bases.insert(
            service.as_str(),
            images.values().filter_map(|image| builder_of(image)).collect(),
        );
        sources.insert(service.as_str(), images);
    }
    let depends_on = stack.services.iter().map(|(name, spec)| {
        (
            name.as_str(),
            spec.depends_on
                .iter()
                .map(|other| other.service.as_str())
                .collect(),
        )
    });
    let mut built = BTreeMap::<String, BuiltImage>::new();
    for service in order::sort(&bases, &depends_on.collect()) {
        let mut build = builds[service].clone();
        let mut options = options.clone();
        for (name, image) in &sources[service] {
            // Another deploy may move the tag of an image that this one has built.
            let base = builder_of(image).and_then(|other| built.get(&builds[other].image));
            let image = base.map_or_else(|| image.clone(), BuiltImage::pinned);
            options
                .named_contexts
                .extend((image != *name).then(|| v1::ImageBuildContext {
                    name: name.clone(),
                    source: Some(v1::image_build_context::Source::Image(image)),
                }));
        }
        if !options.stack.is_empty() {
            build.image = built_image(&options.stack, service);
        }
        let reference = build.image.clone();
        note_line(&format!("Building {reference} for service {service}"));
        if !sets_tags {
            build.image.clear();
            build.tags.clear();
        }
        let result = build_job(build, options)?.execute(connection, false).await;
        let digest = result
            .with_context(|| format!("the image of service {service} was not built"))?
            .digest;
        built.insert(builds[service].image.clone(), BuiltImage { reference, digest });
    }
    Ok(built)
}

/// Refuses to build different images under one name, since all services with that name would run the last one.
fn check_names(builds: &BTreeMap<String, Build>) -> Result<()> {
    let mut first = BTreeMap::new();
    for (service, build) in builds {
        let sources = (
            &build.context,
            &build.dockerfile,
            &build.dockerfile_inline,
            &build.target,
            &build.arguments,
            &build.contexts,
        );
        let (other, expected) = first
            .entry(short_name(&build.image))
            .or_insert((service, sources));
        if *expected != sources {
            let message = format!(
                "services {other} and {service} build different images under the name {}",
                build.image
            );
            return Err(hinted(
                message,
                "Give each its own `image`, or keep only one `build`.",
            ));
        }
    }
    Ok(())
}

/// Returns the images that a build reads, by their names in its Dockerfile.
fn source_images(build: &Build, stack: &StackSpec) -> Result<BTreeMap<String, String>> {
    let names = build_job(build.clone(), v1::ImageBuildOptions::default())?.source_images()?;
    let mut images = BTreeMap::from_iter(names.into_iter().map(|name| (name.clone(), name)));
    for (name, context) in &build.contexts {
        let image = match context {
            BuildContext::Image(image) => image,
            BuildContext::Service(service) => {
                let spec = stack.services.get(service);
                &spec
                    .with_context(|| {
                        format!("additional_contexts names {service:?}, which is no active service")
                    })?
                    .task
                    .container
                    .image
            }
        };
        images.insert(name.clone(), image.clone());
    }
    Ok(images)
}

/// Keeps the running images that an operator has built. The file's names lead to older ones, if any.
pub(super) async fn keep_confined_builds(
    connection: &Connection,
    stack: &mut StackSpec,
    unbuilt: BTreeMap<String, String>,
) -> Result<()> {
    if unbuilt.is_empty() {
        return Ok(());
    }
    for running in super::destination::services_of(connection, &stack.name)
        .await?
        .iter()
        .map(|it| &it.service.spec)
    {
        let name = running
            .name
            .strip_prefix(&format!("{}_", stack.name))
            .and_then(|it| unbuilt.get(it));
        if let Some(name) = name
            && built_stack(&running.task.container.image).is_some()
        {
            replace_image(stack, name, &running.task.container.image);
        }
    }
    Ok(())
}

pub(super) fn replace_image(stack: &mut StackSpec, old: &str, new: &str) {
    let images = stack.services.values_mut().map(|it| &mut it.task.container.image);
    images.filter(|it| *it == old).for_each(|it| new.clone_into(it));
}

/// Builds the images of a stack. Returns their digests by name.
pub(super) async fn build_images(
    connection: &Connection,
    builds: BTreeMap<String, Build>,
    stack: &StackSpec,
    BuildSettings {
        policy,
        memory,
        sets_tags,
    }: BuildSettings,
    never_pulled: &BTreeSet<String>,
    omissions: &mut Omissions,
) -> Result<BTreeMap<String, String>> {
    if builds.is_empty() || policy == BuildPolicy::Never {
        return Ok(BTreeMap::new());
    }
    if connection.is_confined().await {
        return skip_builds(connection, &builds, omissions)
            .await
            .map(|()| BTreeMap::new());
    }
    // Check that the daemon is a manager before building anything: a worker would reject the stack.
    let cluster = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await;
    cluster.map_err(rpc_error)?;
    let mut needed = BTreeMap::new();
    for (service, mut build) in builds {
        let is_optional = policy == BuildPolicy::Auto && !build.always;
        if is_optional && is_provided(connection, (&service, &build), never_pulled, omissions).await? {
            continue;
        }
        if !build.always {
            build.labels.insert(BUILT_LABEL.to_owned(), "true".to_owned());
        }
        needed.insert(service, build);
    }
    let built = run_builds(connection, needed, stack, memory.options(), sets_tags).await?;
    Ok(built
        .into_iter()
        .map(|(name, image)| (name, image.digest))
        .collect())
}

/// Returns whether the build's folder and Dockerfile are at hand. A project may have been downloaded without them.
pub(super) fn has_sources(build: &Build) -> bool {
    let context = Path::new(&build.context);
    let defaults = ["Dockerfile", "dockerfile", "Containerfile"];
    let has_file = match &build.dockerfile {
        Some(path) => Path::new(path).exists(),
        None => build.dockerfile_inline.is_some() || defaults.iter().any(|name| context.join(name).exists()),
    };
    context.is_dir() && has_file
}

/// Reports that an operator's images are not built.
async fn skip_builds(
    connection: &Connection,
    builds: &BTreeMap<String, Build>,
    omissions: &mut Omissions,
) -> Result<()> {
    note_line("Ignoring `build`: an operator's images are built only with --build, or by `shoal up`");
    for (service, build) in builds {
        let has_sources = has_sources(build);
        let request = v1::ResolveImageRequest {
            reference: build.image.clone(),
            credential: Vec::new(),
        };
        // The deploy itself reports an image that cannot be resolved.
        let resolved = connection.control().resolve_image(request).await;
        let may_be_outdated = has_sources && resolved.is_ok_and(|it| it.get_ref().built_or_loaded);
        if !build.always && !may_be_outdated {
            continue;
        }
        omissions.push(format!(
            "service {service} runs the existing image {}, without changes to its sources; push an image to a registry and \
             name it as `image`, or pass --build or --no-build",
            build.image
        ));
    }
    Ok(())
}

/// Returns whether the cluster resolves the name of an image that this node has built to another image.
pub(super) async fn is_shadowed(connection: &Connection, image: &str, digest: &str) -> bool {
    let request = v1::ResolveImageRequest {
        reference: image.to_owned(),
        credential: Vec::new(),
    };
    let resolved = connection.control().resolve_image(request).await;
    resolved.is_ok_and(|resolved| resolved.get_ref().digest != digest)
}

/// Pins these images, such as those with `pull_policy: never`, to their digests on the node, so that neither a registry
/// nor another node resolves their tags. Other nodes fetch them from this node.
pub(super) async fn pin_to_node(
    connection: &Connection,
    stack: &mut StackSpec,
    images: &BTreeSet<String>,
) -> Result<()> {
    for (name, service) in &mut stack.services {
        let image = &mut service.task.container.image;
        if !images.contains(image) {
            continue;
        }
        let digest = if connection.is_confined().await {
            Some(
                connection
                    .local()
                    .image_resolve(v1::ImageResolveRequest {
                        reference: image.clone(),
                    })
                    .await
                    .map_err(rpc_error)?
                    .into_inner()
                    .digest,
            )
        } else {
            local_image(connection, image).await?.map(|it| it.digest)
        };
        let Some(digest) = digest.filter(|it| !it.is_empty()) else {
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

pub(super) async fn local_image(connection: &Connection, image: &str) -> Result<Option<v1::Image>> {
    let request = v1::ImageInspectRequest {
        reference: image.to_owned(),
    };
    match connection.local().image_inspect(request).await {
        Ok(response) => Ok(response.into_inner().image),
        Err(status) if error_details(&status).code() == ErrorCode::NotFound => Ok(None),
        Err(status) => Err(rpc_error(status)),
    }
}

/// Returns whether the service uses an image from elsewhere instead of a build, and reports that. Pulls the image if the
/// Compose file allows it.
async fn is_provided(
    connection: &Connection,
    (service, build): (&str, &Build),
    never_pulled: &BTreeSet<String>,
    omissions: &mut Omissions,
) -> Result<bool> {
    let image = &build.image;
    let has_sources = has_sources(build);
    match local_image(connection, image).await? {
        Some(found) if has_sources && found.labels.contains_key(BUILT_LABEL) => return Ok(false),
        Some(_) => {}
        None if never_pulled.contains(image) => return Ok(false),
        None => {
            if let Err(error) = pull_image(connection, image).await {
                note_line(&format!("{image} is built, since it cannot be pulled: {error:#}"));
                return Ok(false);
            }
        }
    }
    if has_sources && is_pulled(connection, image).await? {
        note_line(&format!(
            "Using {image} from its registry for service {service}; --build uses the sources instead"
        ));
    } else if has_sources {
        omissions.push(format!(
            "service {service} runs the node's image {image}, which may lack changes to its sources; pass --build to build it \
             from now on, or --no-build to keep it"
        ));
    }
    Ok(true)
}

async fn is_pulled(connection: &Connection, image: &str) -> Result<bool> {
    let request = v1::ImageResolveRequest {
        reference: image.to_owned(),
    };
    Ok(connection
        .local()
        .image_resolve(request)
        .await
        .map_err(rpc_error)?
        .get_ref()
        .pulled)
}

fn build_job(build: Build, defaults: v1::ImageBuildOptions) -> Result<BuildJob> {
    let mut options = v1::ImageBuildOptions {
        references: [build.image]
            .into_iter()
            .chain(build.tags)
            .filter(|name| !name.is_empty())
            .collect(),
        arguments: build.arguments,
        target: build.target,
        labels: build.labels,
        network: build.network,
        no_cache: build.no_cache,
        pull: build.pull,
        shm_bytes: build.shm_bytes,
        ..defaults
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_services_share_an_image_name_only_if_they_build_the_same() {
        let check = |image: &str, target: &str| {
            let web = Build {
                image: "shop:1".to_owned(),
                target: "web".to_owned(),
                ..Build::default()
            };
            let mail = Build {
                image: image.to_owned(),
                target: target.to_owned(),
                ..Build::default()
            };
            check_names(&[("web".to_owned(), web), ("mail".to_owned(), mail)].into())
                .map_err(|error| error.to_string())
        };
        assert_eq!(
            (check("shop:1", "web"), check("shop:2", "mail")),
            (Ok(()), Ok(()))
        );
        assert_eq!(
            check("shop:1", "mail").unwrap_err(),
            "services mail and web build different images under the name shop:1\n\
             Give each its own `image`, or keep only one `build`."
        );
    }
}
