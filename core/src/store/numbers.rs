//! An index of the tasks and services that use each address of each network. An address is identified by its
//! number within the network.
//!
//! Numbers in use are also stored as contiguous runs, so the next free one is found in one lookup however
//! full the network is. A static address is held by both the service and its task, until both release it.

use crate::model::{Attachment, NetworkId, Service, ServiceId, Task, TaskId};
use imbl::{OrdMap, OrdSet};

/// The task or service that holds an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AddressHolder {
    Service(ServiceId),
    Task(TaskId),
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct AddressIndex {
    holders: OrdSet<(NetworkId, u32, AddressHolder)>,
    /// Maximal runs of consecutive held numbers, mapping the first to the last.
    runs: OrdMap<(NetworkId, u32), u32>,
    /// The count of held numbers of each network that has any.
    counts: OrdMap<NetworkId, u32>,
}

/// Returns the addresses that a task holds. A finished task holds none.
pub(crate) fn held_by_task(task: &Task) -> &[Attachment] {
    if task.status.state.is_terminal() {
        &[]
    } else {
        &task.attachments
    }
}

impl AddressIndex {
    /// Updates the index after a task was created, replaced or deleted.
    pub(super) fn task(&mut self, id: &TaskId, old: Option<&Task>, new: Option<&Task>) {
        let holder = AddressHolder::Task(id.clone());
        let held = |task| held_by_task(task);
        self.change(&holder, old.map_or(&[], held), new.map_or(&[], held));
    }

    pub(super) fn service(&mut self, id: &ServiceId, old: Option<&Service>, new: Option<&Service>) {
        let holder = AddressHolder::Service(id.clone());
        let held = |service: Option<&Service>| {
            service.map_or_else(Vec::new, |service| {
                let endpoint = &service.endpoint;
                [endpoint.vips.as_slice(), &endpoint.reserved].concat()
            })
        };
        self.change(&holder, &held(old), &held(new));
    }

    /// Returns the holders of one number: a service, a task, or both for a static address.
    pub(super) fn of_number(&self, network: &NetworkId, number: u32) -> impl Iterator<Item = &AddressHolder> {
        let network = network.clone();
        self.holders
            .range((network.clone(), number, AddressHolder::Service(ServiceId::LOWEST))..)
            .take_while(move |(of, at, _)| *of == network && *at == number)
            .map(|(_, _, holder)| holder)
    }

    /// Returns all holders in the network, by number.
    pub(super) fn of_network(&self, network: &NetworkId) -> impl Iterator<Item = (u32, &AddressHolder)> {
        let network = network.clone();
        self.holders
            .range((network.clone(), 0, AddressHolder::Service(ServiceId::LOWEST))..)
            .take_while(move |(of, _, _)| *of == network)
            .map(|(_, number, holder)| (*number, holder))
    }

    /// Returns the first number at or after `number` that is not held.
    pub(super) fn free_from(&self, network: &NetworkId, number: u32) -> u32 {
        self.run_with(network, number)
            .map_or(number, |(_, last)| last.saturating_add(1))
    }

    pub(super) fn count(&self, network: &NetworkId) -> u32 {
        self.counts.get(network).copied().unwrap_or(0)
    }

    fn change(&mut self, holder: &AddressHolder, old: &[Attachment], new: &[Attachment]) {
        if old == new {
            return;
        }
        for attachment in old {
            self.release(&attachment.network, attachment.number, holder);
        }
        for attachment in new {
            self.hold(&attachment.network, attachment.number, holder);
        }
    }

    fn hold(&mut self, network: &NetworkId, number: u32, holder: &AddressHolder) {
        self.holders.insert((network.clone(), number, holder.clone()));
        if self.run_with(network, number).is_some() {
            return;
        }
        self.counts.insert(network.clone(), self.count(network) + 1);
        let before = number
            .checked_sub(1)
            .and_then(|before| self.run_with(network, before));
        let first = before.map_or(number, |(first, _)| first);
        let after = number.checked_add(1);
        let last = after.and_then(|after| self.runs.remove(&(network.clone(), after)));
        self.runs.insert((network.clone(), first), last.unwrap_or(number));
    }

    fn release(&mut self, network: &NetworkId, number: u32, holder: &AddressHolder) {
        self.holders.remove(&(network.clone(), number, holder.clone()));
        if self.of_number(network, number).next().is_some() {
            return;
        }
        let Some((first, last)) = self.run_with(network, number) else {
            return;
        };
        match self.count(network) {
            0 | 1 => self.counts.remove(network),
            count => self.counts.insert(network.clone(), count - 1),
        };
        self.runs.remove(&(network.clone(), first));
        if first < number {
            self.runs.insert((network.clone(), first), number - 1);
        }
        if number < last {
            self.runs.insert((network.clone(), number + 1), last);
        }
    }

    fn run_with(&self, network: &NetworkId, number: u32) -> Option<(u32, u32)> {
        let ((of, first), last) = self.runs.get_prev(&(network.clone(), number))?;
        (of == network && *last >= number).then_some((*first, *last))
    }
}
