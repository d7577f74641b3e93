//! The local socket, `<run>/shoal.sock`: mode 0660, owned by the group `shoal` if that exists.
//!
//! Anyone who can open it has full control of the node. A stale socket from a killed daemon is replaced; the
//! lock on the state directory and a connection attempt ensure that it is not in use.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

const GROUP: &str = "shoal";
const MODE: u32 = 0o660;
/// Maximum number of bytes of /etc/group that are parsed.
const GROUP_FILE_LIMIT: usize = 8 * 1024 * 1024;

/// A failure to bind the socket.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    #[error("another daemon is listening on {0}: stop it, or give this one its own --run-dir")]
    InUse(PathBuf),
    #[error("{operation} {path}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// Binds the socket. Must be called inside a Tokio runtime.
pub fn bind(path: &Path) -> Result<UnixListener, SocketError> {
    let fail = |operation| {
        move |source| SocketError::Io {
            operation,
            path: path.to_owned(),
            source,
        }
    };
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(SocketError::InUse(path.to_owned()));
    }
    match std::fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(fail("removing")(error)),
    }
    // Bind under a temporary name and rename, so that the socket never appears with the wrong mode.
    let staged = path.with_extension("new");
    drop(std::fs::remove_file(&staged));
    let listener = UnixListener::bind(&staged).map_err(fail("binding"))?;
    std::os::unix::fs::chown(&staged, None, group_id(GROUP)).map_err(fail("setting the group of"))?;
    std::fs::set_permissions(&staged, std::fs::Permissions::from_mode(MODE))
        .map_err(fail("setting the mode of"))?;
    std::fs::rename(&staged, path).map_err(fail("replacing"))?;
    Ok(listener)
}

fn group_id(name: &str) -> Option<u32> {
    let text = std::fs::read_to_string("/etc/group").ok()?;
    parse_group(text.get(..text.len().min(GROUP_FILE_LIMIT))?, name)
}

fn parse_group(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, FileType, Mode, mknodat};

    #[test]
    fn groups_are_found_by_name() {
        let text = "root:x:0:\nshoal:x:990:ada\nshoalx:x:991:\n";
        assert_eq!(parse_group(text, "shoal"), Some(990));
        assert_eq!(parse_group(text, "none"), None);
    }

    #[tokio::test]
    async fn replaces_stale_socket_but_not_live_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shoal.sock");
        // Use `mknod` rather than a closed listener, which a process that another test is spawning could keep
        // open.
        mknodat(CWD, &path, FileType::Socket, Mode::RWXU, 0).unwrap();
        let listener = bind(&path).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, MODE);
        assert!(matches!(bind(&path), Err(SocketError::InUse(_))));
        drop(listener);
    }
}
