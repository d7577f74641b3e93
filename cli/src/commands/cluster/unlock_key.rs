//! `shoal cluster unlock-key`: shows or rotates the key that unlocks a restarted manager.
//!
//! `cluster init --autolock` and `cluster update --autolock` print the same instructions.

use super::Client;
use crate::{
    commands::request_id,
    connect::Connection,
    failure::{Hinted, hinted},
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UnlockKeyArgs {
    /// Rotate the unlock key and show the new one
    #[arg(long)]
    rotate: bool,
    /// Only display the key
    #[arg(short, long)]
    quiet: bool,
}

pub(crate) async fn run(client: &Client, args: UnlockKeyArgs) -> Result<()> {
    let connection = client.connect().await?;
    if args.rotate {
        // Fail early if autolock is off, without the warning about a new key.
        fetch_key(&connection).await?;
    }
    warn_about_new_key(args.rotate, show(&connection, &args).await)
}

/// Adds a warning to an error if the command may have created a key. Managers use a new key as soon as it is
/// stored, even if the command fails before printing it.
pub(super) fn warn_about_new_key(creates_key: bool, outcome: Result<()>) -> Result<()> {
    if !creates_key {
        return outcome;
    }
    outcome.map_err(|error| {
        let hint = "There may be a new unlock key despite this error: run `shoal cluster unlock-key` before a \
                    manager restarts.";
        // Use the original error as the message, including any hint that it ends with.
        let message = format!("{error:#}");
        Hinted {
            message,
            hint: hint.to_owned(),
        }
        .into()
    })
}

async fn show(connection: &Connection, args: &UnlockKeyArgs) -> Result<()> {
    if args.rotate {
        let request = v1::RotateUnlockKeyRequest {
            request_id: request_id(),
        };
        let rotated = connection.control().rotate_unlock_key(request).await;
        rotated.map_err(rpc_error)?;
    }
    if args.quiet {
        return print(&format!("{}\n", fetch_key(connection).await?));
    }
    if args.rotate {
        print(
            "The unlock key was rotated. Keep the old one until every manager has run with the new one.\n\n",
        )?;
    }
    print_instructions(connection).await
}

/// Prints the key and how to use it.
pub(super) async fn print_instructions(connection: &Connection) -> Result<()> {
    let key = fetch_key(connection).await?;
    print(&format!(
        "To unlock a manager after it restarts, run `shoal cluster unlock` on it and enter this key:\n\n    {key}\n\n\
         Store the key in a password manager. Without it, a restarted manager cannot start.\n"
    ))
}

async fn fetch_key(connection: &Connection) -> Result<String> {
    let response = connection
        .control()
        .get_unlock_key(v1::GetUnlockKeyRequest {})
        .await;
    let key = response.map_err(rpc_error)?.into_inner().unlock_key;
    if key.is_empty() {
        return Err(hinted(
            "autolock is off, so there is no unlock key",
            "`shoal cluster update --autolock` turns it on.",
        ));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_warns_about_unseen_key() {
        let failed = || Err(hinted("no leader", "Try again."));
        let message = |creates_key| warn_about_new_key(creates_key, failed()).unwrap_err().to_string();
        assert_eq!(message(false), "no leader\nTry again.");
        assert!(message(true).starts_with("no leader\nTry again.\nThere may be a new unlock key"));
    }
}
