//! `shoal stack pause` and `resume`: pause and resume the rolling updates of a stack.
//!
//! No container is frozen: tasks of both revisions keep running.

use super::Client;
use crate::{
    commands::service::{WaitArgs, pause_or_resume},
    complete::{Names, names},
};
use anyhow::Result;
use shoal_core::request::UpdateTarget;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// Stack name or ID
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Stack name or ID
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn pause(client: &Client, args: PauseArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Stack(args.stack), None).await
}

pub(crate) async fn resume(client: &Client, args: ResumeArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Stack(args.stack), Some(args.wait)).await
}
