//! Finds the stack and the cluster that a project's commands act on.

use crate::{
    commands::{Client, service::list_services},
    compose_files::{ComposeArgs, Project, has_project},
    connect::{Connection, HostArgs},
    failure::hinted,
    journal,
    output::note_line,
    response::{is_unsupported, rpc_error},
    view::service::Summary,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::Service;

/// Tells apart local projects whose folders have the same name.
pub(super) const FOLDER_LABEL: &str = "shoal.project.source";

// The flags that locate a project.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ProjectArgs {
    /// Path to a Compose file, like -c
    #[arg(short, long, value_name = "FILE", conflicts_with = "files")]
    file: Vec<String>,
    /// Project name (default: the file's `name`, or else the folder's)
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    #[command(flatten)]
    compose: ComposeArgs,
}

impl ProjectArgs {
    pub(super) fn compose(&self) -> ComposeArgs {
        let mut compose = self.compose.clone();
        compose.files.extend(self.file.iter().cloned());
        compose.name.clone_from(&self.project_name);
        compose
    }
}

/// A project, and the cluster that its commands act on.
pub(in crate::commands) struct Destination {
    pub(super) stack: String,
    /// Absent if the command line has only named the project.
    pub(super) project: Option<Project>,
    pub(super) compose: ComposeArgs,
    pub(super) client: Client,
    pub(super) connection: Connection,
    /// Whether this is the cluster of `dev up`. A server's own cluster is as valuable as a target.
    pub(super) is_dev: bool,
}

/// How a command opens its destination.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Opening {
    /// Whether to name the stack and its files even on the local cluster.
    pub(super) is_announced: bool,
    /// Whether the stack of another folder will do.
    pub(super) force: bool,
    /// Whether to start the user's local cluster if none is running.
    pub(super) starts_cluster: bool,
}

impl Destination {
    pub(super) async fn find(client: &Client, args: &ProjectArgs, opening: Opening) -> Result<Self> {
        let compose = args.compose();
        let host = &client.host;
        let has_files = compose.name.is_none()
            || !compose.files.is_empty()
            || compose.project_directory.is_some()
            || has_project();
        let project = has_files
            .then(|| Project::find(&compose, host.to.as_deref()))
            .transpose()?;
        let mut cluster = host.for_project(project.as_ref()).await?;
        if opening.starts_cluster && cluster.name.is_none() {
            crate::commands::dev::start_if_stopped(client).await?;
            cluster = host.for_project(project.as_ref()).await?;
        }
        project
            .iter()
            .try_for_each(|project| host.check_target(project, &cluster))?;
        let stack = project
            .as_ref()
            .map(|project| project.stack.clone())
            .or(compose.name.clone())
            .unwrap_or_default();
        if opening.is_announced || cluster.name.is_some() {
            let files = project.iter().flat_map(|project| &project.files.options.files);
            let files = Vec::from_iter(files.filter_map(|file| file.name.rsplit('/').next())).join(", ");
            let from = if files.is_empty() { "" } else { ", from " };
            let cluster = cluster.name.as_deref().unwrap_or("the local cluster");
            note_line(&format!("Stack {stack} on {cluster}{from}{files}"));
        }
        let destination = Self::connect(&cluster.host, stack, project, compose).await?;
        if destination.is_dev && !opening.force && destination.compose.name.is_none() {
            destination.check_folder().await?;
        }
        Ok(destination)
    }

    async fn connect(
        host: &HostArgs,
        stack: String,
        project: Option<Project>,
        compose: ComposeArgs,
    ) -> Result<Self> {
        let connection = Connection::open(&host.resolve()?).await?;
        Ok(Self {
            is_dev: host.context.is_none() && connection.is_dev().await?,
            client: Client::over(connection.clone()),
            stack,
            project,
            compose,
            connection,
        })
    }

    /// Checks that the stack in which short names were found is the project's own, as the commands of `compose` do.
    pub(in crate::commands) async fn confirm_short_names(host: &HostArgs, project: Project) -> Result<()> {
        let stack = project.stack.clone();
        let mut destination = Self::connect(host, stack, Some(project), ComposeArgs::default()).await?;
        if destination.is_dev {
            destination.check_folder().await?;
        }
        destination.confirm_project().await
    }

    pub(super) fn project(&mut self) -> Result<&mut Project> {
        self.project
            .as_mut()
            .context("there is no compose file in this directory or its parents; name one with -f")
    }

    /// Returns whether the stack's name may belong to another project. On a laptop, `-p` chooses the stack of another folder.
    pub(super) fn has_derived_name(&self) -> bool {
        !self.is_dev || self.compose.name.is_none()
    }

    /// Describes the project, if its files are at hand.
    pub(super) fn claim(&mut self) -> Option<v1::ProjectClaim> {
        let is_named = !self.has_derived_name();
        let project = self.project.as_mut()?;
        let services = project.peek()?.all.into_iter().collect();
        let origin = super::commit::origin(&project.files.options.project_dir, services, self.is_dev);
        Some(v1::ProjectClaim {
            origin: Some(origin),
            is_named,
        })
    }

    /// Asks before a command changes the stack of another project on servers. On a laptop, `find` has compared the folders.
    pub(super) async fn confirm_project(&mut self) -> Result<()> {
        if self.is_dev {
            return Ok(());
        }
        let Some(claim) = self.claim() else { return Ok(()) };
        let request = v1::CheckProjectRequest {
            stack: self.stack.clone(),
            origin: claim.origin,
        };
        let loss = match self.connection.control().check_project(request).await {
            Err(status) if is_unsupported(&status) => None,
            response => response.map_err(rpc_error)?.into_inner().loss,
        };
        let Some(loss) = loss else { return Ok(()) };
        journal::show(loss.clone());
        if journal::accepts_losses() {
            return Ok(());
        }
        journal::confirm_losses(&[loss])
    }

    /// Returns a copy for work on the deployed stack alone.
    pub(super) fn without_project(&self) -> Self {
        Self {
            stack: self.stack.clone(),
            project: None,
            compose: self.compose.clone(),
            client: self.client.clone(),
            connection: self.connection.clone(),
            is_dev: self.is_dev,
        }
    }

    /// Returns the stack's services, including the jobs of `run`.
    pub(super) async fn services(&self) -> Result<Vec<Service>> {
        let services = services_of(&self.connection, &self.stack).await?;
        if services.is_empty() {
            self.connection.check_stack_access(&self.stack).await?;
        }
        Ok(services.into_iter().map(|summary| summary.service).collect())
    }

    /// Returns the named services, or those of the active profiles. On servers, it is an error if one is not deployed.
    pub(super) async fn select(&mut self, names: &[String]) -> Result<Vec<Service>> {
        let services = self.select_deployed(names).await?;
        let deployed = Vec::from_iter(services.iter().map(|service| self.short_name(&service.spec.name)));
        let absent = names.iter().find(|name| !deployed.contains(&name.as_str()));
        if absent.is_some() || services.is_empty() {
            self.refuse_absence(absent)?;
        }
        Ok(services)
    }

    /// Fails on servers, where a command that finds no service has probably met the wrong project or cluster.
    pub(super) fn refuse_absence(&self, service: Option<&String>) -> Result<()> {
        let stack = &self.stack;
        let message = match service {
            _ if self.is_dev => return Ok(()),
            Some(name) => format!("service {name} of stack {stack} is not deployed"),
            None => format!("no service of this project is deployed in a stack {stack}"),
        };
        Err(hinted(
            message,
            "`shoal stack ls` lists the stacks, and -p selects one.",
        ))
    }

    /// Like `select`, but leaves out the services that are not deployed.
    pub(super) async fn select_deployed(&mut self, names: &[String]) -> Result<Vec<Service>> {
        let mut services = self.services().await?;
        let declared = self.project.as_mut().and_then(Project::peek);
        let is_active = |name: &str| {
            let mut declared = declared.iter();
            declared.all(|declared| declared.all.contains(name) && !declared.inactive.contains(name))
        };
        for name in names {
            let is_known = declared.iter().any(|declared| declared.all.contains(name))
                || services
                    .iter()
                    .any(|service| self.short_name(&service.spec.name) == name);
            anyhow::ensure!(is_known, "no such service: {name}");
        }
        services.retain(|service| {
            let name = self.short_name(&service.spec.name);
            let is_chosen = if names.is_empty() {
                is_active(name)
            } else {
                names.iter().any(|named| named == name)
            };
            is_chosen && service.spec.lifecycle.run_of.is_none()
        });
        Ok(services)
    }

    /// Returns the service's name in the compose file.
    pub(super) fn short_name<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(&format!("{}_", self.stack)).unwrap_or(name)
    }

    async fn check_folder(&self) -> Result<()> {
        let services = self.services().await?;
        let own = self.project.as_ref();
        let mut folders = services
            .iter()
            .filter_map(|service| service.spec.labels.get(FOLDER_LABEL));
        match folders.find(|folder| own.is_some_and(|own| **folder != own.files.options.project_dir)) {
            Some(other) => Err(hinted(
                format!("the stack {} belongs to the project in {other}", self.stack),
                format!(
                    "Give this project a `name`. If it is the same one, pass `-p {}`, or --force to `up` and `down`. Commands \
                     without -p accept the full name of a service.",
                    self.stack
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Returns the services of a stack that may not exist.
pub(crate) async fn services_of(connection: &Connection, stack: &str) -> Result<Vec<Summary>> {
    Ok(list_services(connection, String::new())
        .await?
        .into_iter()
        .filter(|it| it.stack == stack)
        .collect())
}
