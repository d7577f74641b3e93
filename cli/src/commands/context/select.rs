//! `shoal context use`: sets the current context.
//!
//! `--host`, `--context`, `SHOAL_HOST`, `SHOAL_CONTEXT` and `SHOAL_RUN_DIR` override it.

use crate::{
    complete::{Names, names},
    connect::project::LOCAL,
    context::{Context, set_current_context},
    output::print,
};
use anyhow::Result;

/// Docker's name for the local daemon.
const DEFAULT: &str = "default";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UseArgs {
    /// Context to use; `local` or `default` selects the local daemon
    #[arg(value_name = "CONTEXT", add = names(Names::Contexts))]
    context: String,
}

pub(crate) fn run(args: &UseArgs) -> Result<()> {
    let name = &args.context;
    let exists = Context::read(name).map(drop);
    if [DEFAULT, LOCAL].contains(&name.as_str()) && exists.is_err() {
        set_current_context(None)?;
    } else {
        exists?;
        set_current_context(Some(name))?;
    }
    print(&format!("{name}\n"))
}
