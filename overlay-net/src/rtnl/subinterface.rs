//! Requests that create macvlan, ipvlan and VLAN links on a host link.

use std::os::fd::RawFd;

use super::request::{
    CREATE, EXCLUSIVE, IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO,
    IFLA_NET_NS_FD, RTM_NEWLINK, link_header,
};
use crate::address::Mac;
use crate::desired::{IpvlanFlag, IpvlanMode, MacvlanMode, SubinterfaceKind};
use crate::netlink::Batch;

const IFLA_LINK: u16 = 5;
const IFLA_MACVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;

/// A container's macvlan or ipvlan link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubinterfaceLink {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The MAC address, unless the link uses its parent's.
    pub mac: Mac,
    /// The name of the parent link in the host.
    pub parent_name: String,
    /// The parent's index, or `None` if the host has no such link.
    pub parent: Option<u32>,
    /// The link type and mode.
    pub kind: SubinterfaceKind,
}

/// A VLAN link in the same namespace as its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VlanLink {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The parent's index.
    pub parent: u32,
    /// The VLAN id.
    pub id: u16,
}

impl SubinterfaceLink {
    /// Returns the kernel's name for the link type.
    pub(crate) fn kind_name(&self) -> &'static str {
        match self.kind {
            SubinterfaceKind::Macvlan(_) => "macvlan",
            SubinterfaceKind::Ipvlan(..) => "ipvlan",
        }
    }

    /// Returns the MAC address, or `None` if the link uses its parent's.
    pub(crate) fn own_mac(&self) -> Option<Mac> {
        match self.kind {
            SubinterfaceKind::Macvlan(MacvlanMode::Passthru) | SubinterfaceKind::Ipvlan(..) => None,
            SubinterfaceKind::Macvlan(_) => Some(self.mac),
        }
    }

    pub(super) fn write(&self, batch: &mut Batch, namespace: RawFd) {
        let header = link_header(self.index, 0, 0);
        batch.message(RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |m| {
            m.text(IFLA_IFNAME, &self.name);
            if let Some(mac) = self.own_mac() {
                m.bytes(IFLA_ADDRESS, &mac.0);
            }
            m.u32_ne(IFLA_LINK, self.parent.unwrap_or_default());
            m.u32_ne(IFLA_NET_NS_FD, u32::try_from(namespace).unwrap_or_default());
            m.nest(IFLA_LINKINFO, |info| {
                info.text(IFLA_INFO_KIND, self.kind_name());
                info.nest(IFLA_INFO_DATA, |data| match self.kind {
                    SubinterfaceKind::Macvlan(mode) => {
                        data.u32_ne(IFLA_MACVLAN_MODE, macvlan(mode));
                    }
                    SubinterfaceKind::Ipvlan(mode, flag) => {
                        data.bytes(IFLA_IPVLAN_MODE, &ipvlan(mode).to_ne_bytes())
                            .bytes(IFLA_IPVLAN_FLAGS, &flags(flag).to_ne_bytes());
                    }
                });
            });
        });
    }
}

impl VlanLink {
    pub(super) fn write(&self, batch: &mut Batch) {
        let header = link_header(self.index, 0, 0);
        batch.message(RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |m| {
            m.text(IFLA_IFNAME, &self.name).u32_ne(IFLA_LINK, self.parent);
            m.nest(IFLA_LINKINFO, |info| {
                info.text(IFLA_INFO_KIND, "vlan");
                info.nest(IFLA_INFO_DATA, |data| {
                    data.bytes(IFLA_VLAN_ID, &self.id.to_ne_bytes());
                });
            });
        });
    }
}

/// Returns the `MACVLAN_MODE_…` value.
fn macvlan(mode: MacvlanMode) -> u32 {
    match mode {
        MacvlanMode::Private => 1,
        MacvlanMode::Vepa => 2,
        MacvlanMode::Bridge => 4,
        MacvlanMode::Passthru => 8,
    }
}

/// Returns the `IPVLAN_MODE_…` value.
fn ipvlan(mode: IpvlanMode) -> u16 {
    match mode {
        IpvlanMode::L2 => 0,
        IpvlanMode::L3 => 1,
        IpvlanMode::L3s => 2,
    }
}

/// Returns the `IPVLAN_F_…` value.
fn flags(flag: IpvlanFlag) -> u16 {
    match flag {
        IpvlanFlag::Bridge => 0,
        IpvlanFlag::Private => 1,
        IpvlanFlag::Vepa => 2,
    }
}
