//! Turns a project and the flags of `up` into one deploy of its stack.

use super::{Conventions, UpOptions, images};
use crate::{
    commands::service::WaitArgs,
    commands::stack::{
        build::BuildMemory,
        compose::lifecycle::time_limit,
        conventions::{self, Deployed},
        deploy::{self, DeployArgs, ProjectDeploy},
        destination::{Destination, services_of},
        review::OnLoss,
    },
    compose_files::Project,
    output::note_line,
    progress::Omissions,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use shoal_compose::{Loaded, WatchAction};
use shoal_core::model::{Mode, ServiceSpec, StackSpec};
use std::{collections::BTreeSet, time::Duration};

/// Makes the next `up` replace the containers into which `--watch` has copied files.
const WATCH_LABEL: &str = "shoal.watched-since";

/// A project that has been read and adapted, and the arguments of its deploy.
pub(in crate::commands::stack) struct Deployment {
    pub(in crate::commands::stack) args: DeployArgs,
    pub(in crate::commands::stack) loaded: Loaded,
    pub(in crate::commands::stack) spec: StackSpec,
    /// The services that the command starts or updates.
    pub(in crate::commands::stack) selected: BTreeSet<String>,
    deployed: Deployed,
}

impl Deployment {
    /// Reads the project, with the profiles of the named services.
    pub(in crate::commands::stack) async fn read(
        destination: &mut Destination,
        options: &UpOptions,
    ) -> Result<Self> {
        let client = destination.client.clone();
        let is_dev = destination.is_dev;
        let mut args = arguments(destination, options);
        let project = destination.project()?;
        project
            .files
            .activate(&Vec::from_iter(options.services.iter().map(String::as_str)));
        let (connection, mut loaded, mut spec) = deploy::load(&client, &args, &mut project.files).await?;
        for name in &args.compose.profiles {
            let is_used = name == "*" || loaded.profiles.values().flatten().any(|profile| profile == name);
            ensure!(
                is_used || options.conventions == Conventions::Compose,
                "no service has the profile {name:?}"
            );
        }
        let selected = select(&spec, &options.services, !options.no_deps)?;
        let deployed = conventions::by_short_name(services_of(&connection, &spec.name).await?);
        if !is_dev {
            args.omissions = shared_parts(project, &loaded);
            args.omissions.0.extend(skipped_override(project));
            args.project.findings = project.overridden_variables(&loaded);
        }
        // Tasks that do not keep their files lose their anonymous volumes when this deploy replaces them.
        let is_outdated = |name: &String| {
            deployed
                .get(name)
                .is_some_and(|old| old.running > 0 && !old.service.spec.task.container.keeps_files())
        };
        if args.on_loss == OnLoss::Warn && selected.iter().any(is_outdated) {
            args.on_loss = OnLoss::Ask;
        }
        adapt(&mut spec, &mut loaded, &deployed, options, is_dev)?;
        Ok(Self {
            args,
            loaded,
            spec,
            selected,
            deployed,
        })
    }

    /// Builds and pulls the images of the selected services, and deploys those services.
    pub(in crate::commands::stack) async fn apply(
        mut self,
        destination: &Destination,
        options: &UpOptions,
    ) -> Result<()> {
        if options.no_recreate {
            let kept = Vec::from_iter(
                self.selected
                    .extract_if(.., |name| self.deployed.contains_key(name)),
            );
            let scales = Vec::from_iter(kept.iter().filter_map(|name| {
                let service = &self.spec.services[name];
                let is_given = options.scale.iter().any(|scale| scale.reference == *name);
                let follows_file = destination.is_dev && is_scalable(service);
                if !is_given && !follows_file {
                    return None;
                }
                let replicas = service.mode.replicas()?;
                let reference = format!("{}_{name}", destination.stack);
                Some(v1::Scale { reference, replicas })
            }));
            self.args.project.started = kept
                .iter()
                .map(|name| self.deployed[name].service.clone())
                .collect();
            self.args.project.scales = scales;
        }
        let others = self
            .spec
            .services
            .keys()
            .filter(|name| !self.selected.contains(*name));
        self.args.project.skipped = others.cloned().collect();
        // Compose does not count the services of inactive profiles as orphans.
        if options.conventions == Conventions::Compose {
            let inactive = self.loaded.inactive_services.iter();
            self.args.project.skipped.extend(inactive.cloned());
        }
        self.choose_images(destination, options).await?;
        deploy::apply(destination.connection.clone(), self.args, self.loaded, self.spec).await
    }

    /// Decides which images of the selected services are built, and pulls those that the local cluster needs.
    pub(in crate::commands::stack) async fn choose_images(
        &mut self,
        destination: &Destination,
        options: &UpOptions,
    ) -> Result<()> {
        images::limit_to(&self.selected, &self.spec, &mut self.loaded, options);
        if destination.is_dev {
            let wanted = images::Wanted {
                selected: &self.selected,
                spec: &self.spec,
                deployed: &self.deployed,
                options,
            };
            self.args.project.images = wanted.provide(&destination.connection, &mut self.loaded).await?;
        }
        Ok(())
    }
}

/// Returns the named services, or all if there are no names.
pub(in crate::commands::stack) fn select(
    spec: &StackSpec,
    names: &[String],
    with_dependencies: bool,
) -> Result<BTreeSet<String>> {
    if names.is_empty() {
        return Ok(spec.services.keys().cloned().collect());
    }
    let mut selected = BTreeSet::new();
    let mut queue = Vec::from_iter(names.iter().map(String::as_str));
    while let Some(name) = queue.pop() {
        let service = spec
            .services
            .get(name)
            .with_context(|| format!("no such service: {name}"))?;
        if selected.insert(name.to_owned()) && with_dependencies {
            let dependencies = service.depends_on.iter().map(|other| other.service.as_str());
            let all = dependencies.chain(service.task.container.shares_with());
            queue.extend(all.filter(|other| spec.services.contains_key(*other)));
        }
    }
    Ok(selected)
}

fn arguments(destination: &Destination, options: &UpOptions) -> DeployArgs {
    let is_dev = destination.is_dev;
    DeployArgs {
        on_loss: OnLoss::on_cluster(is_dev),
        is_dev,
        default_backups: !is_dev,
        host_paths: options.host_paths,
        prune: options.prune,
        build: !options.no_build,
        no_build: options.no_build,
        plan: options.plan,
        resolve_image: if !is_dev && options.pull == Some(images::Pull::Missing) {
            "changed"
        } else {
            "always"
        }
        .to_owned(),
        ship_files: options.ship_files,
        with_registry_auth: options.with_registry_auth,
        memory: BuildMemory {
            bytes: options.build_memory,
            is_limited: !is_dev,
        },
        wait: WaitArgs {
            limit: time_limit(options.wait_timeout),
            ..WaitArgs::default()
        },
        project: ProjectDeploy {
            ignores_dependencies: options.no_deps,
            has_selection: !options.services.is_empty(),
            has_derived_name: destination.has_derived_name(),
            starts_ended: is_dev,
            stop_grace: options.timeout.map(Duration::from_secs),
            is_followed: options.follows_containers(is_dev),
            ..ProjectDeploy::default()
        },
        ..DeployArgs::new(destination.compose.clone())
    }
}

fn adapt(
    spec: &mut StackSpec,
    loaded: &mut Loaded,
    deployed: &Deployed,
    options: &UpOptions,
    is_dev: bool,
) -> Result<()> {
    for scale in &options.scale {
        let name = &scale.reference;
        let service = spec
            .services
            .get_mut(name)
            .with_context(|| format!("no such service: {name}"))?;
        ensure!(
            is_scalable(service),
            "service {name} cannot be scaled: it is global, a job, or scaled automatically"
        );
        service.mode = Mode::Replicated {
            replicas: scale.replicas,
        };
    }
    let is_named =
        |name: &str| options.services.is_empty() || options.services.iter().any(|named| named == name);
    conventions::recreate(spec, deployed, |name| {
        if is_named(name) {
            options.force_recreate || options.renew_anon_volumes
        } else {
            options.always_recreate_deps
        }
    });
    if !is_dev {
        conventions::set_restart_default(spec, loaded, deployed, true);
        return Ok(());
    }
    conventions::adapt_for_development(spec, loaded, deployed, |name| {
        options.renew_anon_volumes && is_named(name)
    });
    if options.follows_containers(is_dev) {
        conventions::update_at_once(spec, loaded);
    }
    for rule in loaded
        .watch
        .iter()
        .filter(|rule| matches!(rule.action, WatchAction::Sync | WatchAction::SyncAndRestart))
    {
        if let Some(service) = spec.services.get_mut(&rule.service) {
            service
                .task
                .container
                .labels
                .insert(WATCH_LABEL.to_owned(), options.started_at.0.to_string());
        }
    }
    Ok(())
}

fn is_scalable(service: &ServiceSpec) -> bool {
    matches!(service.mode, Mode::Replicated { .. }) && service.automation.autoscale.is_none()
}

/// Returns a warning about an override file that the target leaves out. A target with further files of its own gets a note.
fn skipped_override(project: &Project) -> Option<String> {
    let file = project.skipped_override.as_ref()?;
    if project.files.options.files.len() > 1 {
        note_line(&format!("shoal: note: {file} is not among the target's files"));
        return None;
    }
    Some(format!(
        "{file} is left out, since such files are usually for development; add it to the target's `files` to apply it, or name \
         the files with -c"
    ))
}

/// Describes what a target shares with others, although it is meant to be separate.
fn shared_parts(project: &Project, loaded: &Loaded) -> Omissions {
    let leak = "a service reads .env through env_file, although the target has its own variables; override env_file in the target's file";
    let fixed = loaded.own_volumes.iter().filter(|it| {
        project.files.options.name.is_some()
            && !format!("_{it}_")
                .replace('-', "_")
                .contains(&format!("_{}_", project.stack.replace('-', "_")))
    });
    let fixed = fixed.map(|it| format!("the volume {it} has a fixed name, so other targets on this cluster share its data; rename it in the target's file"));
    Omissions(
        fixed
            .chain(project.files.leaks_default_variables().then(|| leak.to_owned()))
            .collect(),
    )
}
