//! Finds the ports of routes that another tool's firewall closes.
//!
//! The proxy listens on the host, so the operator's input chains decide about its ports. Shoal only reports them. A port
//! counts as open as soon as one rule admits anybody to it, because a firewall may serve chosen visitors on purpose.

use super::foreign::{FIREWALLD, drops_by_default};
use crate::nft::{Family, ForeignChain, ForeignRule, Hook, LinkMatch};
use crate::observed::Observed;
use std::collections::BTreeSet;

/// Returns each input chain that closes some of the `ports`, with those ports.
pub(crate) fn find<'a>(
    ports: &BTreeSet<u16>,
    observed: &'a Observed,
) -> Vec<(&'a ForeignChain, BTreeSet<u16>)> {
    let host = &observed.host;
    let default_routes = || host.foreign_routes.iter().filter(|route| route.to.length() == 0);
    let uplinks = default_routes().filter_map(|route| host.links.get(&route.via.link()?));
    let open_links = Vec::from_iter(uplinks.map(|link| LinkMatch::In(link.name.clone())));
    let has_v6 = default_routes().any(|route| route.to.address().is_ipv6());
    let inputs = observed
        .foreign
        .iter()
        .filter(|chain| chain.hook == Some(Hook::Input) && (has_v6 || chain.family != Family::V6.number()));
    let closed = inputs.map(|chain| {
        let mut leading = chain.rules.iter().take_while(|rule| !rule.stops_all);
        let is_open = |link: &LinkMatch| *link == LinkMatch::Any || open_links.contains(link);
        let refuses_unlisted =
            drops_by_default(chain) && !leading.any(|rule| rule.accepts.as_ref().is_some_and(is_open));
        let rules = reachable_rules(chain, &observed.foreign);
        let closed = ports
            .iter()
            .copied()
            .filter(|port| is_closed(&rules, *port, refuses_unlisted));
        (chain, BTreeSet::from_iter(closed))
    });
    closed.filter(|(_, ports)| !ports.is_empty()).collect()
}

/// Decides by the first rule that admits the port, or that stops all of its packets.
fn is_closed(rules: &[&ForeignRule], port: u16, refuses_unlisted: bool) -> bool {
    let decides = |rule: &&&ForeignRule| {
        let ports = rule.ports.as_ref();
        ports.is_some_and(|ports| ports.contains(port) && !(rule.stops && ports.has_other_conditions))
    };
    rules
        .iter()
        .find(decides)
        .map_or(refuses_unlisted, |rule| rule.stops)
}

/// Returns the rules of a chain and of the chains that it leads to, except for those behind a rule that stops all packets.
fn reachable_rules<'a>(first: &'a ForeignChain, all: &'a [ForeignChain]) -> Vec<&'a ForeignRule> {
    let table = || {
        all.iter()
            .filter(|chain| (chain.family, &chain.table) == (first.family, &first.table))
    };
    // Older versions of firewalld reach their zones through a map.
    let zones = table().filter(|chain| chain.table == FIREWALLD && chain.chain.starts_with("filter_IN_"));
    let mut pending = Vec::from_iter(zones.chain([first]));
    let mut seen = BTreeSet::new();
    let mut rules = Vec::new();
    while let Some(chain) = pending.pop() {
        if !seen.insert(&chain.chain) {
            continue;
        }
        for rule in chain.rules.iter().take_while(|rule| !rule.stops_all) {
            rules.push(rule);
            pending.extend(
                rule.jump
                    .iter()
                    .filter_map(|name| table().find(|chain| chain.chain == *name)),
            );
        }
    }
    rules
}
