//! Sends POST requests, which neither curl nor the proxy may repeat, while a test changes something.

use super::{address, curl, wait_for};
use anyhow::{Context, Result};
use shoal_tests::Netns;
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

/// Runs `change` with an HTTP/1.1 and an HTTP/2 client for each host. Returns the distinct pages that they received.
pub(super) fn during(net: &Netns, hosts: usize, change: impl FnOnce() -> Result<()>) -> Result<Vec<String>> {
    for index in 0..hosts {
        wait_for("up", || curl(net, &address(index), "-k https://shop.test/"))?;
    }
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let clients =
            Vec::from_iter((0..2 * hosts).map(|index| scope.spawn(move || client(net, index, is_done))));
        let result = change();
        is_done.store(true, Relaxed);
        let mut pages = BTreeSet::new();
        for client in clients {
            pages.extend(
                client
                    .join()
                    .ok()
                    .context("a client panicked")??
                    .lines()
                    .map(str::to_owned),
            );
        }
        result.map(|()| pages.into_iter().collect())
    })
}

fn client(net: &Netns, index: usize, is_done: &AtomicBool) -> Result<String> {
    let version = ["--http1.1", "--http2"][index % 2];
    let args = format!("-k --fail-early {version} -X POST https://shop.test/cgi-bin/page?[1-10]");
    let mut pages = String::new();
    loop {
        let is_last = is_done.load(Relaxed);
        pages += &curl(net, &address(index / 2), &args)?;
        if is_last {
            return Ok(pages);
        }
    }
}
