//! Chooses between this machine's installed daemon and that of `dev up`.

use super::{Connection, DEV_SOCKET, DEV_STATE_DIR, Host, SOCKET};
use shoal_api::v1;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// Returns the installed daemon's socket, unless only that of `dev up` exists.
pub(crate) fn socket() -> PathBuf {
    match env::var_os("SHOAL_RUN_DIR") {
        Some(run) => PathBuf::from(run).join("shoal.sock"),
        None if !Path::new(SOCKET).exists() && Path::new(DEV_SOCKET).exists() => DEV_SOCKET.into(),
        None => SOCKET.into(),
    }
}

/// Like [`socket`], but passes over an installed daemon that is in no cluster, or that this user may not use.
pub(crate) async fn cluster_socket() -> PathBuf {
    let path = socket();
    if env::var_os("SHOAL_RUN_DIR").is_some() || path != Path::new(SOCKET) || !Path::new(DEV_SOCKET).exists()
    {
        return path;
    }
    let is_unused = match Connection::open(&Host::Socket(path.clone())).await {
        Ok(connection) => {
            let status = connection.bootstrap().status(v1::StatusRequest {}).await;
            status.is_ok_and(|it| it.get_ref().cluster_id.is_empty() && !it.get_ref().locked)
        }
        Err(_) => fs::File::open(&path).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied),
    };
    if is_unused { DEV_SOCKET.into() } else { path }
}

/// Returns whether this machine has a daemon, or the data of a `dev up` that is not running now.
pub(crate) fn exists() -> bool {
    let state = env::var_os("SHOAL_STATE_DIR").map_or(DEV_STATE_DIR.into(), PathBuf::from);
    let has_data = match fs::read_dir(state) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };
    socket().exists() || has_data
}
