//! Plans sysctls: enables forwarding, and disables reverse path filtering and redirects.
//!
//! On the host, only the settings that containers need for egress are changed.

use super::{Change, host_link};
use crate::desired::{Desired, Tag};
use crate::nft::Family;
use crate::observed::{Observed, Side};

/// A sysctl below `/proc/sys/net`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Setting {
    /// IP forwarding.
    Forward(Family),
    /// IP forwarding on the loopback link, which marks whether Shoal has enabled `Forward`.
    LoopbackForward(Family),
    /// `accept_ra` of a link: 1 accepts router advertisements only while forwarding is off, 2 always.
    AcceptRa(String),
    /// `rp_filter` of a link. The kernel uses the larger of this value and that of `all`.
    ReversePath(String),
    /// `send_redirects` of a link.
    Redirects(String),
    /// `disable_ipv6` for all links.
    DisableV6,
    /// The conntrack timeout of this TCP state.
    TcpTimeout(&'static str),
}

impl Setting {
    /// Returns the path below `/proc/sys/net`.
    pub fn path(&self) -> String {
        match self {
            Self::Forward(Family::V4) => "ipv4/ip_forward".to_owned(),
            Self::Forward(Family::V6) => "ipv6/conf/all/forwarding".to_owned(),
            Self::LoopbackForward(Family::V4) => "ipv4/conf/lo/forwarding".to_owned(),
            Self::LoopbackForward(Family::V6) => "ipv6/conf/lo/forwarding".to_owned(),
            Self::AcceptRa(link) => format!("ipv6/conf/{link}/accept_ra"),
            Self::ReversePath(link) => format!("ipv4/conf/{link}/rp_filter"),
            Self::Redirects(link) => format!("ipv4/conf/{link}/send_redirects"),
            Self::TcpTimeout(state) => format!("netfilter/nf_conntrack_tcp_timeout_{state}"),
            Self::DisableV6 => "ipv6/conf/all/disable_ipv6".to_owned(),
        }
    }
}

/// Returns the router's sysctls, none of which is specific to one link.
pub(crate) fn of_router() -> [Setting; 9] {
    let all = || "all".to_owned();
    let new = || "default".to_owned();
    [
        Setting::Forward(Family::V4),
        Setting::Forward(Family::V6),
        Setting::ReversePath(all()),
        Setting::ReversePath(new()),
        Setting::Redirects(all()),
        Setting::Redirects(new()),
        Setting::TcpTimeout("unacknowledged"),
        Setting::TcpTimeout("max_retrans"),
        Setting::DisableV6,
    ]
}

/// Returns the host's sysctls.
pub(crate) fn of_host(tag: &Tag) -> [Setting; 6] {
    [
        Setting::LoopbackForward(Family::V4),
        Setting::LoopbackForward(Family::V6),
        Setting::Forward(Family::V4),
        Setting::Forward(Family::V6),
        Setting::Redirects(host_link(tag)),
        Setting::DisableV6,
    ]
}

pub(super) fn plan(tag: &Tag, desired: &Desired, observed: &Observed) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut want = |side, setting: Setting, value: &'static str| {
        // Skip sysctls that do not exist: there is no IPv6, or the link is not created yet.
        if observed
            .settings
            .get(&(side, setting.clone()))
            .is_some_and(|found| found != value)
        {
            changes.push(Change::Setting { side, setting, value });
        }
    };
    for setting in of_router() {
        match setting {
            Setting::Forward(_) => want(Side::Router, setting, "1"),
            Setting::ReversePath(_) | Setting::Redirects(_) => want(Side::Router, setting, "0"),
            // Five days. Connections on the fast path need this long timeout, and without per-connection
            // timeout policies it must be the default for all.
            Setting::TcpTimeout(_) if !observed.timeout_policies => want(Side::Router, setting, "432000"),
            Setting::TcpTimeout(_)
            | Setting::AcceptRa(_)
            | Setting::DisableV6
            | Setting::LoopbackForward(_) => {}
        }
    }
    want(Side::Host, Setting::Redirects(host_link(tag)), "0");
    if super::forwarding::is_needed(Family::V6, desired, observed) {
        // With forwarding on, the host would ignore router advertisements and lose its default route unless
        // `accept_ra` is 2.
        let own = host_link(tag);
        let listening = observed
            .settings
            .iter()
            .filter_map(|((side, setting), value)| match setting {
                Setting::AcceptRa(link) if *side == Side::Host && value == "1" && *link != own => {
                    Some(setting.clone())
                }
                _ => None,
            });
        listening.for_each(|setting| want(Side::Host, setting, "2"));
    }
    changes
}
