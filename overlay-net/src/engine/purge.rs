//! Removes Shoal's network objects from the host.
//!
//! Runs without an engine, and also works if none was ever opened.

use super::KernelError;
use super::kernel::ChangeError;
use crate::desired::Tag;
use crate::netlink::NetlinkError;
use crate::nft::{Family, NftSocket, Operation};
use crate::plan::{self, Setting};
use crate::rtnl::{Request, RouteSocket};
use std::fs;

/// Removes the tables, rules and link of a tag from the calling thread's namespace. The router namespace
/// disappears once its file and the containers are gone.
pub(crate) fn purge(tag: &Tag) -> Result<(), KernelError> {
    let failed = |source| ChangeError::Netlink {
        change: "purge the network",
        source,
    };
    restore_forwarding(tag).map_err(failed)?;
    remove_tables(tag).map_err(failed)?;
    remove_link(tag).map_err(failed)?;
    Ok(())
}

/// Disables forwarding if Shoal has enabled it, unless other containers or virtual machines have come to rely on it.
fn restore_forwarding(tag: &Tag) -> Result<(), NetlinkError> {
    let own = plan::host_link(tag);
    let has_guests = |name: &str| name != own && plan::GUEST_LINKS.iter().any(|it| name.starts_with(it));
    if RouteSocket::open()?
        .links()?
        .iter()
        .any(|link| has_guests(&link.name))
    {
        return Ok(());
    }
    let path = |setting: Setting| format!("/proc/sys/net/{}", setting.path());
    let has = |setting, value| fs::read_to_string(path(setting)).is_ok_and(|found| found.trim() == value);
    for family in Family::ALL {
        if has(Setting::Forward(family), "1")
            && has(Setting::LoopbackForward(family), "0")
            && let Err(error) = fs::write(path(Setting::Forward(family)), "0")
        {
            tracing::warn!(%error, "cannot disable IP forwarding again");
        }
    }
    Ok(())
}

fn remove_tables(tag: &Tag) -> Result<(), NetlinkError> {
    let mut socket = NftSocket::open()?;
    let mut operations = Vec::new();
    for family in Family::ALL {
        let table = plan::table(tag, family);
        if socket.tables(family)?.contains(&table.name) {
            operations.push((table, Operation::RemoveTable));
        }
    }
    let ours = plan::host_link(tag);
    for chain in socket.foreign_chains(&ours)? {
        let Some(table) = chain.table_name() else {
            continue;
        };
        let rules = chain.rules.iter().map(|rule| &rule.rule);
        for rule in rules.filter(|rule| rule.comment.starts_with(&format!("{ours} "))) {
            let operation = Operation::RemoveRule {
                chain: chain.chain.clone(),
                handle: rule.handle,
            };
            operations.push((table.clone(), operation));
        }
    }
    if operations.is_empty() {
        return Ok(());
    }
    socket.commit(operations.iter().map(|(table, operation)| (table, operation)))
}

fn remove_link(tag: &Tag) -> Result<(), NetlinkError> {
    let mut socket = RouteSocket::open()?;
    let Some(link) = socket.link(&plan::host_link(tag))? else {
        return Ok(());
    };
    let failures = socket.send(&[Request::<()>::RemoveLink(link.index)], |()| -1)?;
    match failures.into_iter().next() {
        None => Ok(()),
        Some(failure) => Err(NetlinkError::Refused(failure)),
    }
}
