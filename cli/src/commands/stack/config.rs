//! `shoal stack config`: prints what a deploy would read, with the same diagnostics.
//!
//! It needs no daemon.

use crate::{
    compose_files::{ComposeArgs, StackName},
    output::print,
};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    compose: ComposeArgs,
    /// Do not interpolate variables
    #[arg(long)]
    skip_interpolation: bool,
    /// Only validate, and print nothing but warnings and errors
    #[arg(short, long)]
    quiet: bool,
    /// Stack name (default: the Compose file's `name`)
    stack: Option<String>,
}

pub(crate) fn run(args: &ConfigArgs) -> Result<()> {
    // Inspecting a file does not require a stack name.
    let name = StackName {
        explicit: args.stack.as_deref(),
        fallback: Some("stack"),
    };
    let loaded = args.compose.load(name, args.skip_interpolation)?;
    if args.quiet { Ok(()) } else { print(&loaded.merged) }
}
