//! `shoal run IMAGE [COMMAND…]` creates and starts a standalone container; `shoal create` only creates it.
//!
//! The program starts only once the client is attached, so no output is missed. Its exit code becomes the
//! command's.

mod cleanup;
#[cfg(test)]
mod short_syntax;
mod spec;
pub(super) mod wait;
mod waiting;

use super::{
    Client, attach,
    image::{pull_image, pull_with_login},
    request_id,
    session::{self, SessionEnd, SessionOptions},
};
use crate::{
    connect::Connection,
    failure::{Exit, NOT_RUN, report, usage},
    output::{note, print},
    response::{is_image_error, rpc_error},
    terminal,
};
use anyhow::{Error, Result};
use cleanup::{Cleanup, combine_results};
use shoal_api::v1;
use shoal_core::model::PortMode;
pub(crate) use spec::{CreateArgs, RestartArg, RunArgs};

/// When to start a new container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartMode {
    Never,
    Immediately,
    /// Once the client is attached.
    AfterAttach,
}

pub(crate) async fn create(client: &Client, args: CreateArgs) -> Result<()> {
    let (_, created, _) = Box::pin(create_container(client, args, StartMode::Never)).await?;
    print(&format!("{}\n", created.id))
}

pub(crate) async fn run(client: &Client, args: RunArgs) -> Result<()> {
    let RunArgs {
        detach,
        detach_keys,
        container,
    } = args;
    let rm = container.rm;
    let options = SessionOptions {
        interactive: container.interactive,
        tty: container.tty,
        detach: container.tty.then_some(detach_keys),
    };
    if options.tty && options.interactive && !detach && !terminal::stdin_is_terminal() {
        return Err(not_run(usage("the input is not a terminal: omit -t")));
    }
    let start_mode = if detach {
        StartMode::Immediately
    } else {
        StartMode::AfterAttach
    };
    let (connection, created, name) = Box::pin(create_container(client, container, start_mode))
        .await
        .map_err(not_run)?;
    let cleanup = Cleanup {
        connection: &connection,
        container: &created.id,
        name: &name,
        rm,
    };
    if detach {
        let started = wait::until_started(&connection, &created.service, 1).await;
        let started = started.map_err(not_run);
        let removed = match &started {
            Ok(()) => Ok(()),
            Err(_) => cleanup.remove().await,
        };
        print(&format!("{}\n", created.id))?;
        return combine_results(started, removed);
    }
    let task = match wait::until_ready(&connection, &created.service, 1).await {
        Ok(task) => task,
        Err(error) => return combine_results(Err(not_run(error)), cleanup.remove().await),
    };
    let session = attach::attach_to_task(&connection, task, options, true);
    match Box::pin(wait::unless_start_fails(
        &connection,
        &created.service,
        1,
        session,
    ))
    .await
    {
        Ok(SessionEnd::Detached) => {
            note(&format!(
                "\nDetached; the container keeps running. Reattach with `shoal attach {name}`, or stop \
                 it with `shoal stop {name}`."
            ));
            Ok(())
        }
        Ok(SessionEnd::Interrupted(exit)) => {
            cleanup.on_interrupt().await;
            Err(exit.into())
        }
        Ok(SessionEnd::Exited(exit)) => combine_results(session::exit_result(&exit), cleanup.remove().await),
        // Standard output was closed, the client was interrupted, or a port is taken.
        Err(error) if error.is::<Exit>() => combine_results(Err(error), cleanup.remove().await),
        // Only the session failed: the program may still be running.
        Err(error) => {
            if rm {
                note(&format!(
                    "shoal: {name} was not removed yet, and is removed when it exits. `shoal rm \
                     --force {name}` removes it now."
                ));
            }
            Err(error)
        }
    }
}

/// Creates the container. Returns the connection, the manager's response and the container's name.
async fn create_container(
    client: &Client,
    args: CreateArgs,
    start_mode: StartMode,
) -> Result<(Connection, v1::CreateContainerResponse, String)> {
    if let Some(text) = args.log.note() {
        note(&text);
    }
    let env = args.lists.read_env_files()?;
    let node = args.node.clone().unwrap_or_default();
    let unless_stopped = args.restart.unless_stopped;
    let mut spec = spec::build_spec(args, env).map_err(usage)?;
    if start_mode == StartMode::Never {
        spec.mode = shoal_core::model::Mode::Replicated { replicas: 0 };
    }
    let name = spec.name.clone();
    let image = spec.task.container.image.clone();
    let connection = client.connect().await?;
    super::support::check(&connection, &[&spec]).await?;
    let has_ingress_port = spec.ports.iter().any(|port| port.mode == PortMode::Ingress);
    if has_ingress_port && connection.is_worker().await {
        note("shoal: a worker publishes ports only on itself, not on all nodes.");
        spec.ports.iter_mut().for_each(|port| port.mode = PortMode::Host);
    }
    let request = v1::CreateContainerRequest {
        node,
        spec: Some(spec.into()),
        request_id: request_id(),
        no_resolve_image: false,
        unless_stopped,
        awaits_client: start_mode == StartMode::AfterAttach,
        created_with: String::new(),
        // List a container from `run` as a service too, because scripts use the `service` commands to find
        // it. One from `create` is not listed.
        listed: start_mode != StartMode::Never,
    };
    let mut response = connection.containers().create_container(request.clone()).await;
    // If the cluster cannot get the image, pull it with the user's credentials, as `docker run` does, and
    // retry. The cluster does not store these credentials.
    if let Err(status) = &response
        && is_image_error(status)
        && pull(&connection, &image).await?
    {
        response = connection.containers().create_container(request).await;
    }
    Ok((connection, response.map_err(rpc_error)?.into_inner(), name))
}

/// Pulls an image that the cluster did not find, if that can succeed. Returns whether it pulled. For a worker,
/// the cluster looks only on that node.
async fn pull(connection: &Connection, image: &str) -> Result<bool> {
    if connection.is_worker().await {
        pull_image(connection, image).await.map(|()| true)
    } else {
        pull_with_login(connection, image).await
    }
}

/// Prints why the program did not run, and returns Docker's exit code for that case.
pub(super) fn not_run(error: Error) -> Error {
    if error.is::<Exit>() {
        return error;
    }
    if let (Some(text), _) = report(&error) {
        note(&text);
    }
    Exit(NOT_RUN).into()
}
