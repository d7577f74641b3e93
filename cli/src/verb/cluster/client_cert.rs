//! `shoal cluster client-cert`: an administrator's certificate, for use from another machine.
//!
//! The key is made here and only its request goes to the manager. What is printed is a context, whole, for
//! `shoal context import`.

use super::Client;
use crate::{
    context::{Context, Pem, write_private},
    failure::{hinted, usage},
    output::{note, print},
    verb::node::list_nodes,
    view::short_id,
    wire::refused,
};
use anyhow::{Context as _, Result};
use jiff::Timestamp;
use shoal_api::{
    identity::{Identity, NewKey, Party},
    v1,
};
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClientCertArgs {
    /// User that the certificate belongs to; created if there is none
    #[arg(long, default_value = "admin")]
    name: String,
    /// Manager that the client shall ask (the address that this one advertises if not given)
    #[arg(long, value_name = "HOST[:PORT]")]
    manager: Option<String>,
    /// File to write, which must not exist (standard output if not given)
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(crate) async fn run(client: &Client, args: ClientCertArgs) -> Result<()> {
    if args.name.is_empty() {
        return Err(usage("--name: expected who the certificate is for"));
    }
    let connection = client.connect().await?;
    let address = match &args.manager {
        Some(address) => address.trim_start_matches("tcp://").to_owned(),
        None => advertised(&connection).await?,
    };
    let key = NewKey::generate()?;
    let request = v1::IssueAdminRequest {
        csr: key.csr_pem.clone(),
        name: args.name,
    };
    let issued = connection
        .ca()
        .issue_admin(request)
        .await
        .map_err(refused)?
        .into_inner();
    let credentials = key.certified(issued.certificate, issued.root_certificate);
    let until = credentials.validity()?.not_after;
    let revocation = revocation(&credentials.identity()?);
    // A client that knows them all finds one that answers.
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
    let text = context.text()?;
    match &args.output {
        Some(path) => write_private(path, &text)?,
        None => print(&text)?,
    }
    let until = until.0 / 1_000_000_000;
    let until = Timestamp::from_second(until)
        .map(|at| at.to_string())
        .unwrap_or_default();
    note(&format!(
        "This certificate grants administrator access until {until}. To use it, run `shoal context import NAME FILE`, \
         then `shoal --context NAME …`.\n{revocation}"
    ));
    Ok(())
}

/// Describes how the certificate is revoked.
fn revocation(identity: &Identity) -> String {
    let Party::Admin {
        name,
        credential: Some(key),
    } = &identity.party
    else {
        return "It belongs to no user and cannot be revoked singly, because a manager runs an older release.".to_owned();
    };
    let id: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let id = short_id(&id, false);
    format!("It belongs to user {name}; `shoal user revoke {id}` revokes it.")
}

/// Where the manager that answers says it can be reached.
async fn advertised(connection: &crate::connect::Connection) -> Result<String> {
    let request = v1::GetNodeRequest {
        reference: "self".to_owned(),
    };
    let answer = connection
        .control()
        .get_node(request)
        .await
        .map_err(refused)?
        .into_inner();
    let summary = answer.node.context("the manager sent no node")?;
    let manager = summary.node.and_then(|node| node.manager);
    let address = manager.map(|manager| manager.address).unwrap_or_default();
    Some(address)
        .filter(|address| is_reachable(address))
        .ok_or_else(|| {
            hinted(
                "this manager advertises no address of its own",
                "Name one by which the client reaches it: --manager HOST[:2377].",
            )
        })
}

fn is_reachable(address: &str) -> bool {
    !address.is_empty() && !address.starts_with("0.0.0.0:") && !address.starts_with("[::]:")
}
