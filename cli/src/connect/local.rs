//! Chooses between this machine's installed daemon and that of `dev up`, which is the user's own or else root's.

use super::{
    Connection, Host, SOCKET,
    dev_dirs::{DevDirs, belongs_to_user},
};
use shoal_api::v1;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// Returns the installed daemon's socket, unless only that of `dev up` exists.
pub(crate) fn socket() -> PathBuf {
    match env::var_os("SHOAL_RUN_DIR") {
        Some(run) => PathBuf::from(run).join("shoal.sock"),
        None if Path::new(SOCKET).exists() => SOCKET.into(),
        None => dev_socket().unwrap_or(SOCKET.into()),
    }
}

/// Like [`socket`], but passes over an installed daemon that is in no cluster, or that this user may not use.
pub(crate) async fn cluster_socket() -> PathBuf {
    let path = socket();
    let is_installed = env::var_os("SHOAL_RUN_DIR").is_none() && path == Path::new(SOCKET);
    if is_installed
        && let Some(dev) = dev_socket()
        && is_unused(&path).await
    {
        return dev;
    }
    path
}

/// Returns whether this machine has a daemon, or the data of a `dev up` that is not running now.
pub(crate) fn exists() -> bool {
    socket().exists() || own_cluster().is_some() || DevDirs::of_root().with_variables().has_cluster()
}

/// Returns the directories of the rootless cluster that `shoal up` should start: the user's own if it is not running, or a new
/// one if there is no local cluster at all.
pub(crate) async fn stopped_cluster() -> Option<DevDirs> {
    let dirs = DevDirs::of_user()?.with_variables();
    let path = cluster_socket().await;
    if own_cluster().is_some() {
        let is_stopped = path == dirs.socket() && Connection::open(&Host::Socket(path)).await.is_err();
        return is_stopped.then_some(dirs);
    }
    // The package's daemon runs on many laptops without being in a cluster.
    let has_other = DevDirs::of_root().has_cluster() || (path.exists() && !is_unused(&path).await);
    (!has_other).then_some(dirs)
}

/// Returns the user's rootless cluster, if one has been created.
fn own_cluster() -> Option<DevDirs> {
    let dirs = DevDirs::of_user()?.with_variables();
    // A start that has failed leaves this directory empty.
    let has_log = fs::read_dir(dirs.state_dir.join("raft")).is_ok_and(|mut entries| entries.next().is_some());
    (has_log || dirs.socket().exists()).then_some(dirs)
}

/// Returns the socket of `dev up`. That of the user's own cluster counts even while it is stopped, so that a command does
/// not reach other data after a reboot, unless the user has since started root's with sudo.
fn dev_socket() -> Option<PathBuf> {
    let of_root = Some(DevDirs::of_root().socket()).filter(|socket| socket.exists());
    let is_given = of_root.as_deref().is_some_and(belongs_to_user);
    let own = own_cluster().map(|dirs| dirs.socket());
    own.filter(|socket| socket.exists() || !is_given).or(of_root)
}

/// Returns whether a daemon is in no cluster, or closed to this user.
async fn is_unused(path: &Path) -> bool {
    match Connection::open(&Host::Socket(path.to_owned())).await {
        Ok(connection) => {
            let status = connection.bootstrap().status(v1::StatusRequest {}).await;
            status.is_ok_and(|it| it.get_ref().cluster_id.is_empty() && !it.get_ref().locked)
        }
        Err(_) => fs::File::open(path).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied),
    }
}
