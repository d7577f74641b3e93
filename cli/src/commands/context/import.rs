//! `shoal context import NAME FILE|-`.
//!
//! Validates the input and never overwrites an existing context.

use crate::{
    connect::ssh::Destination,
    context::Context,
    failure::usage,
    input::{read_commented, read_commented_from},
    output::print,
};
use anyhow::{Context as _, Result};
use shoal_core::model::syntax::CommentStyle;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// Name for the context
    name: String,
    /// Context file, - for standard input, or ssh://USER@HOST
    #[arg(value_name = "FILE|-")]
    file: String,
}

pub(crate) fn run(args: &ImportArgs) -> Result<()> {
    let text = match args.file.as_str() {
        "-" => read_commented_from(std::io::stdin().lock(), CommentStyle::Trailing),
        host if host.starts_with("ssh://") => {
            host.split(',')
                .try_for_each(|it| it.parse::<Destination>().map(drop))
                .map_err(usage)?;
            Ok(Context {
                host: host.to_owned(),
                ..Context::default()
            }
            .to_toml()?)
        }
        path => read_commented(path, CommentStyle::Trailing),
    };
    let text = text.with_context(|| format!("cannot read {}", args.file))?;
    let context = Context::parse(&text).with_context(|| format!("{} is not a context", args.file))?;
    context.save(&args.name)?;
    print(&format!("{}\n", args.name))
}
