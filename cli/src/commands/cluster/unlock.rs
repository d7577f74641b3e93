//! `shoal cluster unlock`: unlocks a manager that is locked after a restart.
//!
//! The key is read from standard input, never from an argument, which other users of the machine could see.

use super::Client;
use crate::{
    input::read_line_from,
    output::{note, print},
    response::rpc_error,
    terminal,
};
use anyhow::{Context, Result};
use shoal_api::v1;

/// Maximum length of the input line, several times that of an unlock key.
const MAX_LINE_BYTES: u64 = 1024;

pub(crate) async fn run(client: &Client) -> Result<()> {
    let connection = client.connect().await?;
    let status = connection.bootstrap().status(v1::StatusRequest {}).await;
    if !status.map_err(rpc_error)?.into_inner().locked {
        anyhow::bail!("this node is not locked");
    }
    let request = v1::UnlockRequest {
        unlock_key: read_secret("Unlock key:")?,
    };
    connection.bootstrap().unlock(request).await.map_err(rpc_error)?;
    print("This manager is unlocked.\n")
}

/// Reads a line without showing it.
pub(super) fn read_secret(prompt: &str) -> Result<String> {
    let _hidden = if terminal::stdin_is_terminal() {
        let hidden = terminal::NoEchoGuard::new()?;
        note(prompt);
        Some(hidden)
    } else {
        None
    };
    read_line_from(std::io::stdin().lock(), MAX_LINE_BYTES).context("cannot read standard input")
}
