//! `shoal completion SHELL`: prints the shell's completion script.
//!
//! The script calls this program for all candidates, so it never goes out of date and can complete names from
//! the cluster.

use crate::{complete::COMPLETE_VAR, output::print_bytes};
use anyhow::{Context, Result};
use clap::builder::PossibleValuesParser;
use clap_complete::env::Shells;

/// Appended for zsh. When zsh autoloads the script as `_shoal`, the first Tab would otherwise only register
/// the completion.
const ZSH_AUTOLOAD: &str = "[[ $funcstack[1] != _shoal ]] || $_comps[shoal] \"$@\"\n";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for
    #[arg(value_parser = PossibleValuesParser::new(Shells::builtins().names()))]
    shell: String,
}

pub(crate) fn run(args: &CompletionArgs) -> Result<()> {
    let shells = Shells::builtins();
    let shell = shells.completer(&args.shell).context("unknown shell")?;
    let mut script = Vec::new();
    // Refer to the program by name, not path, so that the script survives an upgrade or a move.
    shell
        .write_registration(COMPLETE_VAR, "shoal", "shoal", "shoal", &mut script)
        .context("cannot write the script")?;
    if args.shell == "zsh" {
        script.extend(ZSH_AUTOLOAD.as_bytes());
    }
    print_bytes(&script)
}
