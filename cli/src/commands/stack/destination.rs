//! Finds the stack and the cluster that `shoal up` and `down` act on.

use crate::{
    commands::{Client, service::list_services},
    compose_files::{ComposeArgs, Project},
    connect::{Connection, local},
    failure::hinted,
    output::note_line,
    response::rpc_error,
    view::service::Summary,
};
use anyhow::Result;
use shoal_api::v1;
use std::net::SocketAddr;

/// Tells apart local projects whose folders have the same name.
pub(super) const FOLDER_LABEL: &str = "shoal.project.source";

/// A project, and the cluster that its commands act on.
pub(super) struct Destination {
    pub(super) project: Project,
    pub(super) client: Client,
    /// Whether this is the cluster of `dev up`. A server's own cluster is as valuable as a target.
    pub(super) is_dev: bool,
}

impl Destination {
    /// Only the command line can select another cluster than the local one.
    pub(super) async fn find(client: &Client, compose: &ComposeArgs, force: bool) -> Result<Self> {
        let mut client = client.clone();
        let host = &mut client.host;
        if host.host.is_some() || host.context.is_some() {
            return Err(crate::failure::usage(
                "name the cluster with --to, which also takes a context",
            ));
        }
        let project = Project::find(compose, host.to.as_deref())?;
        host.context.clone_from(&project.context);
        if host.context.is_none() {
            host.host = Some(
                std::path::absolute(local::cluster_socket().await)?
                    .display()
                    .to_string(),
            );
        }
        let files = Vec::from_iter(
            project
                .files
                .options
                .files
                .iter()
                .filter_map(|it| it.name.rsplit('/').next()),
        );
        let cluster = project.context.clone();
        note_line(&format!(
            "Stack {} on {}, from {}",
            project.stack,
            cluster.as_deref().unwrap_or("the local cluster"),
            files.join(", ")
        ));
        let connection = client.connect().await?;
        let is_dev = cluster.is_none() && {
            let status = connection
                .bootstrap()
                .status(v1::StatusRequest {})
                .await
                .map_err(rpc_error)?
                .into_inner();
            status
                .listen_address
                .parse()
                .is_ok_and(|it: SocketAddr| it.ip().is_loopback())
        };
        let services = if is_dev {
            services_of(&connection, &project.stack).await?
        } else {
            Vec::new()
        };
        let mut folders = services
            .iter()
            .filter_map(|it| it.service.spec.labels.get(FOLDER_LABEL));
        if let Some(other) = folders.find(|it| !force && **it != project.files.options.project_dir) {
            return Err(hinted(
                format!("the stack {} belongs to the project in {other}", project.stack),
                "Give this project a `name`, or pass --force if it is the same one.",
            ));
        }
        Ok(Self {
            project,
            client: Client::over(connection),
            is_dev,
        })
    }
}

/// Returns the services of a stack that may not exist.
pub(super) async fn services_of(connection: &Connection, stack: &str) -> Result<Vec<Summary>> {
    Ok(list_services(connection, String::new())
        .await?
        .into_iter()
        .filter(|it| it.stack == stack)
        .collect())
}
