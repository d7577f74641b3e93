//! `compose build`, `pull` and `push`. They act on the node to which the client is connected.

use super::Services;
use crate::{
    commands::{
        image::{pull_image, push_image},
        stack::{
            build::{BuildMemory, BuildPolicy, BuildSettings, build_images, has_sources, local_image},
            destination::Destination,
            up::{deployment::select, images::keep_builds},
        },
    },
    failure::{Failures, report},
    output::{note, note_line},
    progress::Omissions,
    spec::{Pair, parse_pair},
};
use anyhow::{Context, Result, ensure};
use shoal_compose::{Loaded, PullPolicy};
use shoal_core::model::StackSpec;
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct BuildArgs {
    /// Set a value for ARG; NAME alone takes the value from the local environment
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    build_arg: Vec<Pair>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,
    /// Push the images afterwards
    #[arg(long)]
    push: bool,
    /// Memory limit of a build step
    #[arg(short, long, value_name = "SIZE", value_parser = crate::commands::build::parse_size)]
    memory: Option<u64>,
    /// Also build the services' dependencies
    #[arg(long)]
    with_dependencies: bool,
    /// Has no effect: progress is printed on standard error
    #[arg(short, long, hide = true, aliases = ["parallel", "force-rm"], action = clap::ArgAction::Count)]
    quiet: u8,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct PullArgs {
    /// Skip the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Succeed even if an image cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Pull always, or only missing images
    #[arg(long, value_name = "POLICY", value_parser = ["always", "missing"])]
    policy: Option<String>,
    /// Has no effect: progress is printed on standard error
    #[arg(short, long, hide = true)]
    quiet: bool,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct PushArgs {
    /// Succeed even if an image cannot be pushed
    #[arg(long)]
    ignore_push_failures: bool,
    /// Also push the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    services: Services,
}

/// A project with the services that a command has selected.
struct Selection {
    loaded: Loaded,
    spec: StackSpec,
    names: BTreeSet<String>,
}

impl Selection {
    fn read(destination: &mut Destination, services: &Services, with_dependencies: bool) -> Result<Self> {
        let files = &mut destination.project()?.files;
        files.activate(&Vec::from_iter(services.names.iter().map(String::as_str)));
        let mut loaded = files.load()?;
        let spec = loaded.stack.take().context("the compose file gave no stack")?;
        let names = select(&spec, &services.names, with_dependencies)?;
        Ok(Self { loaded, spec, names })
    }

    /// Returns whether the file gives the service's image a name, under which a registry can have it.
    fn names_image(&self, service: &str) -> bool {
        let is_forced = self.loaded.pull_policies.get(service) == Some(&PullPolicy::Build);
        self.loaded
            .builds
            .get(service)
            .is_none_or(|build| !build.always || (is_forced && build.image.contains('/')))
    }
}

pub(super) async fn build(mut destination: Destination, args: BuildArgs) -> Result<()> {
    ensure!(
        !destination.connection.is_confined().await,
        "an operator's images are built as part of `up` and `run`"
    );
    let Selection {
        mut loaded,
        spec,
        names,
    } = Selection::read(&mut destination, &args.services, args.with_dependencies)?;
    keep_builds(&names, &mut loaded);
    for build in loaded.builds.values_mut() {
        let with_value = |pair: &Pair| {
            Some((
                pair.key.clone(),
                pair.value.clone().or_else(|| std::env::var(&pair.key).ok())?,
            ))
        };
        build
            .arguments
            .extend(args.build_arg.iter().filter_map(with_value));
        (build.no_cache, build.pull) = (build.no_cache || args.no_cache, build.pull || args.pull);
    }
    if loaded.builds.is_empty() {
        note_line("No service has `build`.");
    }
    let memory = BuildMemory {
        bytes: args.memory,
        is_limited: !destination.is_dev,
    };
    let connection = &destination.connection;
    let omissions = &mut Omissions::default();
    build_images(
        connection,
        loaded.builds,
        &spec,
        BuildSettings {
            policy: BuildPolicy::All,
            memory,
            sets_tags: true,
        },
        &loaded.never_pulled,
        omissions,
    )
    .await?;
    if args.push {
        push(
            destination,
            &PushArgs {
                services: args.services,
                include_deps: args.with_dependencies,
                ..PushArgs::default()
            },
        )
        .await
    } else {
        Ok(())
    }
}

pub(super) async fn pull(mut destination: Destination, args: &PullArgs) -> Result<()> {
    let selection = Selection::read(&mut destination, &args.services, args.include_deps)?;
    let connection = &destination.connection;
    let mut failures = Failures::default();
    let mut done = BTreeSet::new();
    for name in selection.names.iter().filter(|name| selection.names_image(name)) {
        let image = &selection.spec.services[name].task.container.image;
        let build = selection.loaded.builds.get(name);
        let policy = match args.policy.as_deref() {
            Some("always") => Some(PullPolicy::Always),
            Some(_) => Some(PullPolicy::Missing),
            None => selection.loaded.pull_policies.get(name).copied(),
        };
        let is_skipped = match policy {
            Some(PullPolicy::Never | PullPolicy::Build) => true,
            Some(PullPolicy::Missing) => local_image(connection, image).await?.is_some(),
            Some(PullPolicy::Always | PullPolicy::Periodic) | None => false,
        };
        let is_ignored = args.ignore_buildable && build.is_some();
        if !is_skipped && !is_ignored && done.insert(image) {
            note_line(&format!("Pulling {image} for service {name}"));
            let result = pull_image(connection, image)
                .await
                .with_context(|| format!("cannot pull {image}"));
            record(
                &mut failures,
                result,
                args.ignore_pull_failures || build.is_some_and(has_sources),
            );
        }
    }
    failures.finish()
}

pub(super) async fn push(mut destination: Destination, args: &PushArgs) -> Result<()> {
    let selection = Selection::read(&mut destination, &args.services, args.include_deps)?;
    let mut failures = Failures::default();
    let builds = selection
        .loaded
        .builds
        .iter()
        .filter(|(name, _)| selection.names.contains(*name));
    let images = builds.flat_map(|(name, build)| {
        selection
            .names_image(name)
            .then_some(&build.image)
            .into_iter()
            .chain(&build.tags)
    });
    let images = BTreeSet::from_iter(images);
    if images.is_empty() {
        note_line("No service has both `build` and `image`, so nothing is pushed.");
    }
    for image in images {
        let result = push_image(&destination.client, image, args.quiet).await;
        record(
            &mut failures,
            result.with_context(|| format!("cannot push {image}")),
            args.ignore_push_failures,
        );
    }
    failures.finish()
}

/// Records a failure, or only prints one that is tolerated.
fn record(failures: &mut Failures, result: Result<()>, is_tolerated: bool) {
    match result {
        Err(error) if is_tolerated => report(&error).0.iter().for_each(|text| note(text)),
        result => drop(failures.record(result)),
    }
}
