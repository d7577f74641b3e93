//! `shoal cluster unlock-key`: shows or rotates the key that unlocks a restarted manager.
//!
//! `cluster init --autolock` and `cluster update --autolock` end with the same instructions.

use super::Client;
use crate::{
    connect::Connection,
    failure::{Hinted, hinted},
    output::print,
    verb::request_id,
    wire::refused,
};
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
        // A cluster without a key is told so, and not warned of a new one.
        key(&connection).await?;
    }
    warn_if_unseen(args.rotate, show(&connection, &args).await)
}

/// Managers use a new key as soon as it is stored, whatever becomes of the command that was to print it.
pub(super) fn warn_if_unseen(makes_a_key: bool, outcome: Result<()>) -> Result<()> {
    outcome.map_err(|error| match makes_a_key {
        true => Hinted {
            // The cause may end with a hint of its own.
            message: format!("{error:#}"),
            hint: "There may be a new unlock key all the same: run `shoal cluster unlock-key` before a manager restarts."
                .to_owned(),
        }
        .into(),
        false => error,
    })
}

async fn show(connection: &Connection, args: &UnlockKeyArgs) -> Result<()> {
    if args.rotate {
        let request = v1::RotateUnlockKeyRequest {
            request_id: request_id(),
        };
        let rotated = connection.control().rotate_unlock_key(request).await;
        rotated.map_err(refused)?;
    }
    if args.quiet {
        return print(&format!("{}\n", key(connection).await?));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_keeps_its_words_and_warns_of_a_key_that_nobody_saw() {
        let failed = || Err(hinted("no leader", "Try again."));
        let said = |makes_a_key| warn_if_unseen(makes_a_key, failed()).unwrap_err().to_string();
        assert_eq!(said(false), "no leader\nTry again.");
        assert!(said(true).starts_with("no leader\nTry again.\nThere may be a new unlock key"));
    }
}
