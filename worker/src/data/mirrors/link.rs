//! An agent's connections: to a manager, and to the other copy's node.

use super::{
    MirrorContext,
    site::{Known, Site},
};
use shoal_api::{
    call::Connection,
    v1::{self, mirrors_client::MirrorsClient},
};
use shoal_core::data::mirror::PORT;
use shoal_overlay_net::{mirror_link, wireguard::PrivateKey};
use std::{io, sync::Mutex, time::Duration};
use tokio::{sync::watch, time::timeout};

/// A manager without power sends no reset. Repeating a call is safe.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time without an answer after which the manager is probed.
const PROBE_PERIOD: Duration = Duration::from_secs(1);

/// Returns `None` if the outcome is unknown.
pub(super) async fn call(
    context: &MirrorContext,
    cached: &mut Option<Connection>,
    request: v1::SyncMirrorRequest,
) -> Option<v1::SyncMirrorResponse> {
    let connection = match cached.take() {
        Some(it) => it,
        None => context.dial.dial().await.ok()?,
    };
    let mut client = MirrorsClient::new(connection.channel.clone());
    let outcome = tokio::select! {
        biased;
        outcome = timeout(CALL_TIMEOUT, client.sync_mirror(request)) => outcome.ok(),
        // The manager may have been on the primary's node, whose failover this call is about.
        () = context.dial.lost(&connection, watch::channel(PROBE_PERIOD).1) => None,
    };
    match outcome {
        Some(Ok(response)) => {
            *cached = Some(connection);
            Some(response.into_inner())
        }
        failure => {
            tracing::debug!(?failure, "cannot reach the leader about a mirror");
            context.dial.avoid(&connection.address);
            None
        }
    }
}

/// Sets up the link and DRBD's file for the record. Returns the node's public key.
pub(super) async fn configure(site: &Site, known: &Known, peer: &str) -> io::Result<String> {
    // The agents share one key.
    static KEY: Mutex<()> = Mutex::new(());
    let mirror = &known.mirror;
    let path = site.dir.with_file_name(".key");
    let own = (
        mirror.number,
        mirror.copy_on(&known.node).is_some_and(|it| it.side),
    );
    let host = tokio::net::lookup_host((peer, PORT))
        .await
        .ok()
        .and_then(|mut it| it.next());
    let peer = mirror
        .copies()
        .find(|it| it.node != known.node)
        .map(|it| it.report.key.clone())
        .zip(host.map(|it| it.ip()));
    site.resource(mirror).configure(
        mirror,
        [false, true].map(|it| mirror_link::address(mirror.number, it)),
    )?;
    tokio::task::spawn_blocking(move || {
        let _guard = KEY.lock();
        let key = PrivateKey::load_or_create(&path).map_err(io::Error::other)?;
        mirror_link::add((&key, PORT), own, peer).map(|()| mirror_link::public_key(&key))
    })
    .await?
}
