//! Enables IP forwarding on the host without turning it into a router.
//!
//! The sysctl applies to all links, so where Shoal has enabled it, the host's table drops the traffic of other machines.
//! Shoal records that by disabling forwarding on the loopback link, which forwards nothing anyway. That mark lasts exactly as
//! long as the sysctl: it survives a restart of the daemon and a flush of the rules, but not a reboot.

use super::firewall::{established, input_has_prefix, redirected, then};
use super::{Change, Setting};
use crate::desired::Desired;
use crate::nft::{Expression, Family, Verdict};
use crate::observed::{Observed, Side};

/// Prefixes of the links behind which this machine's own containers and virtual machines are. Their tools may start after
/// Shoal, and would have enabled forwarding themselves.
pub(crate) const GUEST_LINKS: [&str; 9] = [
    "shoal", "docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr",
];

/// Plans the sysctls. They must follow the rules of `guard`.
pub(super) fn plan(desired: &Desired, observed: &Observed, changes: &mut Vec<Change>) {
    for family in Family::ALL
        .into_iter()
        .filter(|it| must_enable(*it, desired, observed))
    {
        let settings = [
            (Setting::Forward(family), "1"),
            (Setting::LoopbackForward(family), "0"),
        ];
        changes.extend(settings.map(|(setting, value)| Change::Setting {
            side: Side::Host,
            setting,
            value,
        }));
    }
}

/// Returns the last rules of the host's forward chain.
pub(super) fn guard(family: Family, desired: &Desired, observed: &Observed) -> Vec<Vec<Expression>> {
    let is_marked =
        is_off(observed, Setting::LoopbackForward(family)) && !is_off(observed, Setting::Forward(family));
    if !is_marked && !must_enable(family, desired, observed) {
        return Vec::new();
    }
    let allowed = [established(), redirected()]
        .into_iter()
        .chain(GUEST_LINKS.map(input_has_prefix));
    allowed
        .map(|rule| then(rule, &Verdict::Accept))
        .chain([then(Vec::new(), &Verdict::Drop)])
        .collect()
}

/// Returns whether containers need the host to forward this family.
pub(super) fn is_needed(family: Family, desired: &Desired, observed: &Observed) -> bool {
    let mut pools = desired.tables.node.pools.iter();
    family == Family::V4
        || (observed.has_v6(Side::Host) && pools.any(|pool| Family::of(pool.address()) == family))
}

fn must_enable(family: Family, desired: &Desired, observed: &Observed) -> bool {
    is_off(observed, Setting::Forward(family)) && is_needed(family, desired, observed)
}

fn is_off(observed: &Observed, setting: Setting) -> bool {
    observed
        .settings
        .get(&(Side::Host, setting))
        .is_some_and(|value| value == "0")
}
