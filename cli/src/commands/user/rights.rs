//! `shoal user create`, `update` and `whoami`: set and show a user's rights.

use super::{find, list_users};
use crate::{
    commands::request_id,
    complete::{Names, names},
    connect::Connection,
    failure::usage,
    output::{fields, print},
    response::rpc_error,
    spec::one_of,
    units::rfc3339,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{PortGrant, SharedKind, SharedObject, UserRights, UserRole, WallTime};
use std::fmt::Display;

const ROLES: [(&str, UserRole); 3] = [
    ("viewer", UserRole::Viewer),
    ("operator", UserRole::Operator),
    ("admin", UserRole::Admin),
];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// User name
    name: String,
    /// Role: a viewer reads its stacks, an operator also changes them, and an admin has no limits
    #[arg(long, value_parser = one_of(ROLES))]
    role: UserRole,
    /// Grant a stack; * matches any text
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    stack: Vec<String>,
    /// Grant a host for routes; * matches any text
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = parse_host)]
    host: Vec<String>,
    /// Grant ports to publish
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', value_parser = parse_ports)]
    port: Vec<PortGrant>,
    /// Grant the use of a network, volume, secret, config or service outside the stacks
    #[arg(long, value_name = "KIND:NAME", value_delimiter = ',', value_parser = parse_shared)]
    share: Vec<SharedObject>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// User name
    #[arg(add = names(Names::Users))]
    user: String,
    /// New role; grants that do not apply to it are dropped
    #[arg(long, value_parser = one_of(ROLES))]
    role: Option<UserRole>,
    /// Grant a stack; * matches any text
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    stack_add: Vec<String>,
    /// Withdraw a stack
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    stack_rm: Vec<String>,
    /// Grant a host for routes; * matches any text
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = parse_host)]
    host_add: Vec<String>,
    /// Withdraw a host
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = parse_host)]
    host_rm: Vec<String>,
    /// Grant ports to publish
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', value_parser = parse_ports)]
    port_add: Vec<PortGrant>,
    /// Withdraw ports
    #[arg(long, value_name = "PORT[-PORT]", value_delimiter = ',', value_parser = parse_ports)]
    port_rm: Vec<PortGrant>,
    /// Grant the use of a network, volume, secret, config or service outside the stacks
    #[arg(long, value_name = "KIND:NAME", value_delimiter = ',', value_parser = parse_shared)]
    share_add: Vec<SharedObject>,
    /// Withdraw a shared object
    #[arg(long, value_name = "KIND:NAME", value_delimiter = ',', value_parser = parse_shared)]
    share_rm: Vec<SharedObject>,
}

pub(super) async fn create(connection: &Connection, args: CreateArgs) -> Result<()> {
    let rights = UserRights {
        role: args.role,
        stacks: args.stack,
        hosts: args.host,
        ports: args.port,
        shared: args.share,
    };
    set(connection, &args.name, rights, None).await
}

pub(super) async fn update(connection: &Connection, args: UpdateArgs) -> Result<()> {
    let (users, _) = list_users(connection).await?;
    let user = find(&users, &args.user)?;
    let old = user.rights.clone();
    let mut rights = match args.role.unwrap_or(old.role) {
        UserRole::Admin => UserRights::default(),
        role @ UserRole::Operator => UserRights { role, ..old },
        role @ UserRole::Viewer => UserRights {
            role,
            stacks: old.stacks,
            ..UserRights::default()
        },
    };
    edit(&mut rights.stacks, "stack", args.stack_add, &args.stack_rm)?;
    edit(&mut rights.hosts, "host", args.host_add, &args.host_rm)?;
    edit(&mut rights.ports, "port", args.port_add, &args.port_rm)?;
    edit(&mut rights.shared, "share", args.share_add, &args.share_rm)?;
    set(connection, &user.name, rights, Some(user.meta.version.0)).await
}

pub(super) async fn show_own(connection: &Connection) -> Result<()> {
    let own = connection
        .users()
        .who_am_i(v1::WhoAmIRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner();
    let rights = UserRights::try_from(own.rights.unwrap_or_default())?;
    let rows = [
        (
            "User",
            if connection.is_remote() {
                own.name
            } else {
                "(local socket)".to_owned()
            },
        ),
        ("Role", rights.role.name().to_owned()),
        ("Stacks", join(&rights.stacks)),
        ("Hosts", join(&rights.hosts)),
        ("Ports", join(&rights.ports)),
        ("Shared", join(&rights.shared)),
        (
            "Expires",
            if own.expires_at == 0 {
                String::new()
            } else {
                rfc3339(WallTime(own.expires_at))
            },
        ),
    ];
    print(&fields(rows.into_iter().filter(|(_, value)| !value.is_empty())))
}

async fn set(connection: &Connection, name: &str, rights: UserRights, version: Option<u64>) -> Result<()> {
    let request = v1::SetUserRequest {
        name: name.to_owned(),
        rights: Some(rights.into()),
        version,
        request_id: request_id(),
    };
    connection.users().set_user(request).await.map_err(rpc_error)?;
    print(&format!("{name}\n"))
}

/// Edits a list of grants. Withdrawing one that is not listed is an error, since a wider grant may still allow it.
fn edit<T: PartialEq + Display>(grants: &mut Vec<T>, flag: &str, added: Vec<T>, removed: &[T]) -> Result<()> {
    if let Some(unknown) = removed.iter().find(|grant| !grants.contains(grant)) {
        return Err(usage(format!(
            "--{flag}-rm: expected one of the user's grants ({}), found {unknown}",
            join(grants)
        )));
    }
    grants.retain(|grant| !removed.contains(grant) && !added.contains(grant));
    grants.extend(added);
    Ok(())
}

fn join<T: Display>(items: &[T]) -> String {
    Vec::from_iter(items.iter().map(T::to_string)).join(", ")
}

fn parse_host(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim_end_matches('.').to_ascii_lowercase())
}

fn parse_ports(text: &str) -> Result<PortGrant, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let ports = first.parse().ok().zip(last.parse().ok());
    ports
        .map(|(first, last)| PortGrant { first, last })
        .ok_or_else(|| format!("expected a port or a range such as 8000-8099, found {text:?}"))
}

fn parse_shared(text: &str) -> Result<SharedObject, String> {
    let (kind, name) = text.split_once(':').unwrap_or_default();
    let kind = SharedKind::ALL.into_iter().find(|known| known.name() == kind);
    kind.map(|kind| SharedObject {
        kind,
        name: name.to_owned(),
    })
    .ok_or_else(|| {
        format!("expected network, volume, secret, config or service, a colon and a name, found {text:?}")
    })
}
