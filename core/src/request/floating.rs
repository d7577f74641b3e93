//! Creates, assigns and removes floating addresses.

use super::{
    hook,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Cluster, FloatingAddress, FloatingSpec, NodeId, constraint::Constraint, host_of},
    request::{
        limits::encoded_bytes,
        rejection::{Rejection, RejectionCode},
    },
    routing::floating,
    store::StoreView,
};
use std::net::IpAddr;

/// The leader checks each address every second, and every node receives them all.
const MAX_ADDRESSES: usize = 32;
const MAX_SPEC_BYTES: usize = 4096;
const MAX_ERROR_CHARS: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    Create(FloatingSpec),
    Remove,
    /// Starts the generation after `generation`, unless that one has already ended.
    Assign {
        generation: u64,
        node: NodeId,
    },
    /// Records the state of a generation. An empty error confirms it.
    Report {
        generation: u64,
        error: String,
    },
}

impl AddressChange {
    /// Validates the change against the store.
    pub fn check(&self, view: &StoreView, address: IpAddr) -> Result<(), Rejection> {
        let exists = floating::get(view, address).is_some();
        match self {
            Self::Create(_) if exists => Err(Rejection::new(
                RejectionCode::Conflict,
                format!("the address {address} already exists"),
            )),
            Self::Create(spec) => fault(view, address, spec)
                .map_or(Ok(()), |it| Err(Rejection::new(RejectionCode::Invalid, it))),
            _ if exists => Ok(()),
            _ => Err(Rejection::new(
                RejectionCode::NotFound,
                format!("no such address: {address}"),
            )),
        }
    }
}

pub(super) fn change(tx: &mut Transaction<'_>, address: IpAddr, change: &AddressChange) -> PlanResult<()> {
    change.check(tx.base(), address)?;
    let mut cluster = Cluster::clone(
        tx.base()
            .cluster()
            .ok_or_else(|| Rejection::new(RejectionCode::NotFound, "there is no cluster"))?,
    );
    let stored: &mut FloatingAddress = cluster.status.addresses.entry(address).or_default();
    match change {
        AddressChange::Create(spec) => stored.spec = spec.clone(),
        AddressChange::Remove => {
            cluster.status.addresses.remove(&address);
            hook::end(tx, &floating::hook_name(address));
        }
        AddressChange::Assign { generation, .. } | AddressChange::Report { generation, .. }
            if *generation != stored.generation =>
        {
            return Ok(());
        }
        AddressChange::Assign { generation, node } => {
            let milliseconds = u64::try_from(tx.wall.0 / 1_000_000).unwrap_or(0);
            (stored.holder, stored.generation) = (Some(node.clone()), milliseconds.max(generation + 1));
            stored.confirmed = false;
        }
        AddressChange::Report { error, .. } => {
            (stored.confirmed, stored.error) = (error.is_empty(), format!("{error:.MAX_ERROR_CHARS$}"));
        }
    }
    tx.put(cluster);
    Ok(())
}

fn fault(view: &StoreView, address: IpAddr, spec: &FloatingSpec) -> Option<String> {
    let is_special = match address {
        IpAddr::V4(it) => it.is_link_local() || it.is_broadcast(),
        IpAddr::V6(it) => it.is_unicast_link_local() || it.to_ipv4_mapped().is_some(),
    };
    let owner = view.nodes().find(|node| {
        let mut own = node
            .description
            .iter()
            .map(|it| it.address.as_str())
            .chain(node.manager.iter().map(|it| host_of(&it.address)));
        own.any(|it| it.parse() == Ok(address))
    });
    if is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        Some(format!(
            "expected an address that other machines can reach, found {address}"
        ))
    } else if let Some(node) = owner {
        Some(format!("{address} is the own address of node {}", node.name()))
    } else if floating::all(view).count() >= MAX_ADDRESSES || encoded_bytes(spec) > MAX_SPEC_BYTES {
        Some(format!(
            "a cluster has at most {MAX_ADDRESSES} addresses, each with {MAX_SPEC_BYTES} bytes of options"
        ))
    } else if !spec.hook.is_empty() && !spec.interface.is_empty() {
        Some("an address with a hook is on the loopback interface, so it takes no other".to_owned())
    } else {
        spec.nodes
            .iter()
            .find_map(|it| Some(it.parse::<Constraint>().err()?.to_string()))
    }
}
