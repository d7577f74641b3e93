//! `shoal context rm`.
//!
//! Removing a context does not revoke its certificate.

use crate::{
    complete::{Names, names},
    context::remove,
    output::print,
};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Context names
    #[arg(required = true, value_name = "CONTEXT", add = names(Names::Contexts))]
    contexts: Vec<String>,
}

pub(crate) fn run(args: &RmArgs) -> Result<()> {
    for name in &args.contexts {
        remove(name)?;
        print(&format!("{name}\n"))?;
    }
    Ok(())
}
