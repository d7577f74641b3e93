//! Maps between Docker's stacks, which are only a label on their members, and Shoal's stack objects.
//!
//! Members of a stack are shown with the label, and the managers add objects created with the label to the
//! stack. The Docker CLI removes a stack member by member, so removing the last one also removes the stack.

use crate::{calls::App, error::ApiError, shoald::request_id};
use shoal_api::v1;

/// Removes the named stack if it has no members left. Does nothing if `stack` is empty.
pub(crate) async fn remove_if_empty(app: &App, stack: &str) -> Result<(), ApiError> {
    if stack.is_empty() {
        return Ok(());
    }
    let reference = stack.to_owned();
    let response = app
        .shoald
        .control()
        .get_stack(v1::GetStackRequest { reference })
        .await;
    let Ok(response) = response else {
        // The stack was removed concurrently.
        return Ok(());
    };
    let response = response.into_inner();
    if !response.services.is_empty() || !response.networks.is_empty() {
        return Ok(());
    }
    for kind in [v1::PayloadKind::Secret, v1::PayloadKind::Config] {
        let rpc = v1::ListPayloadsRequest { kind: kind.into() };
        let listed = app.shoald.payloads().list_payloads(rpc).await?.into_inner();
        if listed.payloads.iter().any(|payload| payload.stack_name == stack) {
            return Ok(());
        }
    }
    let rpc = v1::RemoveStackRequest {
        reference: response.stack.unwrap_or_default().id,
        request_id: request_id(),
    };
    app.shoald.control().remove_stack(rpc).await?;
    Ok(())
}
