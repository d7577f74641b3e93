//! What a change does, as the kernel would do it: refusals included.
//!
//! Called by the engine after the kernel did it, and by tests in place of a kernel.

use super::{NEW_LINKS, Observed, Place, Side, Where};
use crate::address::Mac;
use crate::nft::{
    ChainState, Data, Family, Key, Operation, RuleState, SetState, TableFamily, TableName, TableState,
    Verdict,
};
use crate::plan::Change;
use crate::plan::mesh::MESH_LINK;
use crate::rtnl::{LinkState, MarkedRoute, MeshLink, Request, VethEnd};
use crate::wireguard::DeviceState;

/// A change that the kernel would refuse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the kernel would refuse: {0}")]
pub struct Impossible(pub String);

type Outcome = Result<(), Impossible>;

fn refuse<T>(why: impl Into<String>) -> Result<T, Impossible> {
    Err(Impossible(why.into()))
}

impl Observed {
    /// Carries the state forward over one change.
    pub fn apply(&mut self, change: &Change) -> Outcome {
        match change {
            Change::Setting { side, setting, value } => {
                self.settings
                    .insert((*side, setting.clone()), (*value).to_owned());
                Ok(())
            }
            Change::Links { place, requests } => requests
                .iter()
                .try_for_each(|request| self.request(place, request)),
            Change::Tables { side, operations } => operations
                .iter()
                .try_for_each(|(table, operation)| self.operation(*side, table, operation)),
            Change::Peers(changes) => match &mut self.mesh {
                Some(mesh) => {
                    changes.iter().for_each(|change| mesh.apply(change));
                    Ok(())
                }
                None => refuse("no WireGuard device"),
            },
            Change::Forget { .. } => Ok(()),
        }
    }

    fn place_mut(&mut self, place: &Where) -> Result<&mut Place, Impossible> {
        match place {
            Where::Side(Side::Host) => Ok(&mut self.host),
            Where::Side(Side::Router) => Ok(&mut self.router),
            Where::Endpoint(id) => {
                let found = self.endpoints.get_mut(id);
                found.ok_or_else(|| Impossible(format!("the namespace of {id} is not there")))
            }
        }
    }

    fn request(&mut self, place: &Where, request: &Request<Where>) -> Outcome {
        match request {
            Request::AddVeth {
                here,
                there,
                namespace,
                mtu,
            } => {
                self.place_mut(place)?.add_link(here, "veth", *mtu)?;
                self.place_mut(namespace)?.add_link(there, "veth", *mtu)
            }
            Request::AddTunnel { link, namespace } => {
                self.is_free(place, link.index)?;
                let end = VethEnd {
                    index: link.index,
                    name: link.name.clone(),
                    mac: link.mac,
                };
                self.place_mut(namespace)?.add_link(&end, "vxlan", link.mtu)
            }
            Request::AddMesh { link, namespace } => {
                self.is_free(place, link.index)?;
                self.place_mut(namespace)?.add_mesh(link)?;
                self.mesh = Some(DeviceState::default());
                Ok(())
            }
            Request::AddPart { .. } | Request::AddVlan(_) => self.part(place, request),
            Request::RemoveLink(link) => {
                if self
                    .router
                    .named(MESH_LINK)
                    .is_some_and(|mesh| mesh.index == *link)
                {
                    self.mesh = None;
                }
                let removed = self.place_mut(place)?.remove_link(*link);
                let alias = removed.map(|link| link.alias).unwrap_or_default();
                let others = [&mut self.host, &mut self.router]
                    .into_iter()
                    .chain(self.endpoints.values_mut());
                for other in others {
                    if let Some(end) = other
                        .marked(&alias)
                        .filter(|_| !alias.is_empty())
                        .map(|end| end.index)
                    {
                        other.remove_link(end);
                    }
                }
                Ok(())
            }
            Request::Mark { link, alias, .. } => {
                alias.clone_into(&mut self.place_mut(place)?.link_mut(*link)?.alias);
                Ok(())
            }
            Request::Up(link) => {
                self.place_mut(place)?.link_mut(*link)?.up = true;
                Ok(())
            }
            Request::Mtu { link, mtu } => {
                self.place_mut(place)?.link_mut(*link)?.mtu = *mtu;
                Ok(())
            }
            smaller => self.place_mut(place)?.smaller(smaller),
        }
    }

    /// A link that is a part of another one.
    fn part(&mut self, place: &Where, request: &Request<Where>) -> Outcome {
        let end = |index, name: &str, mac| VethEnd {
            index,
            name: name.to_owned(),
            mac,
        };
        match request {
            Request::AddPart { link, namespace } => {
                let has = |parent| self.host.links.contains_key(&parent);
                if !link.parent.is_some_and(has) {
                    return refuse(format!("no link {}", link.parent_name));
                }
                self.is_free(place, link.index)?;
                let end = end(link.index, &link.name, link.mac);
                self.place_mut(namespace)?.add_link(&end, link.kind_name(), 1500)
            }
            Request::AddVlan(link) => {
                let end = end(link.index, &link.name, Mac([0; 6]));
                self.place_mut(place)?.add_link(&end, "vlan", 1500)
            }
            _ => Ok(()),
        }
    }

    /// Kernels before 6.13 look for the number where the request is made, and not where the link will be.
    fn is_free(&mut self, place: &Where, index: u32) -> Outcome {
        if self.place_mut(place)?.links.contains_key(&index) {
            return refuse(format!("there is a link {index} where this one is made"));
        }
        Ok(())
    }

    fn operation(&mut self, side: Side, table: &TableName, operation: &Operation) -> Outcome {
        let key = match table.family {
            TableFamily::One(family) if table.name != "filter" => (side, family),
            TableFamily::One(_) | TableFamily::Inet => return self.foreign_rule(table, operation),
        };
        match operation {
            Operation::AddTable => {
                self.tables.entry(key).or_default();
                Ok(())
            }
            Operation::RemoveTable if self.tables.remove(&key).is_some() => Ok(()),
            other => match self.tables.get_mut(&key) {
                Some(table) => table.apply(other),
                None => refuse(format!("no table {table:?}")),
            },
        }
    }

    fn foreign_rule(&mut self, table: &TableName, operation: &Operation) -> Outcome {
        let family = table.family.number();
        let mut chains = self.foreign.iter_mut();
        let mut find = |name: &str| {
            let found = chains.find(|c| c.family == family && c.table == table.name && c.chain == name);
            found.ok_or_else(|| Impossible(format!("no chain {name}")))
        };
        match operation {
            Operation::InsertRule { chain, rule } => {
                let mut inserted = crate::nft::ForeignRule::default();
                inserted.rule.comment.clone_from(&rule.comment);
                find(chain)?.rules.insert(0, inserted);
                Ok(())
            }
            Operation::RemoveRule { chain, handle } => {
                find(chain)?.rules.retain(|rule| rule.rule.handle != *handle);
                Ok(())
            }
            other => refuse(format!("{other:?} in another tool's table")),
        }
    }
}

impl Place {
    fn link_mut(&mut self, link: u32) -> Result<&mut LinkState, Impossible> {
        self.links
            .get_mut(&link)
            .ok_or_else(|| Impossible(format!("no link {link}")))
    }

    fn add_link(&mut self, end: &VethEnd, kind: &str, mtu: u32) -> Outcome {
        if self.named(&end.name).is_some() || self.links.contains_key(&end.index) {
            return refuse(format!("link {} exists", end.name));
        }
        let state = LinkState {
            index: end.index,
            name: end.name.clone(),
            kind: kind.to_owned(),
            alias: String::new(),
            mac: Some(end.mac),
            mtu,
            up: false,
            carries: false,
            other_end: None,
        };
        self.links.insert(end.index, state);
        if self.without_v6.contains(NEW_LINKS) {
            self.without_v6.insert(end.name.clone());
        }
        Ok(())
    }

    fn add_mesh(&mut self, link: &MeshLink) -> Outcome {
        let end = VethEnd {
            index: link.index,
            name: link.name.clone(),
            mac: Mac([0; 6]),
        };
        self.add_link(&end, "wireguard", link.mtu)
    }

    fn remove_link(&mut self, link: u32) -> Option<LinkState> {
        self.addresses.retain(|address| address.link != link);
        self.neighbours.retain(|neighbour| neighbour.link != link);
        self.forwardings.retain(|entry| entry.link != link);
        self.marked_routes.retain(|route| route.link != link);
        self.routes.retain(|route| route.via.link() != Some(link));
        let removed = self.links.remove(&link)?;
        self.without_v6.remove(&removed.name);
        Some(removed)
    }

    fn smaller(&mut self, request: &Request<Where>) -> Outcome {
        match request {
            Request::AddAddress(address) => {
                let name = self.link_mut(address.link)?.name.clone();
                if address.address.is_ipv6() && self.without_v6.contains(&name) {
                    return refuse(format!("IPv6 is switched off on {name}"));
                }
                self.addresses.insert(*address);
            }
            Request::RemoveAddress(address) => {
                self.addresses.remove(address);
            }
            Request::SetRoute(route) => {
                if let Some(link) = route.via.link()
                    && !self.link_mut(link)?.up
                {
                    return refuse(format!("the link of {route:?} is down"));
                }
                let others: Vec<_> = self.routes_to(route.to).copied().collect();
                for other in &others {
                    self.routes.remove(other);
                }
                self.routes.insert(*route);
            }
            Request::RemoveRoute(route) => {
                self.routes.remove(route);
            }
            Request::SetNeighbour(neighbour) => {
                self.link_mut(neighbour.link)?;
                self.neighbours
                    .retain(|n| (n.link, n.address) != (neighbour.link, neighbour.address));
                self.neighbours.insert(*neighbour);
            }
            Request::RemoveNeighbour(neighbour) => {
                self.neighbours.remove(neighbour);
            }
            tunnel @ (Request::SetForwarding(_)
            | Request::RemoveForwarding(_)
            | Request::AddMarkRule(_)
            | Request::RemoveMarkRule(_)
            | Request::SetMarkedRoute(_)
            | Request::RemoveMarkedRoute(_)) => self.tunnel(tunnel)?,
            Request::AddVeth { .. }
            | Request::AddTunnel { .. }
            | Request::AddMesh { .. }
            | Request::AddPart { .. }
            | Request::AddVlan(_)
            | Request::Mark { .. }
            | Request::Hook(_)
            | Request::Up(_)
            | Request::Mtu { .. }
            | Request::RemoveLink(_) => {}
        }
        Ok(())
    }
}

impl Place {
    /// What decides to which node a packet is sent.
    fn tunnel(&mut self, request: &Request<Where>) -> Outcome {
        match request {
            Request::SetForwarding(entry) => {
                self.link_mut(entry.link)?;
                self.forwardings
                    .retain(|other| (other.link, other.mac) != (entry.link, entry.mac));
                self.forwardings.insert(*entry);
            }
            Request::RemoveForwarding(entry) => {
                self.forwardings.remove(entry);
            }
            Request::AddMarkRule(rule) => {
                self.mark_rules.insert(*rule);
            }
            Request::RemoveMarkRule(rule) => {
                self.mark_rules.remove(rule);
            }
            Request::SetMarkedRoute(route) => {
                if !self.link_mut(route.link)?.up {
                    return refuse(format!("the link of {route:?} is down"));
                }
                let table = |route: &MarkedRoute| (route.mark, Family::of(route.gateway));
                self.marked_routes.retain(|other| table(other) != table(route));
                self.marked_routes.insert(*route);
            }
            Request::RemoveMarkedRoute(route) => {
                self.marked_routes.remove(route);
            }
            _ => {}
        }
        Ok(())
    }
}

impl TableState {
    fn apply(&mut self, operation: &Operation) -> Outcome {
        match operation {
            Operation::AddTable | Operation::RemoveTable => refuse("not within a table"),
            Operation::AddIdleTimeouts => Ok(()),
            Operation::AddChain { chain, base } => match self.chains.get(chain) {
                Some(there) if there.base != *base => refuse(format!("chain {chain} hangs elsewhere")),
                Some(_) => Ok(()),
                None => {
                    let made = ChainState {
                        base: *base,
                        rules: Vec::new(),
                    };
                    self.chains.insert(chain.clone(), made);
                    Ok(())
                }
            },
            Operation::RemoveChain { chain } if self.referred(chain) => {
                refuse(format!("chain {chain} is in use"))
            }
            Operation::RemoveChain { chain } => match self.chains.remove(chain) {
                Some(_) => Ok(()),
                None => refuse(format!("no chain {chain}")),
            },
            Operation::FlushChain { chain } => {
                self.chain(chain)?.rules.clear();
                Ok(())
            }
            Operation::AppendRule { chain, rule } | Operation::InsertRule { chain, rule } => {
                let state = RuleState {
                    comment: rule.comment.clone(),
                    handle: 0,
                };
                let rules = &mut self.chain(chain)?.rules;
                let place = if matches!(operation, Operation::InsertRule { .. }) {
                    0
                } else {
                    rules.len()
                };
                rules.insert(place, state);
                Ok(())
            }
            Operation::RemoveRule { chain, handle } => {
                self.chain(chain)?.rules.retain(|rule| rule.handle != *handle);
                Ok(())
            }
            Operation::AddSet { set, definition } => self.add_set(set, SetState::new(definition)),
            Operation::RemoveSet { set } => match self.sets.remove(set) {
                Some(_) => Ok(()),
                None => refuse(format!("no set {set}")),
            },
            Operation::AddElements { set, elements } => elements
                .iter()
                .try_for_each(|(key, data)| self.add_element(set, *key, data)),
            Operation::RemoveElements { set, keys } => {
                let Some(state) = self.sets.get_mut(set) else {
                    return refuse(format!("no set {set}"));
                };
                match keys.iter().find(|key| state.elements.remove(key).is_none()) {
                    None => Ok(()),
                    Some(key) => refuse(format!("set {set} has no {key:?}")),
                }
            }
        }
    }

    fn add_set(&mut self, set: &str, state: SetState) -> Outcome {
        match self.sets.get(set) {
            Some(there) if !there.is(&state) => refuse(format!("set {set} is of another kind")),
            Some(_) => Ok(()),
            None => {
                self.sets.insert(set.to_owned(), state);
                Ok(())
            }
        }
    }

    fn chain(&mut self, chain: &str) -> Result<&mut ChainState, Impossible> {
        self.chains
            .get_mut(chain)
            .ok_or_else(|| Impossible(format!("no chain {chain}")))
    }

    /// Rules refer to chains through maps only.
    fn referred(&self, chain: &str) -> bool {
        let mut data = self.sets.values().flat_map(|set| set.elements.values());
        data.any(|data| matches!(data, Data::Verdict(Verdict::Goto(to) | Verdict::Jump(to)) if to == chain))
    }

    fn add_element(&mut self, set: &str, key: Key, data: &Data) -> Outcome {
        if let Data::Verdict(Verdict::Goto(to) | Verdict::Jump(to)) = data
            && !self.chains.contains_key(to)
        {
            return refuse(format!("{set} {key:?}: no chain {to}"));
        }
        let Some(state) = self.sets.get_mut(set) else {
            return refuse(format!("no set {set}"));
        };
        match state.elements.insert(key, data.clone()) {
            Some(other) if other != *data => refuse(format!("{set} has {key:?} with other data")),
            _ => Ok(()),
        }
    }
}
