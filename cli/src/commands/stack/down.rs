//! `shoal down`: removes the stack of the project in the current folder, and waits for its containers.

use super::{Client, destination::Destination};
use crate::{
    commands::node::list_nodes,
    compose_files::ComposeArgs,
    failure::{Exit, Failures},
    output::note_line,
    response::rpc_error,
    terminal::confirm_or_require_force,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    compose: ComposeArgs,
    /// Also remove the volumes that the file declares, except external ones
    #[arg(short, long)]
    volumes: bool,
    /// Do not ask before removing volumes from servers, or another folder's stack
    #[arg(long)]
    force: bool,
}

pub(crate) async fn run(client: &Client, args: DownArgs) -> Result<()> {
    let Destination {
        mut project,
        client,
        is_dev,
    } = Destination::find(client, &args.compose, args.force).await?;
    let connection = client.connect().await?;
    ensure!(
        !args.volumes || !connection.is_confined().await,
        "only administrators may remove volumes: omit --volumes"
    );
    let mut volumes = if args.volumes {
        project.files.load()?.own_volumes
    } else {
        BTreeSet::new()
    };
    let shared = project.volumes_elsewhere();
    for name in volumes.extract_if(.., |it| !is_dev && shared.contains(it)) {
        note_line(&format!(
            "Keeping volume {name}, which other targets may share; `shoal volume rm` removes it"
        ));
    }
    let names = Vec::from_iter(volumes.iter().cloned()).join(", ");
    ensure!(
        !names.contains("{{"),
        "a volume's name is a template: omit --volumes, and use `shoal volume rm`"
    );
    if !confirm_or_require_force(
        args.force || is_dev || volumes.is_empty(),
        &format!("the data in {names}"),
    )? {
        return Err(Exit(1).into());
    }
    let name = match connection
        .control()
        .get_stack(v1::GetStackRequest {
            reference: project.stack.clone(),
        })
        .await
    {
        Err(status) if status.code() == tonic::Code::NotFound => None,
        result => result
            .map_err(rpc_error)?
            .into_inner()
            .stack
            .and_then(|it| Some(it.spec?.name)),
    };
    // The name could also be the start of another stack's ID.
    match name.filter(|it| *it == project.stack) {
        Some(name) => super::rm::remove_and_wait(&client, &name).await?,
        None => note_line("The stack is not deployed."),
    }
    let mut failures = Failures::default();
    for node in if volumes.is_empty() {
        Vec::new()
    } else {
        list_nodes(&connection).await?
    } {
        let result = remove_volumes(&client, node.node.id.as_str(), &volumes).await;
        failures.record(result.with_context(|| format!("node {}", node.hostname())));
    }
    failures.finish()
}

async fn remove_volumes(client: &Client, node: &str, names: &BTreeSet<String>) -> Result<()> {
    let list = client
        .connect()
        .await?
        .for_node(node)?
        .local()
        .volume_list(v1::VolumeListRequest {})
        .await;
    for volume in list
        .map_err(rpc_error)?
        .into_inner()
        .volumes
        .iter()
        .filter(|it| names.contains(&it.name))
    {
        crate::commands::volume::remove_on(client, node, &volume.name).await?;
    }
    Ok(())
}
