//! `shoal token …`: creates, lists and revokes the tokens that clients pass in `SHOAL_TOKEN`.

use super::{
    Client,
    multi::for_each_name,
    user::{CredentialListArgs, list_credentials, revoke},
};
use crate::{
    complete::{Names, names},
    output::{note, print},
    response::rpc_error,
    units::{parse_duration, rfc3339},
    view::short_id,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{CredentialKind, WallTime};
use std::time::Duration;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum TokenCommand {
    /// Create a token and print it
    Create(CreateArgs),
    /// List tokens, login links and dashboard sessions
    #[command(visible_alias = "list")]
    Ls(CredentialListArgs),
    /// Revoke tokens and close their connections
    #[command(visible_aliases = ["remove", "revoke"])]
    Rm(RmArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// User whose rights the token grants
    #[arg(long, add = names(Names::Users))]
    user: String,
    /// Lifetime of the token
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_duration)]
    expires: Duration,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// IDs from `shoal token ls`, or unique prefixes
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
}

pub(crate) async fn run(client: &Client, command: TokenCommand) -> Result<()> {
    use CredentialKind::{LoginCode, Session, Token};
    let connection = client.connect().await?;
    match command {
        TokenCommand::Create(CreateArgs { user, expires }) => {
            let request = v1::CreateTokenRequest {
                user,
                lifetime_seconds: expires.as_secs(),
            };
            let issued = connection
                .users()
                .create_token(request)
                .await
                .map_err(rpc_error)?
                .into_inner();
            print(&format!("{}\n", issued.token))?;
            super::cluster::ca::warn_of_rotation(&connection).await;
            note(&format!(
                "This token is shown only once and expires at {}. To use it, set SHOAL_TOKEN and SHOAL_HOST.\n\
                 `shoal token rm {}` revokes it.",
                rfc3339(WallTime(issued.expires_at)),
                short_id(&issued.id, false)
            ));
            Ok(())
        }
        TokenCommand::Ls(args) => list_credentials(&connection, &args, &[Token, LoginCode, Session]).await,
        TokenCommand::Rm(args) => for_each_name(&args.ids, async |id| revoke(&connection, id).await).await,
    }
}
