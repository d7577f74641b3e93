//! Lets all commands for a server share one SSH connection, since firewalls limit the rate of new ones.
//!
//! The connection belongs to a command that reads its input to the end, so it cannot outlive this process.

use super::{Destination, GREETING, Stream};
use anyhow::Result;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tempfile::TempDir;
use tokio::process::Child;

/// The control socket of each shared connection. A context's connection finds it here too.
static SOCKETS: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// OpenSSH appends 17 characters to the socket's path, which has at most 104 on macOS.
const MAX_SOCKET_PATH: usize = 80;

/// An open connection. Dropping it closes the connection.
pub(crate) struct SharedLogin {
    _connection: (Child, Stream),
    _folder: TempDir,
}

impl SharedLogin {
    /// Logs in. Returns `None` where connections cannot be shared.
    pub(crate) async fn open(destination: &Destination) -> Result<Option<Self>> {
        // OpenSSH for Windows has no control sockets.
        if cfg!(windows) || destination.login.is_empty() {
            return Ok(None);
        }
        let folder = tempfile::Builder::new().prefix("shoal-").tempdir()?;
        let socket = folder.path().join("ssh");
        let Some(path) = socket
            .to_str()
            .filter(|path| path.len() <= MAX_SOCKET_PATH && !path.contains('%'))
        else {
            return Ok(None);
        };
        sockets().remove(&destination.text);
        let flags = ["-oControlMaster=yes", "-oControlPersist=no", "-S", path];
        let script = format!("echo {GREETING}exec cat");
        let connection = destination.start(&flags, &["sh", "-c", &script]).await?;
        sockets().insert(destination.text.clone(), socket);
        Ok(Some(Self {
            _connection: connection,
            _folder: folder,
        }))
    }
}

/// Returns the flags with which `ssh` uses the server's shared connection. If that has closed, `ssh` logs in by itself.
pub(super) fn flags(destination: &Destination) -> Vec<PathBuf> {
    let socket = sockets().get(&destination.text).cloned();
    socket
        .map(|socket| vec!["-oControlMaster=no".into(), "-S".into(), socket])
        .unwrap_or_default()
}

/// Ignoring a poisoned lock is safe: each update is a single insertion or removal.
fn sockets() -> MutexGuard<'static, BTreeMap<String, PathBuf>> {
    SOCKETS.lock().unwrap_or_else(PoisonError::into_inner)
}
