//! `shoal user …`: manages users, and lists and revokes their client certificates.

mod rights;

use super::{
    Client, invite,
    multi::{InspectFormat, Lookup, for_each_name},
    now, request_id,
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    failure::hinted,
    output::{ListArgs, note, print},
    response::rpc_error,
    view::user::{credential_listing, json, listing},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{CredentialKind, User};

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum UserCommand {
    /// Create a user with a role
    Create(rights::CreateArgs),
    /// Change a user's rights and close the user's connections
    Update(rights::UpdateArgs),
    /// Show your own name and rights
    Whoami,
    /// Print a link that logs a user in to the dashboard
    Invite(invite::InviteArgs),
    /// List users
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on one or more users
    Inspect(InspectArgs),
    /// List client certificates
    Certs(CredentialListArgs),
    /// Revoke client certificates and close their connections
    Revoke(RevokeArgs),
    /// Remove users and revoke all their certificates and tokens
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// User names
    #[arg(required = true, value_name = "USER", add = names(Names::Users))]
    users: Vec<String>,
    /// Output format: json, or a template such as '{{.Spec.Name}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CredentialListArgs {
    /// Only list those of this user
    #[arg(add = names(Names::Users))]
    user: Option<String>,
    /// Do not truncate IDs
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RevokeArgs {
    /// Certificate IDs from `shoal user certs`, or unique prefixes
    #[arg(required = true, value_name = "CERTIFICATE")]
    certificates: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// User names
    #[arg(required = true, value_name = "USER", add = names(Names::Users))]
    users: Vec<String>,
}

pub(crate) async fn run(client: &Client, command: UserCommand) -> Result<()> {
    let connection = client.connect().await?;
    if matches!(
        command,
        UserCommand::Ls(_) | UserCommand::Certs(_) | UserCommand::Revoke(_) | UserCommand::Rm(_)
    ) && list_users(&connection)
        .await
        .is_ok_and(|(_, legacy_admins)| legacy_admins)
    {
        note(
            "Certificates of older releases belong to no user and are still accepted. \
             `shoal cluster update --legacy-admins=false` revokes them.",
        );
    }
    match command {
        UserCommand::Create(args) => rights::create(&connection, args).await,
        UserCommand::Update(args) => rights::update(&connection, args).await,
        UserCommand::Whoami => rights::show_own(&connection).await,
        UserCommand::Invite(args) => invite::run(client, args).await,
        UserCommand::Ls(list) => print(&listing(&list_users(&connection).await?.0, now()).render(&list)?),
        UserCommand::Inspect(args) => {
            let (users, _) = list_users(&connection).await?;
            let lookup = Lookup::resolve(args.users, async |name| find(&users, &name).cloned()).await;
            lookup.print(&args.format, json)
        }
        UserCommand::Certs(args) => {
            list_credentials(&connection, &args, &[CredentialKind::Certificate]).await
        }
        UserCommand::Revoke(args) => {
            for_each_name(&args.certificates, async |id| revoke(&connection, id).await).await
        }
        UserCommand::Rm(args) => {
            for_each_name(&args.users, async |name| remove(&connection, name).await).await
        }
    }
}

pub(super) async fn list_credentials(
    connection: &Connection,
    args: &CredentialListArgs,
    kinds: &[CredentialKind],
) -> Result<()> {
    let (users, _) = list_users(connection).await?;
    let shown = match &args.user {
        Some(name) => std::slice::from_ref(find(&users, name)?),
        None => users.as_slice(),
    };
    print(&credential_listing(shown, kinds, now(), args.no_trunc).render(&args.list)?)
}

/// Returns the candidates for shell completion.
pub(crate) async fn names_and_roles(connection: &Connection) -> Result<Vec<(String, String)>> {
    let (users, _) = list_users(connection).await?;
    Ok(users
        .into_iter()
        .map(|user| (user.name, user.rights.role.name().to_owned()))
        .collect())
}

/// Returns the users, and whether the cluster accepts legacy certificates.
async fn list_users(connection: &Connection) -> Result<(Vec<User>, bool)> {
    let response = connection.users().list_users(v1::ListUsersRequest {}).await;
    let response = response.map_err(rpc_error)?.into_inner();
    let users: Result<_, _> = response.users.into_iter().map(User::try_from).collect();
    Ok((users?, response.legacy_admins))
}

fn find<'a>(users: &'a [User], name: &str) -> Result<&'a User> {
    let found = users.iter().find(|user| user.name == name);
    found.ok_or_else(|| {
        hinted(
            format!("there is no user {name:?}"),
            "`shoal user ls` lists the users.",
        )
    })
}

pub(super) async fn revoke(connection: &Connection, reference: &str) -> Result<()> {
    let request = v1::RevokeCertificateRequest {
        reference: reference.to_owned(),
        request_id: request_id(),
    };
    let response = connection.users().revoke_certificate(request).await;
    response.map(drop).map_err(rpc_error)
}

async fn remove(connection: &Connection, name: &str) -> Result<()> {
    let request = v1::RemoveUserRequest {
        name: name.to_owned(),
        request_id: request_id(),
    };
    let response = connection.users().remove_user(request).await;
    response.map(drop).map_err(rpc_error)
}
