//! `shoal run IMAGE [COMMAND…]`: one container, with the caller at its streams; `shoal create` makes it alone.
//!
//! Its program waits for its caller before it starts, so that nothing it writes is missed; its exit code is this command's.

mod leftover;
mod spec;
pub(super) mod wait;
mod waiting;

use super::{
    Client, attach,
    image::pull_with_login,
    request_id,
    session::{self, Caller, End},
};
use crate::{
    connect::Connection,
    failure::{Exit, NOT_RUN, report, usage},
    output::{note, print},
    terminal,
    wire::{lacks_image, refused},
};
use anyhow::{Error, Result};
use leftover::{Leftover, both};
use shoal_api::v1;
pub(crate) use spec::{CreateArgs, RestartArg, RunArgs};

/// How a container is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begin {
    NotYet,
    AtOnce,
    /// Once its caller is attached.
    Attached,
}

pub(crate) async fn create(client: &Client, args: CreateArgs) -> Result<()> {
    let (_, made, _) = Box::pin(make(client, args, Begin::NotYet)).await?;
    print(&format!("{}\n", made.id))
}

pub(crate) async fn run(client: &Client, args: RunArgs) -> Result<()> {
    let RunArgs {
        detach,
        detach_keys,
        container,
    } = args;
    let rm = container.rm;
    let caller = Caller {
        interactive: container.interactive,
        tty: container.tty,
        detach: container.tty.then_some(detach_keys),
    };
    if caller.tty && caller.interactive && !detach && !terminal::stdin_is_terminal() {
        return Err(not_run(usage("the input is not a terminal: leave -t away")));
    }
    let begin = if detach { Begin::AtOnce } else { Begin::Attached };
    let (connection, made, name) = Box::pin(make(client, container, begin)).await.map_err(not_run)?;
    let left = Leftover {
        connection: &connection,
        container: &made.id,
        name: &name,
        rm,
    };
    if detach {
        let started = wait::until_started(&connection, &made.service, 1).await;
        let started = started.map_err(not_run);
        let cleared = match &started {
            Ok(()) => Ok(()),
            Err(_) => left.remove().await,
        };
        print(&format!("{}\n", made.id))?;
        return both(started, cleared);
    }
    let task = match wait::until_ready(&connection, &made.service, 1).await {
        Ok(task) => task,
        Err(error) => return both(Err(not_run(error)), left.remove().await),
    };
    match Box::pin(attach::to(&connection, task, caller, true)).await {
        Ok(End::Detached) => {
            note(&format!(
                "\nLeft; the program goes on. `shoal attach {name}` comes back, `shoal stop {name}` ends it."
            ));
            Ok(())
        }
        Ok(End::GivenUp(exit)) => {
            left.given_up().await;
            Err(exit.into())
        }
        Ok(End::Exited(exit)) => both(session::exited(&exit), left.remove().await),
        // Nobody listens any more.
        Err(error) if error.is::<Exit>() => both(Err(error), left.remove().await),
        // It is the session that ended: the program may still run.
        Err(error) => {
            if rm {
                note(&format!(
                    "shoal: {name} is left, and is removed when it ends. `shoal rm --force {name}` removes it at once."
                ));
            }
            Err(error)
        }
    }
}

/// Makes the container; its name beside what the manager says of it.
async fn make(
    client: &Client,
    args: CreateArgs,
    begin: Begin,
) -> Result<(Connection, v1::CreateContainerResponse, String)> {
    if let Some(text) = args.log.note() {
        note(&text);
    }
    let env = args.lists.env_of_files()?;
    let node = args.node.clone().unwrap_or_default();
    let unless_stopped = args.restart.unless_stopped;
    let mut spec = spec::service(args, env).map_err(usage)?;
    if begin == Begin::NotYet {
        spec.mode = shoal_core::model::Mode::Replicated { replicas: 0 };
    }
    let (name, image) = (spec.name.clone(), spec.task.container.image.clone());
    let connection = client.connect().await?;
    let request = v1::CreateContainerRequest {
        node,
        spec: Some(spec.into()),
        request_id: request_id(),
        no_resolve_image: false,
        unless_stopped,
        awaits_client: begin == Begin::Attached,
        created_with: String::new(),
        // Scripts find what `run` left by the verbs for services.
        listed: begin != Begin::NotYet,
    };
    let mut answer = connection.containers().create_container(request.clone()).await;
    // As `docker run` does: pulled here by the caller's own login, which the cluster does not keep.
    if let Err(status) = &answer
        && lacks_image(status)
        && pull_with_login(&connection, &image).await?
    {
        answer = connection.containers().create_container(request).await;
    }
    Ok((connection, answer.map_err(refused)?.into_inner(), name))
}

/// Says why there is no program whose exit code could be this command's, and ends with Docker's code for that.
fn not_run(error: Error) -> Error {
    if error.is::<Exit>() {
        return error;
    }
    if let (Some(text), _) = report(&error) {
        note(&text);
    }
    Exit(NOT_RUN).into()
}
