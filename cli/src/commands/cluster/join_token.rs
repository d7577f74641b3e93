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
use std::net::SocketAddr;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JoinTokenArgs {
    /// Rotate the join token and show the new one
    #[arg(long)]
    rotate: bool,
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
    let token = fetch_token(&connection, args.role).await?;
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

pub(super) async fn fetch_token(connection: &Connection, role: RoleArg) -> Result<String> {
    let response = connection.control().get_cluster(v1::GetClusterRequest {}).await;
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
