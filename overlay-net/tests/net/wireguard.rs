//! Userspace WireGuard devices in `shoal-net`: their links are in the router, their UDP sockets in the host,
//! and connections survive restarts and upgrades.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use shoal_overlay_net::namespace::Namespace;
use shoal_overlay_net::rtnl::{LinkAddress, Request, RouteSocket};
use shoal_wireguard::{Device, Key, Options, tun};

use crate::process::copy_program;
use crate::world::{HOST, OUTSIDE, TestConnection, World, serve, until, with_host};

const LINK: &str = "mesh";
const PORT: u16 = 51877;

/// Sends a UAPI request to a device.
fn uapi_request(socket: &Path, text: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    write!(stream, "{text}\n\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.ends_with("errno=0\n\n"), "{answer}");
    answer
}

/// Brings the device's link up with an address.
fn configure_link(namespace: &Namespace, address: &str) {
    let settle = || {
        let mut socket = RouteSocket::open().unwrap();
        let links = socket.links().unwrap();
        let link = links.iter().find(|link| link.name == LINK).unwrap().index;
        let address = address.parse().unwrap();
        let address = LinkAddress {
            link,
            address,
            length: 24,
        };
        let requests = [Request::Up(link), Request::AddAddress(address)];
        assert_eq!(socket.send::<()>(&requests, |()| -1).unwrap(), []);
    };
    namespace.enter(settle).unwrap();
}

/// Configures a device's key and its only peer.
fn configure_device(socket: &Path, own: &Key, peer: &Key, endpoint: &str, address: &str) {
    let own = own.to_hex();
    let peer = peer.public().to_hex();
    let text = format!(
        "set=1\nprivate_key={own}\nlisten_port={PORT}\npublic_key={peer}\nendpoint={endpoint}:{PORT}\nallowed_ip={address}/32"
    );
    uapi_request(socket, &text);
}

/// Starts one device in `shoal-net` and a peer device outside.
async fn start_devices(world: &mut World) -> Device {
    let dir = world.dir().to_owned();
    let own = dir.join("own.sock");
    let others = dir.join("others.sock");
    world.config.devices.insert(LINK.to_owned(), own.clone());
    world.reopen(&[]).await;
    let outside = world.outside.clone();
    let uapi = UnixListener::bind(&others).unwrap();
    let start = || {
        let tun = tun::open(LINK, 2).unwrap();
        Device::start(Options { tun, uapi }).unwrap()
    };
    let device = outside.enter(start).unwrap();
    let keys = [Key::generate().unwrap(), Key::generate().unwrap()];
    configure_device(&own, &keys[0], &keys[1], OUTSIDE[0], "10.200.0.2");
    configure_device(&others, &keys[1], &keys[0], HOST[0], "10.200.0.1");
    configure_link(&world.router(), "10.200.0.1");
    configure_link(&outside, "10.200.0.2");
    serve(&outside, 80, "outside");
    device
}

async fn conversation(world: &World) -> TestConnection {
    let to: SocketAddr = "10.200.0.2:80".parse().unwrap();
    let open = TestConnection::open(&world.router(), to).await.unwrap();
    assert_eq!(open.greeting, "outside 10.200.0.1");
    open
}

#[test]
fn connection_survives_close_and_upgrade() {
    with_host(|mut world| async move {
        let _outside = start_devices(&mut world).await;
        let mut open = conversation(&world).await;
        open.echo_bytes(3_000_000).await.unwrap();
        let old = world.process().await;
        world.close();
        open.echo_bytes(100_000).await.unwrap();
        let own = world.config.devices[LINK].clone();
        let sessions = |answer: String| {
            let line = answer
                .lines()
                .find(|line| line.starts_with("last_handshake_time_nsec"));
            line.unwrap().to_owned()
        };
        let before = sessions(uapi_request(&own, "get=1"));
        world.config.program = copy_program(&world.config.program, &world.dir().join("new/shoal-net"));
        let (reopened, echoed) = tokio::join!(world.reopen(&[]), open.echo_bytes(30_000_000));
        let () = reopened;
        echoed.unwrap();
        assert_ne!(world.process().await, old);
        assert_eq!(
            sessions(uapi_request(&own, "get=1")),
            before,
            "without a new handshake"
        );
        open.echo().await.unwrap();
    });
}

#[test]
fn reopens_deleted_device_and_removes_unwanted_one() {
    with_host(|mut world| async move {
        let _outside = start_devices(&mut world).await;
        let mut open = conversation(&world).await;
        open.echo().await.unwrap();
        let router = world.router();
        let link = || {
            let find = || {
                let links = RouteSocket::open().unwrap().links().unwrap();
                links.iter().find(|link| link.name == LINK).map(|link| link.index)
            };
            router.enter(find).unwrap()
        };
        let before = link().unwrap();
        let delete = || {
            RouteSocket::open()
                .unwrap()
                .send::<()>(&[Request::RemoveLink(before)], |()| -1)
        };
        assert_eq!(router.enter(delete).unwrap().unwrap(), []);
        until("the link is recreated", || async {
            link().is_some_and(|link| link != before)
        })
        .await;
        world.config.devices.clear();
        world.reopen(&[]).await;
        until("the link is gone", || async { link().is_none() }).await;
    });
}
