//! Golden test of the short syntax in the flags of `run` and `create`.

#[path = "../../../../core/tests/short_syntax/table.rs"]
mod table;

use super::spec::{CreateArgs, build_spec};
use clap::Parser;
use shoal_core::model::ServiceSpec;
use std::collections::BTreeMap;
use table::Syntax;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: CreateArgs,
}

fn parse(flag: &str, value: &str) -> Result<ServiceSpec, String> {
    let line = Line::try_parse_from(["run", "--name=web", &format!("--{flag}={value}"), "img"]);
    let line = line.map_err(|error| std::error::Error::source(&error).unwrap().to_string())?;
    let spec = build_spec(line.args, BTreeMap::new())?;
    // Relative paths resolve against the working directory, which depends on the checkout.
    let json = serde_json::to_string(&spec).unwrap();
    let here = std::env::current_dir().unwrap();
    Ok(serde_json::from_str(&json.replace(here.to_str().unwrap(), "/project")).unwrap())
}

#[test]
fn results_are_unchanged() {
    table::check("cli", &parse("restart", "no").unwrap(), |syntax, input| {
        let flag = match syntax {
            Syntax::Volume => "volume",
            Syntax::Tmpfs => "tmpfs",
            Syntax::Port => "publish",
            Syntax::Device => "device",
            Syntax::SecurityOption => "security-opt",
            Syntax::Restart => "restart",
            Syntax::Duration => "health-interval",
            Syntax::Command => "entrypoint",
        };
        Some(match parse(flag, input) {
            Ok(spec) => (Some(spec), Vec::new()),
            Err(message) => (None, vec![format!("error: {message}")]),
        })
    });
}
