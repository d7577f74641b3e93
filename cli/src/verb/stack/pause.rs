//! `shoal stack pause` and `resume`: hold the rolling updates of a stack, and continue.
//!
//! No container is frozen: tasks of both revisions keep running.

use super::Client;
use crate::{
    complete::{Names, names},
    verb::service::{WaitArgs, pause_or_resume},
};
use anyhow::Result;
use shoal_core::request::UpdateTarget;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// Name or id
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Name or id
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn pause(client: &Client, args: PauseArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Stack(args.stack), None).await
}

pub(crate) async fn resume(client: &Client, args: ResumeArgs) -> Result<()> {
    pause_or_resume(client, UpdateTarget::Stack(args.stack), Some(args.wait)).await
}
