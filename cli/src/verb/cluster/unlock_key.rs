//! `shoal cluster unlock-key`: shows or rotates the key that unlocks a restarted manager.
//!
//! `cluster init --autolock` and `cluster update --autolock` end with the same instructions.

use super::Client;
use crate::{connect::Connection, failure::hinted, output::print, verb::request_id, wire::refused};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UnlockKeyArgs {
    /// Replace the unlock key and show the new one
    #[arg(long)]
    rotate: bool,
    /// Print only the key
    #[arg(short, long)]
    quiet: bool,
}

pub(crate) async fn run(client: &Client, args: UnlockKeyArgs) -> Result<()> {
    let connection = client.connect().await?;
    if args.rotate {
        let request = v1::RotateUnlockKeyRequest {
            request_id: request_id(),
        };
        let rotated = connection.control().rotate_unlock_key(request).await;
        rotated.map_err(refused)?;
    }
    if args.quiet {
        return print(&format!("{}\n", key(&connection).await?));
    }
    if args.rotate {
        print(
            "The unlock key was rotated. Keep the old one until every manager has run with the new one.\n\n",
        )?;
    }
    print_instructions(&connection).await
}

/// Prints the key and how to use it.
pub(super) async fn print_instructions(connection: &Connection) -> Result<()> {
    let key = key(connection).await?;
    print(&format!(
        "To unlock a manager after it restarts, run `shoal cluster unlock` on it and enter this key:\n\n    {key}\n\n\
         Store the key in a password manager. Without it, a restarted manager cannot start.\n"
    ))
}

async fn key(connection: &Connection) -> Result<String> {
    let answer = connection
        .control()
        .get_unlock_key(v1::GetUnlockKeyRequest {})
        .await;
    let key = answer.map_err(refused)?.into_inner().unlock_key;
    if key.is_empty() {
        return Err(hinted(
            "autolock is off, so there is no unlock key",
            "`shoal cluster update --autolock` turns it on.",
        ));
    }
    Ok(key)
}
