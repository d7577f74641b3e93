//! Applies the project in the current folder to a command: its target selects the cluster, and `web` stands for `shop_web`.

use super::{
    Client,
    service::{ServiceCommand, list_services},
    stack::StackCommand,
};
use crate::{
    args::Command,
    compose_files::{ComposeArgs, Project, has_project},
    connect::{HostArgs, local},
};
use anyhow::Result;
use shoal_api::v1;

/// Returns the command's client, and completes its short names.
pub(super) async fn resolve(host: HostArgs, command: &mut Command) -> Result<Client> {
    let (mut client, mut project) = (
        Client {
            host,
            ..Client::default()
        },
        None,
    );
    match (&*command, &client.host.to) {
        // These have flags that locate the project.
        (Command::Up(_) | Command::Down(_), _) | (Command::Cluster(_) | Command::Context(_), None) => {
            return Ok(client);
        }
        (Command::Stack(StackCommand::Deploy(_) | StackCommand::Config(_)), Some(_)) => {
            return Err(crate::failure::usage(
                "only `shoal up` reads a target's files and variables",
            ));
        }
        (_, Some(target)) => {
            project = has_project()
                .then(|| Project::find(&ComposeArgs::default(), Some(target)))
                .transpose()?;
            client.host.context = project
                .as_ref()
                .map_or(Some(target.clone()), |it| it.context.clone());
        }
        (_, None) if client.host.is_default() => {
            let socket = local::cluster_socket().await;
            client.host.host = (socket != local::socket()).then(|| socket.display().to_string());
        }
        (_, None) => {}
    }
    let references = references(command);
    // The command itself reports a cluster that cannot be reached, and does not depend on a valid compose file.
    if !references.is_empty()
        && let Some(project) = project.or_else(|| Project::find(&ComposeArgs::default(), None).ok())
        && let Ok(connection) = client.connect().await
    {
        let services = list_services(&connection, project.stack.clone())
            .await
            .unwrap_or_default();
        for reference in references {
            let full = format!("{}_{reference}", project.stack);
            let is_named =
                |name: &str| full == name || full.rsplit_once('.').is_some_and(|(it, _)| it == name);
            if services.iter().any(|it| is_named(&it.service.spec.name))
                && !is_taken(&connection, reference).await
            {
                // `up` ignores the default context, so it may be forgotten.
                if let (None, Some(context)) = (&client.host.context, client.host.selected_context()) {
                    crate::output::note_line(&format!("Using {full} on {context}"));
                }
                *reference = full;
            }
        }
    }
    Ok(client)
}

/// Returns whether a service, task or container has this name, which then keeps its meaning.
async fn is_taken(connection: &crate::connect::Connection, name: &str) -> bool {
    let task = connection
        .control()
        .get_task(v1::GetTaskRequest {
            reference: name.to_owned(),
        })
        .await;
    task.ok()
        .and_then(|it| it.into_inner().task?.task)
        .is_some_and(|it| !it.id.starts_with(name))
        || super::service::get_service(connection, name)
            .await
            .is_ok_and(|it| it.spec.name == name)
}

fn references(command: &mut Command) -> Vec<&mut String> {
    if let Command::Service(command) = command {
        return of_service(command);
    }
    if let Command::Job(command) = command {
        return command.reference().into_iter().collect();
    }
    if let Command::Exec(super::exec::ExecArgs { task: name, .. })
    | Command::Logs(super::logs::LogsArgs { task: name, .. })
    | Command::PortForward(super::port_forward::PortForwardArgs { target: name, .. }) = command
    {
        return vec![name];
    }
    Vec::new()
}

fn of_service(command: &mut ServiceCommand) -> Vec<&mut String> {
    match command {
        ServiceCommand::Create(_) | ServiceCommand::Ls(_) => Vec::new(),
        ServiceCommand::Scale(it) => it.scales.iter_mut().map(|it| &mut it.reference).collect(),
        ServiceCommand::Run(it) => it.words.iter_mut().take(1).collect(),
        ServiceCommand::Logs(it) => vec![&mut it.reference],
        ServiceCommand::Ps(it) => it.services.iter_mut().collect(),
        ServiceCommand::Inspect(it) => it.services.iter_mut().collect(),
        ServiceCommand::Rm(it) => it.services.iter_mut().collect(),
        ServiceCommand::Update(it) => vec![&mut it.service],
        ServiceCommand::Rollback(it) => vec![&mut it.service],
        ServiceCommand::History(it) => vec![&mut it.service],
        ServiceCommand::Pause(it) => vec![&mut it.service],
        ServiceCommand::Resume(it) => vec![&mut it.service],
        ServiceCommand::Promote(it) => vec![&mut it.service],
        ServiceCommand::Rebalance(it) => vec![&mut it.service],
        ServiceCommand::Why(it) => vec![&mut it.service],
    }
}
