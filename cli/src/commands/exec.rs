//! `shoal exec`: runs a command in a task's container and forwards its streams, terminal and exit code.
//!
//! The command is terminated when the client exits, unless it was started with `--detach`.

use super::{
    Client,
    port_forward::find_task,
    service::get_service,
    session::{self, SessionEnd, SessionOptions},
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    failure::usage,
    spec::Pair,
    terminal,
};
use anyhow::Result;
use shoal_api::v1::{self, exec_request::Request};
use std::collections::HashMap;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExecArgs {
    /// Run the command in the background and discard its output
    #[arg(short, long, conflicts_with = "interactive")]
    pub(super) detach: bool,
    /// Attach standard input
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Set an environment variable; NAME alone takes the value from the local environment
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = crate::spec::parse_pair)]
    pub(super) env: Vec<Pair>,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long)]
    pub(super) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIRECTORY")]
    pub(super) workdir: Option<String>,
    /// Give the process all capabilities
    #[arg(long)]
    pub(super) privileged: bool,
    /// Task: SERVICE.SLOT, an ID or an ID prefix; a service stands for one of its running tasks
    #[arg(add = names(Names::Tasks))]
    pub(crate) task: String,
    /// Command to run, with its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub(super) command: Vec<String>,
}

/// Runs a hook's command in a task, and prints its output.
pub(crate) async fn run_hook(client: &Client, task: &str, hook: &shoal_core::model::Hook) -> Result<()> {
    let env = hook.env.iter().map(|(name, value)| Pair {
        key: name.clone(),
        value: Some(value.clone()),
    });
    let args = ExecArgs {
        detach: false,
        interactive: false,
        tty: false,
        env: env.collect(),
        user: hook.user.clone(),
        workdir: hook.workdir.clone(),
        privileged: hook.privileged,
        task: task.to_owned(),
        command: hook.command.clone(),
    };
    Box::pin(run(client, args)).await
}

pub(crate) async fn run(client: &Client, args: ExecArgs) -> Result<()> {
    if args.tty && args.interactive && !terminal::stdin_is_terminal() {
        return Err(usage("the input is not a terminal: omit -t"));
    }
    let connection = client.connect().await?;
    let local_env = |name: &str| std::env::var(name).ok();
    let env: HashMap<String, String> = args
        .env
        .iter()
        .filter_map(|pair| {
            Some((
                pair.key.clone(),
                pair.value.clone().or_else(|| local_env(&pair.key))?,
            ))
        })
        .collect();
    let start = v1::ExecStart {
        task: choose_task(&connection, &args.task).await?,
        options: Some(v1::ExecOptions {
            id: String::new(),
            command: args.command.clone(),
            env: env.into_iter().collect(),
            user: args.user.clone(),
            workdir: args.workdir.clone(),
            tty: args.tty,
            stdin: args.interactive,
            size: args.tty.then(session::size),
            detach: args.detach,
            outlives_client: false,
            privileged: args.privileged,
        }),
    };
    let (sender, outgoing) = session::open(Request::Start(start)).await?;
    let incoming = session::await_response(connection.exec().run(outgoing)).await?;
    let options = SessionOptions {
        interactive: args.interactive,
        tty: args.tty,
        detach: None,
    };
    match sender.run(incoming, options).await? {
        SessionEnd::Exited(exit) => session::exit_result(&exit),
        SessionEnd::Detached => Ok(()),
        SessionEnd::Interrupted(exit) => Err(exit.into()),
    }
}

/// Returns a running task if `reference` names a service and no task.
async fn choose_task(connection: &Connection, reference: &str) -> Result<String> {
    // A slot or a whole ID needs no request.
    if reference.contains('.') || reference.parse::<shoal_core::model::TaskId>().is_ok() {
        return Ok(reference.to_owned());
    }
    let task = connection
        .control()
        .get_task(v1::GetTaskRequest {
            reference: reference.to_owned(),
        })
        .await;
    if task.is_err_and(|it| it.code() == tonic::Code::NotFound)
        && get_service(connection, reference)
            .await
            .is_ok_and(|it| it.spec.name == reference && it.spec.own.is_none())
    {
        return Ok(find_task(connection, reference).await?.id.to_string());
    }
    Ok(reference.to_owned())
}
