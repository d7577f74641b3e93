//! Removes dead backends from the load balancer while `shoald` is not running.
//!
//! Called by `shoal-net`, without an engine. The next engine reads the full kernel state and reconciles it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use super::KernelError;
use super::kernel::ChangeError;
use crate::conntrack::Conntrack;
use crate::desired::Tag;
use crate::namespace::Namespace;
use crate::netlink::NetlinkError;
use crate::nft::{Family, NftSocket};
use crate::plan;

/// Removes backends from the nftables of the router, whose namespace is at `router`, and flushes their
/// conntrack entries. A client's next packet then reaches another backend.
pub(crate) fn remove_backends(tag: &Tag, router: &Path, gone: &BTreeSet<IpAddr>) -> Result<(), KernelError> {
    let router = Namespace::open(router).map_err(ChangeError::from)?;
    let removed = router.enter(|| remove_from_tables(tag, gone).and_then(|()| flush_connections(gone)));
    let failed = |source| ChangeError::Netlink {
        change: "remove dead backends",
        source,
    };
    Ok(removed.map_err(ChangeError::from)?.map_err(failed)?)
}

fn remove_from_tables(tag: &Tag, gone: &BTreeSet<IpAddr>) -> Result<(), NetlinkError> {
    let mut socket = NftSocket::open()?;
    for family in Family::ALL {
        let Some(current) = socket.table(&plan::table(tag, family))? else {
            continue;
        };
        for step in plan::remove_backends(tag, family, gone, &current) {
            socket.commit(step.iter().map(|(table, operation)| (table, operation)))?;
        }
    }
    Ok(())
}

fn flush_connections(gone: &BTreeSet<IpAddr>) -> Result<(), NetlinkError> {
    let mut connections = Conntrack::open()?;
    let found = connections.find_by_backends(gone)?;
    connections.delete(&found.entries)
}
