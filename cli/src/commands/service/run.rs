//! `shoal service run`: runs a command in a new task of a service, and exits with its code.

use super::{Client, get_service};
use crate::{
    commands::{
        attach::attach_to_task,
        request_id,
        run::{not_run, wait},
        session::{self, SessionEnd, SessionOptions},
        stack::inactive,
    },
    complete::{Names, names},
    connect::Connection,
    failure::{Exit, NOT_RUN},
    output::{note_line, print},
    response::rpc_error,
    spec::{Pair, parse_pair},
    terminal::{stdin_is_terminal, stdout_is_terminal},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Print the run's name once it has started, and keep its logs until `service rm`
    #[arg(short, long)]
    detach: bool,
    /// Allocate no terminal, even if the input and output are one
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// Set an environment variable
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    env: Vec<Pair>,
    /// User or UID, optionally with a group
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIRECTORY")]
    workdir: Option<String>,
    /// Replace the entrypoint
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Use the data of this replica, or of a global service's task on this node (default: the first)
    #[arg(long, value_name = "NUMBER|NODE")]
    replica: Option<String>,
    /// Has no effect: an attached run is always removed
    #[arg(long, hide = true, conflicts_with = "detach")]
    rm: bool,
    /// Has no effect: the input is always attached
    #[arg(short, short_alias = 't', hide = true, action = clap::ArgAction::Count)]
    interactive: u8,
    /// Service, followed by the command (default: the service's own)
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE [COMMAND]", add = names(Names::Services))]
    pub(crate) words: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RunArgs) -> Result<()> {
    let connection = client.connect().await.map_err(not_run)?;
    let detach = args.detach;
    let tty = !detach && !args.no_tty && stdin_is_terminal() && stdout_is_terminal();
    let id = Box::pin(create(client, &connection, args, tty))
        .await
        .map_err(not_run)?;
    let options = SessionOptions {
        interactive: true,
        tty,
        detach: None,
    };
    follow_run(connection, id, (!detach).then_some(options)).await
}

/// Attaches to a run with these options and removes it afterwards, or else waits until it has started.
pub(crate) async fn follow_run(
    connection: Connection,
    id: String,
    options: Option<SessionOptions>,
) -> Result<()> {
    let name = get_service(&connection, &id).await?.spec.name;
    let Some(options) = options else {
        print(&format!("{name}\n"))?;
        return wait::until_started(&connection, &id, 1).await.map_err(not_run);
    };
    let result = match wait::until_ready(&connection, &id, 1).await {
        Err(error) => Err(not_run(error)),
        Ok(task) => match Box::pin(wait::unless_start_fails(
            &connection,
            &id,
            1,
            attach_to_task(&connection, task, options, true),
        ))
        .await
        {
            Ok(SessionEnd::Exited(exit)) => session::exit_result(&exit),
            // The reader of the output has left. The run ends as a local command would.
            Err(error) if error.downcast_ref() == Some(&session::BROKEN_PIPE) => Err(error),
            // The command could not be started, or another program holds one of its ports.
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|exit: &Exit| (NOT_RUN..128).contains(&exit.0)) =>
            {
                Err(error)
            }
            end => {
                note_line(&format!(
                    "shoal: {name} may still be running. `shoal service logs` and `ps` show its result, and `rm` removes it."
                ));
                return if let SessionEnd::Interrupted(exit) = end? {
                    Err(exit.into())
                } else {
                    Ok(())
                };
            }
        },
    };
    let request = v1::RemoveServiceRequest {
        reference: id,
        request_id: request_id(),
    };
    if connection
        .control()
        .remove_service(request)
        .await
        .is_err_and(|it| it.code() != tonic::Code::NotFound)
    {
        crate::journal::warn(format!("{name} was not removed; run `shoal service rm {name}`"));
    }
    result
}

async fn create(client: &Client, connection: &Connection, args: RunArgs, tty: bool) -> Result<String> {
    let RunArgs {
        detach,
        env,
        user,
        workdir,
        entrypoint,
        replica,
        mut words,
        ..
    } = args;
    let reference = words.remove(0);
    if words.first().is_some_and(|it| it == "--") {
        words.remove(0);
    }
    let inactive = match get_service(connection, &reference).await {
        Ok(found) if found.spec.name == reference => None,
        _ => inactive::prepare(client, &reference).await?.map(Into::into),
    };
    let env = env
        .into_iter()
        .filter_map(|it| Some((it.key.clone(), it.value.or_else(|| std::env::var(it.key).ok())?)))
        .collect();
    let request = v1::RunServiceRequest {
        reference,
        inactive,
        entrypoint,
        args: words,
        env,
        user,
        workdir,
        tty,
        awaits_client: !detach,
        replica,
        request_id: request_id(),
        ..v1::RunServiceRequest::default()
    };
    Ok(connection
        .control()
        .run_service(request)
        .await
        .map_err(rpc_error)?
        .into_inner()
        .id)
}
