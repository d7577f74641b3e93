//! `shoal cluster ca`: prints the root CA, or rotates it. The leader carries a rotation out, so it outlasts this command.

use super::Client;
use crate::{
    commands::{context::renew::renew, request_id},
    connect::{Connection, Host},
    context::Context,
    failure::{hinted, usage},
    output::{note_line, one_line, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::{
    identity::{fingerprint, root_digest},
    v1::{self, RotationPhase},
};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long the command waits without any progress. It covers a node's reboot.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CaArgs {
    /// Replace the root CA, all nodes' certificates and the join tokens, or continue a rotation
    #[arg(long)]
    rotate: bool,
    /// Do not wait for nodes that are down; they need `cluster join` afterwards
    #[arg(long, requires = "rotate")]
    skip_down: bool,
    /// Do not wait for the rotation to end
    #[arg(short, long, requires = "rotate")]
    detach: bool,
    /// Wait for a running rotation, and start none
    #[arg(long, conflicts_with = "rotate")]
    wait: bool,
    /// Print the root's SHA-256 instead of its certificate
    #[arg(long)]
    fingerprint: bool,
}

pub(crate) async fn run(client: &Client, args: CaArgs) -> Result<()> {
    let root = if args.rotate {
        rotate(client, &args).await?
    } else {
        let status = status(client).await?;
        match describe(&status) {
            Some(_) if args.wait => wait(client, context_to_renew(client)?, &status.root_certificate).await?,
            Some(line) => note_line(&format!("A rotation to this root is running. {line}")),
            None => {}
        }
        status.root_certificate
    };
    print(&if args.fingerprint {
        fingerprint(&root)? + "\n"
    } else {
        root
    })
}

async fn status(client: &Client) -> Result<v1::RootStatus> {
    let response = client
        .connect()
        .await?
        .ca()
        .get_root_status(v1::GetRootStatusRequest {})
        .await;
    Ok(response.map_err(rpc_error)?.into_inner())
}

async fn rotate(client: &Client, args: &CaArgs) -> Result<String> {
    let context = if args.detach {
        None
    } else {
        context_to_renew(client)?
    };
    let was_running = status(client).await?.phase() != RotationPhase::Unspecified;
    let request = v1::RotateRootRequest {
        request_id: request_id(),
        skip_down: args.skip_down,
    };
    let response = client.connect().await?.ca().rotate_root(request).await;
    let root = response.map_err(rpc_error)?.into_inner().root_certificate;
    note_line(&format!(
        "Rotating the root CA. Afterwards, users with certificates run `shoal context renew NAME --root {}`, and tokens must be replaced.",
        fingerprint(&root)?
    ));
    if !args.detach {
        wait(client, context, &root).await?;
    }
    if was_running {
        crate::journal::warn(
            "this has continued an earlier rotation. If a manager's files or a backup have leaked since its start, rotate once more.",
        );
    }
    Ok(root)
}

async fn wait(client: &Client, context: Option<String>, root: &str) -> Result<()> {
    let left = follow(client, context.as_deref(), root_digest(root)?)
        .await?
        .down_nodes;
    note_line(
        "The old root is no longer trusted. Make a new cluster backup, since the earlier ones would bring it back.",
    );
    if !left.is_empty() {
        note_line(&one_line(&format!(
            "Run the command that `shoal cluster join-token worker` prints on the nodes that were down: {}",
            left.join(", ")
        )));
    }
    Ok(())
}

/// Warns if the old root still issues credentials, which the running rotation will end.
pub(crate) async fn warn_of_rotation(connection: &Connection) {
    // Only administrators may ask.
    let response = connection.ca().get_root_status(v1::GetRootStatusRequest {}).await;
    if response.is_ok_and(|it| it.get_ref().phase() == RotationPhase::Trusting) {
        crate::journal::warn(
            "this credential ends with the running rotation of the root CA. Create it again after `shoal cluster ca --wait`.",
        );
    }
}

/// Fails if the rotation would lock this command out.
fn context_to_renew(client: &Client) -> Result<Option<String>> {
    let has_token = std::env::var_os("SHOAL_TOKEN").is_some_and(|it| !it.is_empty());
    match client.host.resolve()? {
        Host::Socket(_) | Host::Ssh { .. } => Ok(None),
        Host::Tcp {
            context: Some(name),
            files,
            ..
        } if !has_token && Context::read(&name)?.cert == files.cert => Ok(Some(name)),
        Host::Tcp { .. } => Err(usage(
            "the rotation ends this client's access: run it on a manager or with a context, or add --detach",
        )),
    }
}

async fn follow(client: &Client, context: Option<&str>, root: [u8; 32]) -> Result<v1::RootStatus> {
    let mut shown = String::new();
    let mut progressed = Instant::now();
    loop {
        let result = status(client).await;
        if let Some(name) = context
            && result.is_err()
        {
            // This fails until a manager has a certificate from the new root.
            drop(renew(name, root).await);
        }
        let line = match result {
            Ok(status) => match describe(&status) {
                Some(line) => line,
                None => return Ok(status),
            },
            Err(error) if progressed.elapsed() > STALL_TIMEOUT => {
                return Err(error.context("cannot follow the rotation"));
            }
            Err(_) => shown.clone(),
        };
        if line != shown {
            note_line(&line);
            (shown, progressed) = (line, Instant::now());
        } else if progressed.elapsed() > STALL_TIMEOUT {
            return Err(hinted(
                "the rotation has not ended",
                "It continues once those nodes respond; see `shoal status` and `shoal cluster ca --wait`.",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` once the rotation has ended.
fn describe(status: &v1::RootStatus) -> Option<String> {
    let work = match status.phase() {
        RotationPhase::Unspecified => return None,
        RotationPhase::Trusting => "Distributing the new root",
        RotationPhase::Reissuing => "Replacing the certificates",
        RotationPhase::Retiring => "Removing the old root",
    };
    Some(one_line(
        &match (status.pending_nodes.as_slice(), status.down_nodes.as_slice()) {
            ([], []) => work.to_owned(),
            ([], down) => format!(
                "{work}; nodes that are down delay it unless --skip-down is given: {}",
                down.join(", ")
            ),
            ([node], _) => format!("{work} on {node}"),
            (nodes, _) => format!("{work} on {} nodes", nodes.len()),
        },
    ))
}
