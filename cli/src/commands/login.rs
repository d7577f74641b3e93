//! `shoal login`: verifies credentials with a registry and stores them where Docker's client does.
//!
//! The daemon contacts the registry, since it is the one that pulls. The cluster stores the credentials only with `--share`.

use super::Client;
use crate::{
    docker_config::{CredentialStore, DockerConfig, Login, registry_host},
    failure::usage,
    input::{read_line_from, read_text_from},
    output::{note, print},
    registry_login,
    response::rpc_error,
    terminal,
};
use anyhow::{Context, Result};
use std::io::Read;

/// Longer than any password or token.
const MAX_PASSWORD_BYTES: u64 = 64 << 10;

#[derive(Clone, clap::Args)]
pub(crate) struct LoginArgs {
    /// Username
    #[arg(short, long)]
    username: Option<String>,
    /// Password or personal access token; visible to other users of this machine, so prefer --password-stdin
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
    /// Read the password from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Also store the login in the cluster, for the images of all stacks
    #[arg(long)]
    share: bool,
    /// Registry host and port (default: Docker Hub)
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
    let registry = registry_host(&args.server);
    let login = read_credentials(&args)?;
    let mut config = DockerConfig::open()?;
    let request = registry_login::to_message(registry, &login)?;
    let connection = client.connect().await?;
    connection
        .local()
        .check_login(request.clone())
        .await
        .map_err(rpc_error)?;
    if args.share {
        registry_login::store(&connection, request, None).await?;
    }
    if let CredentialStore::File(path) = config.store(registry, &login)? {
        note(&format!(
            "The password is stored unencrypted in {}. A credential helper avoids that: see \"credsStore\" in Docker's documentation.",
            path.display()
        ));
    }
    print("Login Succeeded\n")
}

/// Returns the credentials from the flags, prompting for missing ones.
fn read_credentials(args: &LoginArgs) -> Result<Login> {
    let is_terminal = terminal::stdin_is_terminal();
    let username = match &args.username {
        Some(name) => name.clone(),
        None if args.password_stdin || !is_terminal => {
            return Err(usage("name the user with --username"));
        }
        None => {
            note("Username:");
            read_line()?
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
            let _hidden = terminal::NoEchoGuard::new()?;
            read_line()?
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

fn read_line() -> Result<String> {
    read_line_from(std::io::stdin().lock(), MAX_PASSWORD_BYTES).context("cannot read from the terminal")
}
