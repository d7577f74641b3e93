//! A model of the kernel: applies changes to the observed state and rejects those that the kernel would
//! reject.
//!
//! The engine uses it to update its cache after executing a change. Tests use it in place of a kernel.

use super::{Location, NEW_LINKS, NamespaceState, Observed, Side};
use crate::address::Mac;
use crate::nft::{
    ChainState, Data, Family, Key, Operation, RuleState, SetState, TableFamily, TableName, TableState,
    Verdict,
};
use crate::plan::Change;
use crate::plan::mesh::MESH_LINK;
use crate::rtnl::{LinkState, MarkedRoute, MeshLink, Request, VethEnd};
use crate::wireguard::DeviceState;

/// A change that the kernel would reject.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the kernel would reject the change: {0}")]
pub struct InvalidChange(pub String);

type ApplyResult = Result<(), InvalidChange>;

fn reject<T>(reason: impl Into<String>) -> Result<T, InvalidChange> {
    Err(InvalidChange(reason.into()))
}

impl Observed {
    /// Applies one change to the state.
    pub fn apply(&mut self, change: &Change) -> ApplyResult {
        match change {
            Change::Setting { side, setting, value } => {
                self.settings
                    .insert((*side, setting.clone()), (*value).to_owned());
                Ok(())
            }
            Change::Links { location, requests } => requests
                .iter()
                .try_for_each(|request| self.apply_request(location, request)),
            Change::Tables { side, operations } => operations
                .iter()
                .try_for_each(|(table, operation)| self.apply_operation(*side, table, operation)),
            Change::Peers(changes) => match &mut self.mesh {
                Some(mesh) => {
                    changes.iter().for_each(|change| mesh.apply(change));
                    Ok(())
                }
                None => reject("no WireGuard device"),
            },
            Change::FlushConntrack { .. } => Ok(()),
        }
    }

    fn namespace_mut(&mut self, location: &Location) -> Result<&mut NamespaceState, InvalidChange> {
        match location {
            Location::Side(Side::Host) => Ok(&mut self.host),
            Location::Side(Side::Router) => Ok(&mut self.router),
            Location::Endpoint(id) => {
                let found = self.endpoints.get_mut(id);
                found.ok_or_else(|| InvalidChange(format!("the namespace of {id} is not there")))
            }
        }
    }

    fn apply_request(&mut self, location: &Location, request: &Request<Location>) -> ApplyResult {
        match request {
            Request::AddVeth {
                here,
                there,
                namespace,
                mtu,
            } => {
                self.namespace_mut(location)?.add_link(here, "veth", *mtu)?;
                self.namespace_mut(namespace)?.add_link(there, "veth", *mtu)
            }
            Request::AddTunnel { link, namespace } => {
                self.check_index_free(location, link.index)?;
                let end = VethEnd {
                    index: link.index,
                    name: link.name.clone(),
                    mac: link.mac,
                };
                self.namespace_mut(namespace)?.add_link(&end, "vxlan", link.mtu)
            }
            Request::AddMesh { link, namespace } => {
                self.check_index_free(location, link.index)?;
                self.namespace_mut(namespace)?.add_mesh(link)?;
                self.mesh = Some(DeviceState::default());
                Ok(())
            }
            Request::AddSubinterface { .. } | Request::AddVlan(_) => {
                self.apply_subinterface(location, request)
            }
            Request::RemoveLink(link) => {
                if self
                    .router
                    .link_by_name(MESH_LINK)
                    .is_some_and(|mesh| mesh.index == *link)
                {
                    self.mesh = None;
                }
                let removed = self.namespace_mut(location)?.remove_link(*link);
                let alias = removed.map(|link| link.alias).unwrap_or_default();
                let others = [&mut self.host, &mut self.router]
                    .into_iter()
                    .chain(self.endpoints.values_mut());
                for other in others {
                    if !alias.is_empty()
                        && let Some(end) = other.link_by_alias(&alias).map(|end| end.index)
                    {
                        other.remove_link(end);
                    }
                }
                Ok(())
            }
            Request::Mark { link, alias, .. } => {
                alias.clone_into(&mut self.namespace_mut(location)?.link_mut(*link)?.alias);
                Ok(())
            }
            Request::Up(link) => {
                self.namespace_mut(location)?.link_mut(*link)?.up = true;
                Ok(())
            }
            Request::Mtu { link, mtu } => {
                self.namespace_mut(location)?.link_mut(*link)?.mtu = *mtu;
                Ok(())
            }
            other => self.namespace_mut(location)?.apply_entry(other),
        }
    }

    /// Applies the creation of a macvlan, ipvlan or VLAN link.
    fn apply_subinterface(&mut self, location: &Location, request: &Request<Location>) -> ApplyResult {
        let end = |index, name: &str, mac| VethEnd {
            index,
            name: name.to_owned(),
            mac,
        };
        match request {
            Request::AddSubinterface { link, namespace } => {
                let has = |parent| self.host.links.contains_key(&parent);
                if !link.parent.is_some_and(has) {
                    return reject(format!("no link {}", link.parent_name));
                }
                self.check_index_free(location, link.index)?;
                let end = end(link.index, &link.name, link.mac);
                self.namespace_mut(namespace)?
                    .add_link(&end, link.kind_name(), 1500)
            }
            Request::AddVlan(link) => {
                let end = end(link.index, &link.name, Mac([0; 6]));
                self.namespace_mut(location)?.add_link(&end, "vlan", 1500)
            }
            _ => Ok(()),
        }
    }

    /// Fails if `index` is in use in the namespace that sends the request. Kernels before 6.13 check it
    /// there, not in the namespace of the new link.
    fn check_index_free(&mut self, location: &Location, index: u32) -> ApplyResult {
        if self.namespace_mut(location)?.links.contains_key(&index) {
            return reject(format!(
                "link index {index} is in use in the requesting namespace"
            ));
        }
        Ok(())
    }

    fn apply_operation(&mut self, side: Side, table: &TableName, operation: &Operation) -> ApplyResult {
        let key = match table.family {
            TableFamily::One(family) if table.name != "filter" => (side, family),
            TableFamily::One(_) | TableFamily::Inet => return self.apply_foreign_rule(table, operation),
        };
        match operation {
            Operation::AddTable => {
                self.tables.entry(key).or_default();
                Ok(())
            }
            Operation::RemoveTable if self.tables.remove(&key).is_some() => Ok(()),
            other => match self.tables.get_mut(&key) {
                Some(table) => table.apply(other),
                None => reject(format!("no table {table:?}")),
            },
        }
    }

    fn apply_foreign_rule(&mut self, table: &TableName, operation: &Operation) -> ApplyResult {
        let family = table.family.number();
        let mut chains = self.foreign.iter_mut();
        let mut find = |name: &str| {
            let found = chains.find(|c| c.family == family && c.table == table.name && c.chain == name);
            found.ok_or_else(|| InvalidChange(format!("no chain {name}")))
        };
        match operation {
            Operation::AppendRule { chain, rule } | Operation::InsertRule { chain, rule, .. } => {
                let mut inserted = crate::nft::ForeignRule::default();
                inserted.rule.comment.clone_from(&rule.comment);
                let rules = &mut find(chain)?.rules;
                let is_next =
                    |handle| matches!(operation, Operation::InsertRule { before, .. } if *before == handle);
                let position = rules.iter().position(|it| is_next(it.rule.handle));
                rules.insert(position.unwrap_or(rules.len()), inserted);
                Ok(())
            }
            Operation::RemoveRule { chain, handle } => {
                find(chain)?.rules.retain(|rule| rule.rule.handle != *handle);
                Ok(())
            }
            other => reject(format!("{other:?} in another tool's table")),
        }
    }
}

impl NamespaceState {
    fn link_mut(&mut self, link: u32) -> Result<&mut LinkState, InvalidChange> {
        self.links
            .get_mut(&link)
            .ok_or_else(|| InvalidChange(format!("no link {link}")))
    }

    fn add_link(&mut self, end: &VethEnd, kind: &str, mtu: u32) -> ApplyResult {
        if self.link_by_name(&end.name).is_some() || self.links.contains_key(&end.index) {
            return reject(format!("link {} exists", end.name));
        }
        let state = LinkState {
            index: end.index,
            name: end.name.clone(),
            kind: kind.to_owned(),
            alias: String::new(),
            mac: Some(end.mac),
            mtu,
            up: false,
            has_carrier: false,
            peer_nsid: None,
        };
        self.links.insert(end.index, state);
        if self.without_v6.contains(NEW_LINKS) {
            self.without_v6.insert(end.name.clone());
        }
        Ok(())
    }

    fn add_mesh(&mut self, link: &MeshLink) -> ApplyResult {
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

    fn apply_entry(&mut self, request: &Request<Location>) -> ApplyResult {
        match request {
            Request::AddAddress(address) => {
                let name = self.link_mut(address.link)?.name.clone();
                if address.address.is_ipv6() && self.without_v6.contains(&name) {
                    return reject(format!("IPv6 is disabled on {name}"));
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
                    return reject(format!("the link of {route:?} is down"));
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
            | Request::RemoveMarkedRoute(_)) => self.apply_tunnel_entry(tunnel)?,
            Request::AddVeth { .. }
            | Request::AddTunnel { .. }
            | Request::AddMesh { .. }
            | Request::AddSubinterface { .. }
            | Request::AddVlan(_)
            | Request::Mark { .. }
            | Request::AddClsact(_)
            | Request::Up(_)
            | Request::Mtu { .. }
            | Request::RemoveLink(_) => {}
        }
        Ok(())
    }
}

impl NamespaceState {
    /// Applies a change to FDB entries, mark rules or marked routes.
    fn apply_tunnel_entry(&mut self, request: &Request<Location>) -> ApplyResult {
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
                    return reject(format!("the link of {route:?} is down"));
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
    fn apply(&mut self, operation: &Operation) -> ApplyResult {
        match operation {
            Operation::AddTable | Operation::RemoveTable => reject("not within a table"),
            Operation::AddIdleTimeouts => Ok(()),
            Operation::AddChain { chain, base } => match self.chains.get(chain) {
                Some(there) if there.base != *base => {
                    reject(format!("chain {chain} exists with another hook"))
                }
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
            Operation::RemoveChain { chain } if self.is_referenced(chain) => {
                reject(format!("chain {chain} is in use"))
            }
            Operation::RemoveChain { chain } => match self.chains.remove(chain) {
                Some(_) => Ok(()),
                None => reject(format!("no chain {chain}")),
            },
            Operation::FlushChain { chain } => {
                self.chain(chain)?.rules.clear();
                Ok(())
            }
            Operation::InsertRule { .. } => reject("an insertion in Shoal's own table".to_owned()),
            Operation::AppendRule { chain, rule } => {
                let state = RuleState {
                    comment: rule.comment.clone(),
                    handle: 0,
                };
                self.chain(chain)?.rules.push(state);
                Ok(())
            }
            Operation::RemoveRule { chain, handle } => {
                self.chain(chain)?.rules.retain(|rule| rule.handle != *handle);
                Ok(())
            }
            Operation::AddSet { set, definition } => self.add_set(set, SetState::new(definition)),
            Operation::RemoveSet { set } => match self.sets.remove(set) {
                Some(_) => Ok(()),
                None => reject(format!("no set {set}")),
            },
            Operation::AddElements { set, elements } => elements
                .iter()
                .try_for_each(|(key, data)| self.add_element(set, *key, data)),
            Operation::RemoveElements { set, keys } => {
                let Some(state) = self.sets.get_mut(set) else {
                    return reject(format!("no set {set}"));
                };
                match keys.iter().find(|key| state.remove(key).is_none()) {
                    None => Ok(()),
                    Some(key) => reject(format!("set {set} has no {key:?}")),
                }
            }
        }
    }

    fn add_set(&mut self, set: &str, state: SetState) -> ApplyResult {
        match self.sets.get(set) {
            Some(there) if !there.has_same_definition(&state) => {
                reject(format!("set {set} exists with another definition"))
            }
            Some(_) => Ok(()),
            None => {
                self.sets.insert(set.to_owned(), state);
                Ok(())
            }
        }
    }

    fn chain(&mut self, chain: &str) -> Result<&mut ChainState, InvalidChange> {
        self.chains
            .get_mut(chain)
            .ok_or_else(|| InvalidChange(format!("no chain {chain}")))
    }

    /// Returns whether a chain is referenced. Our rules refer to chains only through verdict maps.
    fn is_referenced(&self, chain: &str) -> bool {
        let maps = self.sets.values().filter(|set| set.data_length == 0);
        let mut data = maps.flat_map(|set| set.elements.values());
        data.any(|data| matches!(data, Data::Verdict(Verdict::Goto(to) | Verdict::Jump(to)) if to == chain))
    }

    fn add_element(&mut self, set: &str, key: Key, data: &Data) -> ApplyResult {
        if let Data::Verdict(Verdict::Goto(to) | Verdict::Jump(to)) = data
            && !self.chains.contains_key(to)
        {
            return reject(format!("{set} {key:?}: no chain {to}"));
        }
        let Some(state) = self.sets.get_mut(set) else {
            return reject(format!("no set {set}"));
        };
        match state.insert(key, data.clone()) {
            Some(other) if other != *data => reject(format!("{set} has {key:?} with other data")),
            _ => Ok(()),
        }
    }
}
