//! `shoal attach TASK`: connects to the standard streams of a task's main process.
//!
//! The process keeps running when the client detaches or exits.

use super::{
    Client,
    session::{self, SessionEnd, SessionOptions},
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    output::note,
    response::rpc_error,
    terminal::DetachKeys,
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, exec_request::Request};
use shoal_core::model::Revision;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AttachArgs {
    /// Key sequence that detaches from the container
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Do not attach standard input
    #[arg(long)]
    no_stdin: bool,
    /// Task: SERVICE.SLOT, an ID or an ID prefix
    #[arg(add = names(Names::Tasks))]
    task: String,
}

pub(crate) async fn run(client: &Client, args: AttachArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::GetTaskRequest {
        reference: args.task.clone(),
    };
    let response = connection
        .control()
        .get_task(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let revision: Revision = response
        .revision
        .context("the manager sent no revision")?
        .try_into()?;
    let container = revision.task.container;
    let options = SessionOptions {
        interactive: !args.no_stdin && (container.tty || container.stdin_open),
        tty: container.tty,
        detach: container.tty.then_some(args.detach_keys),
    };
    match attach_to_task(&connection, args.task.clone(), options, false).await? {
        SessionEnd::Exited(exit) => session::exit_result(&exit),
        SessionEnd::Detached => {
            note(&format!(
                "\nDetached; the container keeps running. Reattach with `shoal attach {}`.",
                args.task
            ));
            Ok(())
        }
        SessionEnd::Interrupted(exit) => {
            note(&format!(
                "shoal: detached; the container keeps running. Reattach with `shoal attach {}`.",
                args.task
            ));
            Err(exit.into())
        }
    }
}

/// Attaches to a task. With `replay`, its earlier output is sent first.
pub(crate) async fn attach_to_task(
    connection: &Connection,
    task: String,
    options: SessionOptions,
    replay: bool,
) -> Result<SessionEnd> {
    let start = v1::AttachStart {
        task,
        options: Some(v1::AttachOptions {
            stdin: options.interactive,
            replay,
            size: options.tty.then(session::size),
        }),
        container: String::new(),
    };
    let (sender, outgoing) = session::open(Request::Attach(start)).await?;
    let incoming = session::await_response(connection.exec().attach(outgoing)).await?;
    sender.run(incoming, options).await
}
