//! `shoal cluster client-cert`: issues a user's certificate for remote access.
//!
//! The key is generated locally and only the CSR is sent to the manager. The output is a complete context for
//! `shoal context import`.

use super::Client;
use crate::{
    commands::{node::list_nodes, user::names_and_roles},
    context::{Context, Pem, write_private},
    failure::{hinted, usage},
    output::{note, print},
    response::rpc_error,
    view::short_id,
};
use anyhow::{Context as _, Result};
use jiff::Timestamp;
use shoal_api::{
    identity::{Identity, NewKey, Principal, client_name},
    v1,
};
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClientCertArgs {
    /// User that the certificate belongs to; created as an administrator if it does not exist
    #[arg(long, default_value = "admin")]
    name: String,
    /// Manager address for the client (default: this manager's advertised address)
    #[arg(long, value_name = "HOST[:PORT]")]
    manager: Option<String>,
    /// Write to a new file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(crate) async fn run(client: &Client, args: ClientCertArgs) -> Result<()> {
    if args.name.is_empty() {
        return Err(usage("--name: expected a user name"));
    }
    let connection = client.connect().await?;
    let address = match &args.manager {
        Some(address) => address.trim_start_matches("tcp://").to_owned(),
        None => advertised_address(&connection).await?,
    };
    let users = names_and_roles(&connection).await;
    let role = users
        .iter()
        .flatten()
        .find(|(name, _)| *name == client_name(&args.name))
        .map(|(_, role)| role.as_str());
    let key = NewKey::generate()?;
    let request = v1::IssueAdminRequest {
        csr: key.csr_pem.clone(),
        name: args.name.clone(),
    };
    let issued = connection
        .ca()
        .issue_admin(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    super::ca::warn_of_rotation(&connection).await;
    let credentials = key.into_credentials(issued.certificate, issued.root_certificate);
    let until = credentials.validity()?.not_after;
    let revocation = revocation_hint(&credentials.identity()?);
    // List all managers, so that the client can fail over.
    let nodes = list_nodes(&connection).await?.into_iter();
    let managers = nodes.filter_map(|summary| Some(summary.node.manager?.address));
    let managers: Vec<String> = managers.filter(|manager| is_reachable(manager)).collect();
    let context = Context {
        host: format!("tcp://{address}"),
        ca: Some(Pem::Text(credentials.root_pem)),
        cert: Some(Pem::Text(credentials.certificate_pem)),
        key: Some(Pem::Text(credentials.key_pem.to_string())),
        managers,
    };
    if role.is_none() && users.is_ok() {
        note(&format!(
            "Created the administrator {}. For another role, use `shoal user update --role`.",
            client_name(&args.name)
        ));
    }
    let role = role.filter(|role| *role != "admin").unwrap_or("administrator");
    let text = context.to_toml()?;
    match &args.output {
        Some(path) => write_private(path, &text)?,
        None => print(&text)?,
    }
    let until = until.0 / 1_000_000_000;
    let until = Timestamp::from_second(until)
        .map(|at| at.to_string())
        .unwrap_or_default();
    note(&format!(
        "This certificate grants {role} access until {until}. To use it, run `shoal context import NAME FILE`, \
         then `shoal --context NAME …`.\n{revocation}"
    ));
    Ok(())
}

/// Returns instructions for revoking the certificate.
fn revocation_hint(identity: &Identity) -> String {
    let Principal::Admin {
        name,
        credential: Some(key),
    } = &identity.party
    else {
        return "It belongs to no user and cannot be revoked individually, because a manager runs an older \
             release."
            .to_owned();
    };
    let id: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let id = short_id(&id, false);
    format!("It belongs to user {name}; `shoal user revoke {id}` revokes it.")
}

/// Returns the advertised address of the connected manager.
async fn advertised_address(connection: &crate::connect::Connection) -> Result<String> {
    let request = v1::GetNodeRequest {
        reference: "self".to_owned(),
    };
    let response = connection
        .control()
        .get_node(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let summary = response.node.context("the manager sent no node")?;
    let manager = summary.node.and_then(|node| node.manager);
    let address = manager.map(|manager| manager.address).unwrap_or_default();
    Some(address)
        .filter(|address| is_reachable(address))
        .ok_or_else(|| {
            hinted(
                "this manager has no usable advertised address",
                "Specify an address that the client can reach with --manager HOST[:2377].",
            )
        })
}

fn is_reachable(address: &str) -> bool {
    !address.is_empty() && !address.starts_with("0.0.0.0:") && !address.starts_with("[::]:")
}
