//! Applies the project in the current folder to a command: `web` stands for `shop_web` on the project's cluster.

use super::{
    Client,
    job::JobCommand,
    service::{ServiceCommand, get_service},
    stack::{
        StackCommand,
        compose::{ComposeCommandArgs, ServiceVerb},
        destination::{Destination, services_of},
    },
};
use crate::{
    args::Command,
    compose_files::{ComposeArgs, Project, has_project},
    connect::{Connection, HostArgs, local, project::is_local},
    failure::{hinted, usage},
    output::note_line,
};
use anyhow::Result;
use shoal_api::v1;
use std::collections::BTreeMap;

/// Returns the command's client, and completes its short names.
pub(super) async fn resolve(host: HostArgs, command: &mut Command) -> Result<Client> {
    if let Command::Logs(logs) = command
        && logs.task.is_none()
        && has_project()
    {
        *command = Command::Compose(Box::new(ComposeCommandArgs::of_logs(logs.options.clone())));
    }
    let mut client = Client {
        host: host.clone(),
        ..Client::default()
    };
    match (&*command, &host.to) {
        // These have flags that locate the project.
        (Command::Up(_) | Command::Down(_) | Command::Compose(_), _)
        | (Command::Cluster(_) | Command::Context(_), None) => {
            return Ok(client);
        }
        (Command::Stack(StackCommand::Deploy(_) | StackCommand::Config(_)), Some(_)) => {
            return Err(usage("only `shoal up` reads a target's files and variables"));
        }
        (_, Some(_)) => client.host = host.for_project(project(&host)?.as_ref()).await?.host,
        (_, None) if host.selected_context().is_some_and(|name| is_local(&name)) => {
            client.host.host = Some(local::cluster_socket().await.display().to_string());
        }
        (_, None) if host.is_default() && !matches!(command, Command::Stack(StackCommand::Logs(_))) => {
            let socket = local::cluster_socket().await;
            client.host.host = (socket != local::socket()).then(|| socket.display().to_string());
        }
        (_, None) => {}
    }
    let mut copied = match command {
        Command::Cp(args) => args.container(),
        _ => None,
    };
    let names = Vec::from_iter(
        references(command)
            .into_iter()
            .chain(&mut copied)
            .map(|name| name.clone()),
    );
    // The command itself reports a cluster that cannot be reached, and does not depend on a valid compose file.
    let Some(mut project) = (!names.is_empty())
        .then(|| project(&host).ok().flatten())
        .flatten()
    else {
        return Ok(client);
    };
    let Some(found) = find_services(&host, &client, &mut project, &names).await? else {
        return Ok(client);
    };
    if let Some(replacement) = for_services(command, &names, &found)? {
        *command = replacement;
        return Ok(Client {
            host,
            ..Client::default()
        });
    }
    if !only_reads(command) {
        Destination::confirm_short_names(&found.client.host, project).await?;
    }
    for name in references(command).into_iter().chain(&mut copied) {
        *name = found.full_names.get(name).unwrap_or(name).clone();
    }
    if let (Command::Cp(args), Some(name)) = (command, copied) {
        args.set_container(&name);
    }
    Ok(found.client)
}

/// Returns the project in the current folder, if there is one.
pub(super) fn project(host: &HostArgs) -> Result<Option<Project>> {
    has_project()
        .then(|| Project::find(&ComposeArgs::default(), host.to.as_deref()))
        .transpose()
}

/// The services of a project that a command has named.
struct NamedServices {
    client: Client,
    /// The stored names, by the given ones.
    full_names: BTreeMap<String, String>,
    /// Whether they are on the project's cluster.
    is_project_cluster: bool,
}

/// Looks for the names on the project's cluster. `other` is the cluster that the command would use without a project.
async fn find_services(
    host: &HostArgs,
    other: &Client,
    project: &mut Project,
    names: &[String],
) -> Result<Option<NamedServices>> {
    let cluster = host.for_project(Some(project)).await?;
    let client = Client {
        host: cluster.host,
        ..Client::default()
    };
    let connection = client.connect().await.ok();
    let full_names = expand(connection.as_ref(), project, names).await;
    if !full_names.is_empty() {
        return Ok(Some(NamedServices {
            client,
            full_names,
            is_project_cluster: true,
        }));
    }
    if cluster.name.is_some() || host.to.is_some() || host.context.is_some() || host.is_default() {
        return Ok(None);
    }
    let full_names = expand(other.connect().await.ok().as_ref(), project, names).await;
    let place = host.selected_context().unwrap_or_else(|| "SHOAL_HOST".to_owned());
    let Some(name) = full_names.values().next() else {
        // The name keeps its literal meaning, although the user may have meant the project's service.
        let declared = project.peek().map(|it| it.all).unwrap_or_default();
        let is_declared = |name: &&String| name.split('.').next().is_some_and(|it| declared.contains(it));
        if let Some(name) = names.iter().find(is_declared) {
            note_line(&format!("Looking for {name} on {place}, outside this project"));
        }
        return Ok(None);
    };
    // On a machine without a cluster, the command can mean no other one.
    if local::exists() {
        let message =
            format!("{name} is not on the local cluster, which a project's commands use, but on {place}");
        return Err(hinted(
            message,
            format!("Select that cluster with --to, or use the full name {name}."),
        ));
    }
    note_line(&format!("Using {name} on {place}"));
    Ok(Some(NamedServices {
        client: other.clone(),
        full_names,
        is_project_cluster: false,
    }))
}

/// Returns the stored names for those of `names` that stand for the project's services or replicas.
async fn expand(
    connection: Option<&Connection>,
    project: &Project,
    names: &[String],
) -> BTreeMap<String, String> {
    let mut full_names = BTreeMap::new();
    let Some(connection) = connection else {
        return full_names;
    };
    let services = services_of(connection, &project.stack).await.unwrap_or_default();
    for name in names {
        let full = format!("{}_{name}", project.stack);
        let is_named =
            |service: &str| full == service || full.rsplit_once('.').is_some_and(|(stem, _)| stem == service);
        if services
            .iter()
            .any(|summary| is_named(&summary.service.spec.name))
            && !is_taken(connection, name).await
        {
            full_names.insert(name.clone(), full);
        }
    }
    full_names
}

/// Returns whether a service, replica or container has exactly this name, which then keeps its meaning.
async fn is_taken(connection: &Connection, name: &str) -> bool {
    let task = connection
        .control()
        .get_task(v1::GetTaskRequest {
            reference: name.to_owned(),
        })
        .await;
    let owner = task
        .ok()
        .and_then(|task| task.into_inner().task)
        .map(|summary| summary.service_name);
    owner.is_some_and(|owner| name == owner || name.rsplit_once('.').is_some_and(|(stem, _)| stem == owner))
        || get_service(connection, name)
            .await
            .is_ok_and(|service| service.spec.name == name)
}

/// Replaces a command for standalone containers with the one that does the same to services, or names that one.
fn for_services(command: &Command, names: &[String], found: &NamedServices) -> Result<Option<Command>> {
    let (word, verb, timeout) = match command {
        Command::Start(args) => ("start", args.is_plain().then_some(ServiceVerb::Start), None),
        Command::Stop(args) => ("stop", args.is_plain().then_some(ServiceVerb::Stop), args.time),
        Command::Restart(args) => (
            "restart",
            args.is_plain().then_some(ServiceVerb::Restart),
            args.time,
        ),
        Command::Rm(_) => ("rm", None, None),
        Command::Wait(_) => ("wait", None, None),
        Command::Port(_) => ("port", None, None),
        _ => return Ok(None),
    };
    let are_services = names
        .iter()
        .all(|name| found.full_names.contains_key(name) && !name.contains('.'));
    if let Some(verb) = verb
        && are_services
        && found.is_project_cluster
    {
        return Ok(Some(Command::Compose(Box::new(ComposeCommandArgs::of_verb(
            verb,
            names.to_vec(),
            timeout,
        )))));
    }
    let (name, full) = found
        .full_names
        .first_key_value()
        .map_or(("", ""), |(name, full)| (name, full));
    Err(hinted(
        format!("{name} stands for {full} of this project, which is no standalone container"),
        format!(
            "Use `shoal compose {word} {}`.",
            name.split('.').next().unwrap_or(name)
        ),
    ))
}

/// Returns whether the command is harmless if the stack turns out to be that of another project.
fn only_reads(command: &Command) -> bool {
    matches!(
        command,
        Command::Logs(_)
            | Command::Top(_)
            | Command::Job(JobCommand::History { .. } | JobCommand::Logs { .. })
            | Command::Service(
                ServiceCommand::Logs(_)
                    | ServiceCommand::Ps(_)
                    | ServiceCommand::Inspect(_)
                    | ServiceCommand::History(_)
                    | ServiceCommand::Why(_)
            )
    )
}

fn references(command: &mut Command) -> Vec<&mut String> {
    match command {
        Command::Service(command) => of_service(command),
        Command::Job(command) => command.reference().into_iter().collect(),
        Command::Exec(args) => vec![&mut args.task],
        Command::Logs(args) => args.task.iter_mut().collect(),
        Command::PortForward(args) => vec![&mut args.target],
        Command::Top(args) => args.container.iter_mut().collect(),
        Command::Port(args) => vec![&mut args.container],
        Command::Start(args) => args.containers.iter_mut().collect(),
        Command::Stop(args) | Command::Restart(args) => args.containers.iter_mut().collect(),
        Command::Rm(args) => args.containers.iter_mut().collect(),
        Command::Wait(args) => args.containers.iter_mut().collect(),
        Command::Kill(args) => args.containers.iter_mut().collect(),
        Command::Pause(args) | Command::Unpause(args) => args.containers.iter_mut().collect(),
        _ => Vec::new(),
    }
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
