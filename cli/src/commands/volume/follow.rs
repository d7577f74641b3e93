//! Follows operations on volumes until they end, also across a change of leader.

use super::Client;
use crate::{
    commands::now,
    connect::Connection,
    failure::{Failures, hinted},
    output::{note_line, one_line, print},
    progress::Wait,
    response::{is_transient, rpc_error},
    view::backup::{operation_result, operation_status, operation_subject},
};
use anyhow::{Context as _, Result, anyhow};
use shoal_api::v1;
use shoal_core::{
    model::{OperationKind, OperationStep, VolumeOperation},
    report::verdict::Goal,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// How long to try reaching a leader before leaving the operation to itself.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The interval between lines that show only further progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Prints the result of each operation. Fails if one of them does or could not be started, or if a service does not run
/// on the data that was restored or moved.
pub(crate) async fn follow(client: &Client, started: v1::StartedOperations) -> Result<()> {
    for warning in &started.warnings {
        crate::journal::warn(warning);
    }
    let mut failures = Failures::default();
    // Ask for all at once, since the results of finished operations expire.
    let results = futures::future::join_all(started.ids.iter().map(|id| follow_one(client, id))).await;
    let services = BTreeSet::from_iter(
        results
            .into_iter()
            .filter_map(|result| failures.record(result))
            .flatten(),
    );
    if !services.is_empty() {
        let wait = Wait::of_ids(&Vec::from_iter(services), Goal::Resumed)?;
        let resumed = wait.follow(&client.connect().await?).await;
        failures.record(resumed.context("the data is in place, but its service does not run"));
    }
    for (name, node) in &started.mirrors {
        failures.record(super::mirror::follow_move(&client.connect().await?, name, node).await);
    }
    for failure in started.failures {
        failures.add(anyhow!(one_line(&failure)));
    }
    failures.finish()
}

/// Returns the IDs of the services that should now run on the operation's volumes.
async fn follow_one(client: &Client, id: &str) -> Result<Vec<String>> {
    let mut connection = None;
    let mut shown = (OperationStep::Copying, Instant::now());
    loop {
        let mut response = poll(client, &mut connection, id).await?;
        let operation = response
            .operation
            .take()
            .context("the manager sent no operation")?;
        let operation = VolumeOperation::try_from(operation)?;
        match operation.step {
            OperationStep::Completed => {
                if !operation.error.is_empty() {
                    crate::journal::warn(&operation.error);
                }
                print(&operation_result(&operation, &response.hostname, now()))?;
                return Ok(response.services);
            }
            OperationStep::Failed => return Err(failure(&operation, &response.hostname)),
            step if step != shown.0 || shown.1.elapsed() >= PROGRESS_INTERVAL => {
                note_line(&operation_status(&operation, &response));
                shown = (step, Instant::now());
            }
            OperationStep::Copying | OperationStep::Stopping | OperationStep::Installing => {}
        }
    }
}

/// Returns the operation's state, reconnecting if necessary.
async fn poll(
    client: &Client,
    connection: &mut Option<Connection>,
    id: &str,
) -> Result<v1::AwaitOperationResponse> {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        let opened = match connection.take() {
            Some(open) => Ok(open),
            None => client.connect().await,
        };
        let error = match opened {
            Ok(open) => match open
                .volumes()
                .await_operation(v1::AwaitOperationRequest { id: id.to_owned() })
                .await
            {
                Ok(response) => {
                    *connection = Some(open);
                    return Ok(response.into_inner());
                }
                Err(status) if is_transient(&status) => rpc_error(status),
                Err(status) => return Err(rpc_error(status)),
            },
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(error
                .context("the operation continues without this command; see `shoal volume ls --cluster`"));
        }
        sleep(RECONNECT_DELAY).await;
    }
}

fn failure(operation: &VolumeOperation, host: &str) -> anyhow::Error {
    let target = if operation.kind == OperationKind::Move {
        format!(" to {host}")
    } else {
        String::new()
    };
    let message = one_line(&format!(
        "the {} of {}{target} failed: {}",
        operation.kind.name(),
        operation_subject(operation),
        operation.error
    ));
    match operation.kind {
        OperationKind::Move => hinted(message, "The data and the tasks remain on their previous node."),
        _ => anyhow!(message),
    }
}
