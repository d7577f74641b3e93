//! The work of a deploy before its request: it builds the images, uploads the project's files and completes the spec.
//!
//! That only adds images which nothing refers to. Whatever replaces something on a node is deferred until the gate has passed.

use super::DeployArgs;
use crate::{
    commands::stack::{
        build::{
            BuildPolicy, BuildSettings, build_confined, build_images, is_shadowed, keep_confined_builds,
            pin_to_node, replace_image,
        },
        project::{self, Claims, Policy, Seeds},
        review::Review,
    },
    connect::Connection,
    journal,
    progress::Omissions,
    response::rpc_error,
    spec::set_default_update,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_compose::Loaded;
use shoal_core::model::StackSpec;
use std::collections::BTreeMap;

/// The changes to the nodes that wait for the gate.
pub(in crate::commands::stack) struct Deferred {
    /// The built images that have no names yet, by their names in the spec.
    untagged: BTreeMap<String, UntaggedImage>,
    pub(in crate::commands::stack) claims: Claims,
}

struct UntaggedImage {
    digest: String,
    further_tags: Vec<String>,
}

impl Deferred {
    pub(super) async fn finish(self, connection: &Connection, spec: &mut StackSpec) -> Result<()> {
        for (image, UntaggedImage { digest, further_tags }) in self.untagged {
            for target in [image.clone()].into_iter().chain(further_tags) {
                let request = v1::ImageTagRequest {
                    source: digest.clone(),
                    target: target.clone(),
                };
                let tagged = connection.local().image_tag(request).await.map_err(rpc_error)?;
                if !tagged.get_ref().is_unchanged {
                    journal::record("image", &target, v1::StackAction::Create, &digest);
                }
            }
            pin_if_shadowed(connection, spec, &image, &digest).await;
        }
        self.claims.hold(connection).await
    }
}

/// Keeps a later deploy from giving the services an older image of the same name.
async fn pin_if_shadowed(connection: &Connection, spec: &mut StackSpec, image: &str, digest: &str) {
    if is_shadowed(connection, image, digest).await {
        replace_image(spec, image, &format!("{image}@{digest}"));
    }
}

/// The results of a deploy's work before its request.
pub(in crate::commands::stack) struct Prepared {
    /// The report of the bind mounts.
    pub(super) binds: String,
    /// The seeds of the running stack.
    pub(super) seeds: Seeds,
    /// The digests of the built images, by name.
    pub(in crate::commands::stack) built: BTreeMap<String, String>,
    pub(in crate::commands::stack) review: Review,
    pub(in crate::commands::stack) deferred: Deferred,
}

/// Builds the images, uploads the project's files and completes the spec. Warns of everything that the deploy leaves out.
pub(in crate::commands::stack) async fn prepare(
    connection: &Connection,
    args: &DeployArgs,
    loaded: &mut Loaded,
    spec: &mut StackSpec,
) -> Result<Prepared> {
    let mut omissions = args.omissions.clone();
    let is_remote = review_target(connection, args, (loaded, spec), &mut omissions).await?;
    let policy = match (args.build, args.no_build) {
        (true, _) => BuildPolicy::All,
        (_, true) => BuildPolicy::Never,
        _ => BuildPolicy::Auto,
    };
    // Build even with `--plan`: whether a service changes depends on its image.
    let mut builds = std::mem::take(&mut loaded.builds);
    if args.build && connection.is_confined().await {
        build_confined(connection, std::mem::take(&mut builds), spec, args.memory).await?;
    }
    let unnamed = builds.iter().filter(|it| it.1.always);
    let mut unbuilt = BTreeMap::from_iter(unnamed.map(|(name, it)| (name.clone(), it.image.clone())));
    let tags = BTreeMap::from_iter(
        builds
            .values()
            .map(|build| (build.image.clone(), build.tags.clone())),
    );
    let settings = BuildSettings {
        policy,
        memory: args.memory,
        sets_tags: args.is_dev,
    };
    let mut built = build_images(
        connection,
        builds,
        spec,
        settings,
        &loaded.never_pulled,
        &mut omissions,
    )
    .await?;
    let mut untagged = BTreeMap::new();
    unbuilt.retain(|_, image| !built.contains_key(image));
    for (image, digest) in &built {
        if args.resolve_image != "always" || loaded.never_pulled.contains(image) {
            replace_image(spec, image, &format!("{image}@{digest}"));
        } else if settings.sets_tags {
            pin_if_shadowed(connection, spec, image, digest).await;
        }
        if !settings.sets_tags {
            let further_tags = tags.get(image).cloned().unwrap_or_default();
            untagged.insert(
                image.clone(),
                UntaggedImage {
                    digest: digest.clone(),
                    further_tags,
                },
            );
        }
    }
    for (image, digest) in &args.project.images {
        built.entry(image.clone()).or_insert_with(|| digest.clone());
    }
    keep_confined_builds(connection, spec, unbuilt).await?;
    pin_to_node(connection, spec, &loaded.never_pulled).await?;
    let binds = project::BindOptions {
        dir: &loaded.project_dir,
        relative: &loaded.project_binds,
        writable: &loaded.writable_binds,
        policy: match (args.host_paths, args.ship_files) {
            (true, _) => Policy::Host,
            (_, true) => Policy::Ship,
            _ => Policy::Auto,
        },
        is_remote,
        plan: args.plan,
        is_run: args.project.is_run,
    };
    let mut review = Review::new(args.compose.strict, args.on_loss);
    args.project
        .findings
        .iter()
        .for_each(|finding| review.show(finding.clone().into()));
    let project::Binds {
        report: binds,
        seeds,
        claims,
    } = project::prepare(connection, spec, binds, &mut omissions, &mut review).await?;
    // Only the final mounts show whether a service has writable data.
    let services = spec.services.iter_mut();
    services
        .filter(|(name, _)| !loaded.with_update_config.contains(*name))
        .for_each(|(_, service)| set_default_update(service));
    review.add_omissions(omissions);
    Ok(Prepared {
        binds,
        seeds,
        built,
        review,
        deferred: Deferred { untagged, claims },
    })
}

/// Reports the parts of the project that do not suit this cluster. Returns whether the cluster is remote, if that matters.
async fn review_target(
    connection: &Connection,
    args: &DeployArgs,
    (loaded, spec): (&Loaded, &StackSpec),
    omissions: &mut Omissions,
) -> Result<bool> {
    let mut unsent = project::local_absolute_binds(spec, &loaded.project_dir, &loaded.project_binds);
    if args.host_paths {
        unsent.clear();
    }
    let matters =
        loaded.implicit_override.is_some() || !loaded.project_binds.is_empty() || !unsent.is_empty();
    let is_remote = matters && project::is_remote(connection, &loaded.project_dir).await;
    if !is_remote {
        return Ok(false);
    }
    if let Some(file) = &loaded.implicit_override {
        omissions.push(format!(
            "{file} is applied to a remote cluster, although such files are usually for development; name the files with -c \
             or COMPOSE_FILE to leave it out or to confirm it"
        ));
    }
    for path in &unsent {
        omissions.push(format!(
            "{path} is a path on the nodes, so this machine's files there are not deployed; write it as a relative path to send \
             them, or confirm it with --host-paths"
        ));
    }
    Ok(true)
}
