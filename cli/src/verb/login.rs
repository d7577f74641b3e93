//! `shoal login`: checks a login with its registry and keeps it where Docker's client keeps its own.
//!
//! The daemon asks the registry, since it is the one that will pull from there; it keeps nothing.

use super::Client;
use crate::{
    docker_config::{DockerConfig, Kept, Login, host_of},
    failure::usage,
    input::{read_line_from, read_text_from},
    output::{note, print},
    registry_login, terminal,
    wire::refused,
};
use anyhow::{Context, Result};
use std::io::Read;

/// Longer than any password or token.
const MAX_PASSWORD_BYTES: u64 = 64 << 10;

#[derive(Clone, clap::Args)]
pub(crate) struct LoginArgs {
    /// User name
    #[arg(short, long)]
    username: Option<String>,
    /// Password or personal access token; others on this machine can see it, --password-stdin is safer
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
    /// Take the password from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Host and port of the registry (Docker Hub if not given)
    #[arg(default_value = "", hide_default_value = true)]
    server: String,
}

impl std::fmt::Debug for LoginArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoginArgs")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

pub(crate) async fn run(client: &Client, args: LoginArgs) -> Result<()> {
    let registry = host_of(&args.server);
    let login = asked(&args)?;
    let mut config = DockerConfig::open()?;
    let request = registry_login::message(registry, &login)?;
    let connection = client.connect().await?;
    connection.local().check_login(request).await.map_err(refused)?;
    if let Kept::File(path) = config.keep(registry, &login)? {
        note(&format!(
            "The password is stored unencrypted in {}. A credential helper avoids that: see \"credsStore\" in Docker's documentation.",
            path.display()
        ));
    }
    print("Login Succeeded\n")
}

/// The login of the flags, and of the terminal for what they leave out.
fn asked(args: &LoginArgs) -> Result<Login> {
    let is_terminal = terminal::stdin_is_terminal();
    let username = match &args.username {
        Some(name) => name.clone(),
        None if args.password_stdin || !is_terminal => {
            return Err(usage("name the user with --username"));
        }
        None => {
            note("Username:");
            line()?
        }
    };
    let password = match &args.password {
        Some(password) => password.clone(),
        None if args.password_stdin => {
            let text = read_text_from(std::io::stdin().lock().take(MAX_PASSWORD_BYTES));
            let text = text.context("cannot read the password from standard input")?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None if !is_terminal => {
            return Err(usage(
                "standard input is not a terminal: give the password with --password-stdin",
            ));
        }
        None => {
            note("Password:");
            let _hidden = terminal::Hidden::enter()?;
            line()?
        }
    };
    if username.is_empty() || password.is_empty() {
        return Err(usage("expected a user name and a password, found an empty one"));
    }
    Ok(Login {
        username,
        password,
        ..Login::default()
    })
}

fn line() -> Result<String> {
    read_line_from(std::io::stdin().lock(), MAX_PASSWORD_BYTES).context("cannot read from the terminal")
}
