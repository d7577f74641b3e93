//! `shoal cluster join-token`: prints the command for joining the cluster.
//!
//! `cluster init` prints the same command. Rotation invalidates the old token but does not affect existing
//! members.

use super::Client;
use crate::{
    commands::request_id,
    connect::Connection,
    output::{note, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use std::{net::SocketAddr, time::Duration};

/// The lifetime of a token for one use, unless the user sets it.
const ONE_USE_LIFETIME: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JoinTokenArgs {
    /// Rotate the join token and show the new one
    #[arg(long)]
    rotate: bool,
    /// Create a separate token that expires after this time
    #[arg(long, value_name = "DURATION", value_parser = crate::units::parse_duration)]
    expires: Option<Duration>,
    /// Create a separate token for one node; it expires after an hour by default
    #[arg(long)]
    once: bool,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
    /// Role of the joining node
    role: RoleArg,
}

/// The role that a token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum RoleArg {
    Worker,
    Manager,
}

impl RoleArg {
    pub(crate) fn to_proto(self) -> v1::Role {
        match self {
            Self::Worker => v1::Role::Worker,
            Self::Manager => v1::Role::Manager,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        }
    }
}

pub(crate) async fn run(client: &Client, args: JoinTokenArgs) -> Result<()> {
    let connection = client.connect().await?;
    if args.rotate {
        let request = v1::RotateJoinTokenRequest {
            role: args.role.to_proto().into(),
            request_id: request_id(),
        };
        connection
            .control()
            .rotate_join_token(request)
            .await
            .map_err(rpc_error)?;
    }
    let token = match args.expires.or(args.once.then_some(ONE_USE_LIFETIME)) {
        Some(lifetime) => create_token(&connection, args.role, lifetime, args.once)
            .await
            .map_err(rpc_error)?,
        None => fetch_token(&connection, args.role).await?,
    };
    super::ca::warn_of_rotation(&connection).await;
    if args.quiet {
        return print(&format!("{token}\n"));
    }
    let rotated = if args.rotate {
        format!("The old {} token is now invalid.\n\n", args.role.name())
    } else {
        String::new()
    };
    let address = manager_address(&connection).await?;
    if address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback()) {
        note(
            "This cluster listens on this machine only, so no other machine can join it. Use `shoal \
             cluster init` on a server to create a multi-node cluster.",
        );
    }
    let command = join_command(&token, &address);
    let role = args.role.name();
    print(&format!(
        "{rotated}To add a {role} to this cluster, run on the new machine:\n\n    {command}\n\n"
    ))
}

/// Returns a token for one node.
pub(super) async fn one_use_token(connection: &Connection, role: RoleArg) -> Result<String> {
    create_token(connection, role, ONE_USE_LIFETIME, true)
        .await
        .map_err(rpc_error)
}

async fn create_token(
    connection: &Connection,
    role: RoleArg,
    lifetime: Duration,
    single_use: bool,
) -> Result<String, tonic::Status> {
    let request = v1::CreateJoinTokenRequest {
        role: role.to_proto().into(),
        lifetime_ns: lifetime.as_nanos().try_into().unwrap_or(u64::MAX),
        single_use,
    };
    let response = connection.ca().create_join_token(request).await?;
    Ok(response.into_inner().token.unwrap_or_default().text)
}

async fn fetch_token(connection: &Connection, role: RoleArg) -> Result<String> {
    let response = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await;
    let cluster = response.map_err(rpc_error)?.into_inner();
    Ok(match role {
        RoleArg::Worker => cluster.worker_join_token,
        RoleArg::Manager => cluster.manager_join_token,
    })
}

pub(super) fn join_command(token: &str, address: &str) -> String {
    format!("shoal cluster join --token {token} {address}")
}

/// Returns the advertised address of the connected manager.
pub(super) async fn manager_address(connection: &Connection) -> Result<String> {
    let request = v1::GetNodeRequest {
        reference: "self".to_owned(),
    };
    let response = connection.control().get_node(request).await;
    let node = response
        .map_err(rpc_error)?
        .into_inner()
        .node
        .and_then(|summary| summary.node);
    let manager = node.and_then(|node| node.manager);
    Ok(manager.map(|manager| manager.address).unwrap_or_default())
}
