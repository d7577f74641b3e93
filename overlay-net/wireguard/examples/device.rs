//! A standalone device, like `wireguard-go -f`: `device NAME [SOCKET]`.
//!
//! Creates the link in the current network namespace, with its UAPI socket at SOCKET or
//! /var/run/wireguard/NAME.sock. Exits when standard input ends.

use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use shoal_wireguard::{Device, Options, tun};

fn main() -> io::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let name = arguments
        .next()
        .ok_or_else(|| io::Error::other("expected the name of a link"))?;
    let path = arguments.next().map_or_else(
        || PathBuf::from(format!("/var/run/wireguard/{name}.sock")),
        PathBuf::from,
    );
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    if path.exists() {
        std::fs::remove_file(&path)?;
    }
    let uapi = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
    let queues = std::thread::available_parallelism()?.get();
    let tun = tun::open(&name, queues)?;
    let device = Device::start(Options { tun, uapi })?;
    let _end = io::stdin().read(&mut [0])?;
    drop(device);
    std::fs::remove_file(&path)
}
