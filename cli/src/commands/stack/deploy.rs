//! `shoal stack deploy`: creates or updates a stack from Compose files in one transaction.
//!
//! The manager computes the changes; `--plan` prints them without applying them. Existing networks are never
//! modified.

mod preparation;

pub(super) use preparation::{Prepared, prepare};

use super::{
    Client,
    build::BuildMemory,
    compose::lifecycle,
    conventions,
    destination::services_of,
    project::Seeds,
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
    progress::{Omissions, Wait},
    registry_login,
    response::rpc_error,
};
use anyhow::{Context, Result};
use sha2::{Digest as _, Sha256};
use shoal_api::v1::{self, StackAction};
use shoal_compose::Loaded;
use shoal_core::{
    model::{Service, ServiceSpec, StackSpec},
    report::verdict::{Goal, Target},
    review::{Finding, FindingCode},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(super) force: crate::journal::Force,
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
    /// Whether this is the cluster of `dev up`.
    #[arg(skip)]
    pub(super) is_dev: bool,
}

/// The settings that only a project's commands give to a deploy.
#[derive(Clone, Debug, Default)]
pub(super) struct ProjectDeploy {
    /// The services that stay as they are.
    pub(super) skipped: BTreeSet<String>,
    /// Whether the user has named the services to deploy.
    pub(super) has_selection: bool,
    pub(super) ignores_dependencies: bool,
    pub(super) starts_ended: bool,
    pub(super) stop_grace: Option<Duration>,
    /// The digests of the node's images to use without asking a registry, by name.
    pub(super) images: BTreeMap<String, String>,
    /// Whether the caller waits for the services and needs standard output for itself.
    pub(super) is_followed: bool,
    /// Whether the stack's name follows from the project, so that it may belong to another one.
    pub(super) has_derived_name: bool,
    /// The findings that the caller has made.
    pub(super) findings: Vec<Finding>,
    /// The services to start as they are deployed, and the numbers of replicas to give them.
    pub(super) started: Vec<Service>,
    pub(super) scales: Vec<v1::Scale>,
    /// Whether the spec is for a one-off run, which must leave the files of the stack's volumes as they are.
    pub(super) is_run: bool,
}

impl DeployArgs {
    /// Returns the arguments of a deploy without flags.
    pub(super) fn new(compose: ComposeArgs) -> Self {
        Self {
            force: crate::journal::Force::default(),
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
            wait: WaitArgs::default(),
            stack: None,
            memory: BuildMemory::default(),
            on_loss: OnLoss::Warn,
            default_backups: false,
            omissions: Omissions::default(),
            project: ProjectDeploy::default(),
            is_dev: false,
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

pub(crate) async fn run(client: &Client, mut args: DeployArgs) -> Result<()> {
    args.force.apply();
    let name = StackName {
        explicit: args.stack.as_deref(),
        fallback: None,
    };
    let (connection, loaded, mut spec) = load(client, &args, &mut args.compose.read(name, false)?).await?;
    let deployed = conventions::by_short_name(services_of(&connection, &spec.name).await?);
    conventions::set_restart_default(&mut spec, &loaded, &deployed, false);
    conventions::carry_over_kept_files(&mut spec, &deployed);
    conventions::recreate(&mut spec, &deployed, |_| args.force_recreate);
    args.is_dev = connection.is_dev().await?;
    args.on_loss = OnLoss::on_cluster(args.is_dev);
    apply(connection, args, loaded, spec).await
}

pub(super) async fn apply(
    connection: Connection,
    mut args: DeployArgs,
    mut loaded: Loaded,
    mut spec: StackSpec,
) -> Result<()> {
    let stack = spec.name.clone();
    let prune = args.prune || removes_orphans(&connection, &loaded, &stack).await?;
    leave_out_inactive(&connection, &mut args, &loaded, &stack, prune).await?;
    let Prepared {
        binds,
        seeds,
        built,
        mut review,
        deferred,
    } = prepare(&connection, &args, &mut loaded, &mut spec).await?;
    crate::commands::support::check(&connection, &Vec::from_iter(spec.services.values())).await?;
    let has_routes = spec
        .services
        .values()
        .any(|service| !service.routing.routes.is_empty());
    let services = spec
        .services
        .keys()
        .chain(&loaded.inactive_services)
        .cloned()
        .collect();
    let mut request = v1::DeployStackRequest {
        prune,
        built_images: built,
        commit: super::commit::of_project(&loaded.project_dir),
        project: (!loaded.project_dir.is_empty()).then(|| v1::ProjectClaim {
            origin: Some(super::commit::origin(&loaded.project_dir, services, args.is_dev)),
            is_named: !args.project.has_derived_name,
        }),
        logins: if args.with_registry_auth {
            registry_login::for_services(spec.services.values())?
        } else {
            Vec::new()
        },
        ..request(&args, &loaded, spec.clone())
    };
    if review.needs_plan() && !args.plan {
        review.add_plan(
            connection.control().deploy_stack(request.clone()).await,
            args.with_registry_auth,
        )?;
    }
    if !args.plan {
        request.gate = Some(review.gate()?);
        deferred.finish(&connection, &mut spec).await?;
        if args.with_registry_auth {
            let services = spec
                .services
                .iter()
                .map(|(name, service)| (format!("{stack}_{name}"), service));
            registry_login::send_to_cluster(&connection, services).await?;
        }
        lifecycle::start_as_deployed(&connection, &args.project.started, &args.project.scales).await?;
        // The id expires, so it is created after the question.
        request = v1::DeployStackRequest {
            spec: Some(spec.into()),
            plan: false,
            project_paths: Vec::new(),
            logins: Vec::new(),
            request_id: request_id(),
            ..request
        };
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
    let project_paths = if args.host_paths {
        Vec::new()
    } else {
        loaded.project_binds.iter().cloned().collect()
    };
    let source = |name: &String| {
        let context = loaded
            .builds
            .get(name)
            .map(|build| build.context.trim_start_matches(&loaded.project_dir));
        let source = v1::ServiceSource {
            // A repository's URL may contain a token.
            build_context: context
                .map(|context| format!("{:.16x}", Sha256::digest(context)))
                .unwrap_or_default(),
            sets_failure_action: loaded.with_failure_action.contains(name),
        };
        (name.clone(), source)
    };
    let sources = spec.services.keys().map(source).collect();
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
        sources,
        ..v1::DeployStackRequest::default()
    }
}

/// Leaves the services of inactive profiles as they are, unless the deploy prunes them, and names those that are deployed.
async fn leave_out_inactive(
    connection: &Connection,
    args: &mut DeployArgs,
    loaded: &Loaded,
    stack: &str,
    prune: bool,
) -> Result<()> {
    if loaded.inactive_services.is_empty() {
        return Ok(());
    }
    let deployed = conventions::by_short_name(services_of(connection, stack).await?);
    for name in &loaded.inactive_services {
        if !prune || !deployed.contains_key(name) {
            args.project.skipped.insert(name.clone());
        }
        let profile = loaded.profiles.get(name).and_then(|profiles| profiles.first());
        if let Some(profile) = profile
            && deployed.contains_key(name)
            && args.project.skipped.contains(name)
            && !args.is_dev
            && !args.project.has_selection
        {
            let message = format!(
                "service {stack}_{name} stays on its earlier release, because its profile is not active; add --profile {profile}"
            );
            args.project
                .findings
                .push(FindingCode::ServiceLeftOut.about(format!("{stack}_{name}"), message));
        }
    }
    Ok(())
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

/// Prints the changes of a deploy and, unless it is a plan, waits for its services. `earlier` has the seeds from before.
pub(super) async fn report(
    connection: &Connection,
    response: v1::DeployStackResponse,
    plan: bool,
    flags: WaitArgs,
    mut review: Review,
    earlier: Seeds,
) -> Result<()> {
    review.add(&response);
    print(&describe(&response, plan))?;
    if plan {
        return review.check_strict();
    }
    if !flags.detach {
        mirror::follow_deploy(connection, &response).await?;
    }
    let remaining = response
        .changes
        .into_iter()
        .filter(|change| change.action() != StackAction::Remove);
    let targets = remaining.filter_map(|change| {
        Some(Target {
            revision: (change.revision > 0).then_some(change.revision),
            name: change.service,
            ..Target::new(change.service_id?.parse().ok()?, Goal::Ready)
        })
    });
    let wait = flags.apply(Wait {
        warnings: review.warnings,
        strict: review.is_strict,
        ..Wait::of_targets(targets.collect())
    });
    let check = async |has_failed| {
        earlier
            .verify_replacements(connection, &response.id, has_failed)
            .await
    };
    wait.follow_and_check(connection, check).await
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
