//! `shoal service pause` and `resume`: pause and resume a rolling update.
//!
//! No container is frozen: tasks of both revisions keep running.

use super::{Client, WaitArgs};
use crate::{
    commands::request_id,
    complete::{Names, names},
    output::print,
    progress::Wait,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{report::verdict::Goal, request::UpdateTarget};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
}

pub(crate) async fn pause(client: &Client, args: PauseArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Service(args.service), None).await
}

pub(crate) async fn resume(client: &Client, args: ResumeArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Service(args.service), Some(args.wait)).await
}

/// Pauses the target's updates or, if `resume` is given, resumes them and waits according to its flags.
pub(crate) async fn pause_or_resume(
    client: &Client,
    target: UpdateTarget,
    resume: Option<WaitArgs>,
) -> Result<()> {
    let connection = client.connect().await?;
    let (UpdateTarget::Service(reference) | UpdateTarget::Stack(reference)) = &target;
    let request = v1::PauseUpdateRequest {
        reference: reference.clone(),
        stack: matches!(target, UpdateTarget::Stack(_)),
        resume: resume.is_some(),
        request_id: request_id(),
    };
    let since = Wait::now(&connection).await?;
    let result = connection.control().pause_update(request).await;
    let response = result.map_err(rpc_error)?.into_inner();
    print(&format!("{reference}\n"))?;
    match resume {
        Some(flags) => {
            let wait = Wait {
                since,
                ..Wait::of_ids(&response.service_ids, Goal::Ready)?
            };
            flags.apply(wait).follow(&connection).await
        }
        None => Ok(()),
    }
}
