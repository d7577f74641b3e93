//! `shoal stack deploy`: creates or updates a stack from Compose files in one transaction.
//!
//! The manager computes the changes; `--plan` prints them without applying them. Existing networks are never
//! modified.

use super::{
    Client,
    build::{
        BuildMemory, BuildPolicy, build_confined, build_images, is_shadowed, keep_confined_builds,
        pin_to_node, replace_image,
    },
    conventions,
    destination::services_of,
    project::{self, Policy, Seeds},
    review::{OnLoss, Review},
};
use crate::commands::volume::mirror;
use crate::{
    commands::{
        request_id,
        route::warn_of_bad_certificates,
        service::{WaitArgs, list_services},
    },
    complete::{Names, names},
    compose_files::{ComposeArgs, ComposeFiles, StackName},
    connect::Connection,
    output::{note, note_line, one_line, print},
    progress::{FollowOptions, Omissions},
    registry_login,
    response::rpc_error,
    spec::set_default_update,
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, StackAction};
use shoal_compose::Loaded;
use shoal_core::model::{ServiceSpec, StackSpec};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(super) compose: ComposeArgs,
    /// Remove services that are not in the Compose file any more
    #[arg(long)]
    pub(super) prune: bool,
    /// Build the images of all services with `build:`, even if the node or a registry has them
    #[arg(long)]
    pub(super) build: bool,
    /// Build no image, and use the existing ones
    #[arg(long, conflicts_with = "build")]
    pub(super) no_build: bool,
    /// Replace the tasks of all services, even of unchanged ones
    #[arg(long)]
    pub(super) force_recreate: bool,
    /// Show the changes without applying them
    #[arg(long)]
    pub(super) plan: bool,
    /// Query the registry to resolve image digests: always, only for changed images, or never
    #[arg(long, default_value = "always", value_parser = ["always", "changed", "never"])]
    pub(super) resolve_image: String,
    /// Send registry credentials to the cluster, so that nodes can pull the images
    #[arg(long)]
    pub(super) with_registry_auth: bool,
    /// Treat relative bind mounts as paths on the nodes, and upload no project files
    #[arg(long)]
    pub(super) host_paths: bool,
    /// Also upload files and read-only directories that the running stack mounts as host paths or data
    #[arg(long, conflicts_with = "host_paths")]
    pub(super) ship_files: bool,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
    /// Stack name (default: the Compose file's `name`)
    #[arg(add = names(Names::Stacks))]
    pub(super) stack: Option<String>,
    #[arg(skip)]
    pub(super) memory: BuildMemory,
    #[arg(skip)]
    pub(super) on_loss: OnLoss,
    /// Whether data without a backup policy gets the cluster's default.
    #[arg(skip)]
    pub(super) default_backups: bool,
    /// The parts of the project that the caller has left out.
    #[arg(skip)]
    pub(super) omissions: Omissions,
    #[arg(skip)]
    pub(super) project: ProjectDeploy,
}

/// The settings that only a project's commands give to a deploy.
#[derive(Clone, Debug, Default)]
pub(super) struct ProjectDeploy {
    /// The services that stay as they are.
    pub(super) skipped: BTreeSet<String>,
    pub(super) ignores_dependencies: bool,
    pub(super) starts_ended: bool,
    pub(super) stop_grace: Option<Duration>,
    /// The digests of the node's images to use without asking a registry, by name.
    pub(super) images: BTreeMap<String, String>,
    /// Whether the caller waits for the services and needs standard output for itself.
    pub(super) is_followed: bool,
}

impl DeployArgs {
    /// Returns the arguments of a deploy without flags.
    pub(super) fn new(compose: ComposeArgs) -> Self {
        Self {
            compose,
            prune: false,
            build: false,
            no_build: false,
            force_recreate: false,
            plan: false,
            resolve_image: "always".to_owned(),
            with_registry_auth: false,
            host_paths: false,
            ship_files: false,
            wait: WaitArgs {
                detach: false,
                quiet: false,
            },
            stack: None,
            memory: BuildMemory::default(),
            on_loss: OnLoss::Warn,
            default_backups: false,
            omissions: Omissions::default(),
            project: ProjectDeploy::default(),
        }
    }
}

/// Marks the services that were deployed with `--traefik-labels`.
const TRAEFIK_LABEL: &str = "shoal.traefik-labels";

/// Loads the stack, translating Traefik's labels if the running stack was deployed so.
pub(super) async fn load(
    client: &Client,
    args: &DeployArgs,
    files: &mut ComposeFiles,
) -> Result<(Connection, Loaded, StackSpec)> {
    let mut loaded = files.load()?;
    if !args.wait.quiet {
        note_line(&format!("Read {}", one_line(&loaded.files_read.join(", "))));
    }
    let connection = client.connect().await?;
    let has_router = |it: &ServiceSpec| {
        it.labels
            .keys()
            .chain(it.task.container.labels.keys())
            .any(|key| key.to_ascii_lowercase().starts_with("traefik.http.routers."))
    };
    let mut remembers = files.options.traefik_labels;
    if let Some(spec) = &loaded.stack
        && args.compose.traefik_labels.is_none()
        && spec.services.values().any(has_router)
        && list_services(&connection, String::new())
            .await?
            .iter()
            .any(|it| it.stack == spec.name && it.service.spec.labels.contains_key(TRAEFIK_LABEL))
    {
        remembers = true;
        // The output of `stack config` has the labels and their translation.
        if spec
            .services
            .values()
            .any(|it| has_router(it) && it.routing.routes.is_empty())
        {
            files.options.traefik_labels = true;
            loaded = files.load()?;
        }
    }
    let mut spec = loaded.stack.take().context("the compose file gave no stack")?;
    for service in spec
        .services
        .values_mut()
        .filter(|it| remembers && has_router(it))
    {
        service.labels.insert(TRAEFIK_LABEL.to_owned(), "true".to_owned());
    }
    Ok((connection, loaded, spec))
}

pub(crate) async fn run(client: &Client, args: DeployArgs) -> Result<()> {
    let name = StackName {
        explicit: args.stack.as_deref(),
        fallback: None,
    };
    let (connection, loaded, mut spec) = load(client, &args, &mut args.compose.read(name, false)?).await?;
    let deployed = conventions::by_short_name(services_of(&connection, &spec.name).await?);
    conventions::set_restart_default(&mut spec, &loaded, &deployed, false);
    conventions::carry_over_kept_files(&mut spec, &deployed);
    conventions::recreate(&mut spec, &deployed, |_| args.force_recreate);
    apply(connection, args, loaded, spec).await
}

pub(super) async fn apply(
    connection: Connection,
    args: DeployArgs,
    mut loaded: Loaded,
    mut spec: StackSpec,
) -> Result<()> {
    let Prepared {
        binds,
        seeds,
        built,
        mut review,
    } = prepare(&connection, &args, &mut loaded, &mut spec).await?;
    let stack = spec.name.clone();
    crate::commands::support::check(&connection, &Vec::from_iter(spec.services.values())).await?;
    // `--plan` must change nothing, including the credentials stored in the cluster.
    if args.with_registry_auth && !args.plan {
        let services = spec
            .services
            .iter()
            .map(|(name, service)| (format!("{stack}_{name}"), service));
        registry_login::send_to_cluster(&connection, services).await?;
    }
    let has_routes = spec
        .services
        .values()
        .any(|service| !service.routing.routes.is_empty());
    let prune = args.prune || removes_orphans(&connection, &loaded, &spec.name).await?;
    let mut request = v1::DeployStackRequest {
        prune,
        built_images: built,
        commit: super::commit::of_project(&loaded.project_dir),
        ..request(&args, &loaded, spec)
    };
    if review.needs_plan() {
        review.add_plan(connection.control().deploy_stack(request.clone()).await)?;
    }
    if !args.plan {
        // The id expires, so it is created after the question.
        (request.gate, request.plan, request.request_id) = (Some(review.gate()?), false, request_id());
    }
    let mut response = connection
        .control()
        .deploy_stack(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    mirror::warn_of_undeclared(&connection, &loaded.own_volumes, &response).await;
    let is_skipped = |name: &str| {
        name.strip_prefix(&format!("{stack}_"))
            .is_some_and(|name| args.project.skipped.contains(name))
    };
    response.changes.retain(|change| !is_skipped(&change.service));
    if args.project.is_followed && !args.plan {
        review.add(&response);
        let text = binds + &describe(&response, false);
        text.lines().for_each(note);
        return mirror::follow_deploy(&connection, &response).await;
    }
    print(&binds)?;
    if has_routes && !args.plan {
        warn_of_bad_certificates(&connection, &response.changes).await;
    }
    report(&connection, response, args.plan, args.wait, review, seeds).await
}

/// Returns the request of a dry run.
fn request(args: &DeployArgs, loaded: &Loaded, spec: StackSpec) -> v1::DeployStackRequest {
    let project_paths = if args.plan && !args.host_paths {
        loaded.project_binds.iter().cloned().collect()
    } else {
        Vec::new()
    };
    v1::DeployStackRequest {
        default_backups: args.default_backups,
        known_format: shoal_core::store::ENTRY_VERSION,
        spec: Some(spec.into()),
        mirrors: loaded.mirrors.clone(),
        plan: true,
        no_resolve_image: args.resolve_image == "never",
        resolve_changed_images: args.resolve_image == "changed",
        project_paths,
        skipped_services: args.project.skipped.iter().cloned().collect(),
        ignore_dependencies: args.project.ignores_dependencies,
        start_ended: args.project.starts_ended,
        stop_grace_ns: args
            .project
            .stop_grace
            .map(|grace| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX)),
        generated_secrets: loaded.generated_secrets.iter().cloned().collect(),
        ..v1::DeployStackRequest::default()
    }
}

/// Returns whether `COMPOSE_REMOVE_ORPHANS` prunes the stack. A service of an inactive profile is no orphan.
async fn removes_orphans(connection: &Connection, loaded: &Loaded, stack: &str) -> Result<bool> {
    if !loaded.remove_orphans || loaded.inactive_services.is_empty() {
        return Ok(loaded.remove_orphans);
    }
    let prefix = format!("{stack}_");
    let services = list_services(connection, String::new()).await?;
    let inactive = services.iter().find(|summary| {
        let name = summary.service.spec.name.strip_prefix(&prefix);
        summary.stack == stack && name.is_some_and(|name| loaded.inactive_services.contains(name))
    });
    if let Some(summary) = inactive {
        note_line(&format!(
            "COMPOSE_REMOVE_ORPHANS removes nothing, since service {} belongs to an inactive profile",
            summary.service.spec.name
        ));
    }
    Ok(inactive.is_none())
}

/// The results of a deploy's work before its request.
pub(super) struct Prepared {
    /// The report of the bind mounts.
    binds: String,
    /// The seeds of the running stack.
    seeds: Seeds,
    /// The digests of the built images, by name.
    pub(super) built: BTreeMap<String, String>,
    review: Review,
}

/// Builds the images, uploads the project's files and completes the spec. Warns of everything that the deploy leaves out.
pub(super) async fn prepare(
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
    let mut built = build_images(
        connection,
        builds,
        spec,
        policy,
        &loaded.never_pulled,
        args.memory,
        &mut omissions,
    )
    .await?;
    unbuilt.retain(|_, image| !built.contains_key(image));
    for (image, digest) in &built {
        // Otherwise a later deploy would give the service an older image of the same name.
        if args.resolve_image != "always"
            || loaded.never_pulled.contains(image)
            || is_shadowed(connection, image, digest).await
        {
            replace_image(spec, image, &format!("{image}@{digest}"));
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
    };
    let mut review = Review::new(args.compose.strict, args.on_loss);
    let (binds, seeds) = project::prepare(connection, spec, binds, &mut omissions, &mut review).await?;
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

/// Prints the changes of a deploy and, unless it is a plan, waits for its services. `earlier` has the seeds from before.
pub(super) async fn report(
    connection: &Connection,
    response: v1::DeployStackResponse,
    plan: bool,
    wait: WaitArgs,
    mut review: Review,
    earlier: Seeds,
) -> Result<()> {
    review.add(&response);
    print(&describe(&response, plan))?;
    if plan {
        return review.check_strict();
    }
    if !wait.detach {
        mirror::follow_deploy(connection, &response).await?;
    }
    let remaining = response
        .changes
        .into_iter()
        .filter(|change| change.action() != StackAction::Remove);
    let revisions =
        BTreeMap::from_iter(remaining.filter_map(|change| Some((change.service_id?, change.revision))));
    let options = FollowOptions {
        services: revisions.keys().cloned().collect(),
        revisions,
        warnings: review.warnings,
        strict: review.is_strict,
        quiet: wait.quiet,
    };
    let check = async |has_failed| {
        earlier
            .verify_replacements(connection, &response.id, has_failed)
            .await
    };
    wait.wait_and_check(connection, options, check).await
}

/// Formats one line per network, service and changed setting, each followed by its differences.
pub(super) fn describe(response: &v1::DeployStackResponse, plan: bool) -> String {
    let mut text = String::new();
    for change in &response.networks {
        let subject = format!("network {}", change.network);
        describe_one(&mut text, change.action(), plan, (&subject, &change.details));
    }
    for change in &response.settings {
        describe_one(
            &mut text,
            change.action(),
            plan,
            (&change.subject, &change.details),
        );
    }
    for change in &response.changes {
        let subject = format!("service {}", change.service);
        describe_one(&mut text, change.action(), plan, (&subject, &change.details));
    }
    text
}

fn describe_one(text: &mut String, action: StackAction, plan: bool, (subject, details): (&str, &[String])) {
    let verb = match (action, plan) {
        (StackAction::Create, false) => "Creating",
        (StackAction::Update, false) => "Updating",
        (StackAction::Remove, false) => "Removing",
        (StackAction::Keep, false) => "Keeping",
        (StackAction::Unspecified, false) => "Deploying",
        (StackAction::Create, true) => "Would create",
        (StackAction::Update, true) => "Would update",
        (StackAction::Remove, true) => "Would remove",
        (StackAction::Keep | StackAction::Unspecified, true) => "Would keep",
    };
    text.push_str(&format!("{verb} {subject}\n"));
    for detail in details {
        text.push_str(&format!("    {}\n", one_line(detail)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_changes() {
        let change = |service: &str, action: StackAction, details: &[&str]| v1::StackChange {
            service: service.to_owned(),
            action: action.into(),
            details: details.iter().map(|detail| (*detail).to_owned()).collect(),
            ..v1::StackChange::default()
        };
        let response = v1::DeployStackResponse {
            changes: vec![
                change("app_web", StackAction::Update, &["image: a -> b"]),
                change("app_db", StackAction::Keep, &[]),
            ],
            networks: vec![v1::StackNetworkChange {
                network: "app_default".to_owned(),
                action: StackAction::Create.into(),
                ..v1::StackNetworkChange::default()
            }],
            ..v1::DeployStackResponse::default()
        };
        assert_eq!(
            describe(&response, false),
            "Creating network app_default\nUpdating service app_web\n    image: a -> b\nKeeping service app_db\n"
        );
        assert!(describe(&response, true).contains("\nWould update service app_web\n"));
    }
}
