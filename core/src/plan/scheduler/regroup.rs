//! Moves replicas so that services with `near` and `apart` rules can run together.
//!
//! Tasks are placed one at a time, so a replica without data can take a node that leaves none for a task with data or
//! constraints. This searches for a few moves that repair that. It moves only replicas of the same stack that have no data,
//! and breaks no rule that holds. A service that has data and shares namespaces counts as near their owner.

use super::{
    AffinityRules, Requirements,
    affinity::domain,
    filter::{self, Filter},
    table::NodeTable,
};
use crate::{
    data::volumes::{
        self, holds,
        placement::{self, DataPlacement},
        usage,
    },
    model::{
        Affinity, DesiredState, Node, NodeId, RevisionKey, Service, ServiceId, Slot, StackId, Task,
        Timestamp, UpdateOrder,
    },
    plan::{
        canary,
        draft::Draft,
        orchestrator::{
            drain, sharing,
            slot::current_task,
            tasks::{is_live, slot_tasks, stop},
        },
        rebalancer, updater,
    },
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// Limits of one search: the replicas of the related services, the nodes tried for one replica, and the moves tried.
const MAX_MEMBERS: usize = 32;
const MAX_NODES: usize = 16;
const MAX_STEPS: usize = 200;

/// A replica that must get a task on another node.
#[derive(Debug)]
pub(super) struct Move {
    service: ServiceId,
    slot: Slot,
    to: NodeId,
}

/// A replica of a service that rules tie to the others.
#[derive(Clone, Debug)]
struct Member<'a> {
    service: &'a Service,
    /// The name of the service's `data_anchor`.
    anchor: Option<&'a String>,
    slot: Slot,
    node: &'a Node,
    mobility: Mobility,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mobility {
    Movable,
    Fixed,
    /// It has data on its node, but no task there. It repels nothing.
    Idle,
    /// The caller places it.
    Arriving,
    Moved,
}

/// A broken rule, by the indexes of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Conflict<'a> {
    Far(usize, &'a String),
    Together(usize, usize),
}

/// The replicas of the services that required rules connect.
#[derive(Clone, Debug)]
pub(super) struct Group<'a> {
    view: &'a StoreView,
    now: Timestamp,
    stack: Option<&'a StackId>,
    members: Vec<Member<'a>>,
    /// The rules that were broken before. They need no repair, unless their member moves.
    tolerated: BTreeSet<Conflict<'a>>,
    /// Whether a service that has no replica on any node will follow later, as when its data is restored next.
    excuses_absent: bool,
    /// A node that is about to be drained.
    leaving: Option<&'a NodeId>,
}

/// Returns the moves that let a waiting task run, or that bring the followers of a moved task near it again.
pub(super) fn plan(view: &StoreView, table: &NodeTable, task: &Task, now: Timestamp) -> Option<Vec<Move>> {
    let service = view.service(&task.service)?.as_ref();
    let mut group = Group::of(view, &[service], now)?;
    if task.node.is_some() && !task.is_unassigned() {
        group.reunite(&[service]);
        return group.solve(table, Vec::new());
    }
    let nodes = match placement::of_task(view, task) {
        DataPlacement::Wait(_) => return None,
        DataPlacement::Anywhere if task.node.is_some() => return None,
        DataPlacement::Anywhere => group.candidates(table, service, &task.slot),
        DataPlacement::On(locations) => {
            let nodes = locations.iter().filter_map(|location| view.node(&location.node));
            nodes.map(AsRef::as_ref).collect()
        }
    };
    let plans = nodes
        .into_iter()
        .filter_map(|node| group.admit(table, &[(service, &task.slot)], node));
    plans.min_by_key(Vec::len)
}

impl Move {
    /// Creates the replica's task on its new node, and returns that task.
    pub(super) fn start(self, draft: &mut Draft<'_>) -> Option<Task> {
        let service = draft.view().service(&self.service)?.clone();
        let old = current_task(&service, &slot_tasks(draft.view(), &service, &self.slot))?.clone();
        let new = rebalancer::start_move(draft, &service, &self.slot, self.to)?;
        // A task that repels another one would keep its node closed to that task's replacement.
        let repels = AffinityRules::of(draft.view(), &service, None).repels();
        if repels || updater::order(&service, &service.spec.update) == UpdateOrder::StopFirst {
            let reason = "another service's placement needs it on another node";
            stop(draft, &old, DesiredState::Shutdown, reason);
        }
        draft.view().task(&new).map(|task| Task::clone(task))
    }
}

impl<'a> Group<'a> {
    /// Collects the replicas that are related to these services. Returns `None` if there are too many.
    pub(super) fn of(view: &'a StoreView, services: &[&'a Service], now: Timestamp) -> Option<Self> {
        let mut group = Self {
            view,
            now,
            stack: services.first()?.stack.as_ref(),
            members: Vec::new(),
            tolerated: BTreeSet::new(),
            excuses_absent: false,
            leaving: None,
        };
        let mut queue = services.to_vec();
        let mut seen = BTreeSet::new();
        while let Some(service) = queue.pop() {
            if !seen.insert(&service.id) {
                continue;
            }
            group.add(service)?;
            let name = &service.spec.name;
            let own = rules(service);
            let named = own
                .near
                .iter()
                .chain(&own.apart)
                .filter_map(|it| view.service_by_name(it));
            let naming = view
                .services_with_affinity_to(name)
                .filter(|it| rules(it).near.contains(name) || rules(it).apart.contains(name));
            let sharers = sharing::data_followers(view, service)
                .into_iter()
                .chain(sharing::data_anchor(view, service));
            queue.extend(named.chain(naming).chain(sharers).map(|it| &**it));
        }
        group.tolerated = conflicts(&group.members).collect();
        Some(group)
    }

    /// Returns the moves that let these replicas run on the node, if there are such moves.
    pub(super) fn admit(
        &self,
        table: &NodeTable,
        replicas: &[(&'a Service, &Slot)],
        node: &'a Node,
    ) -> Option<Vec<Move>> {
        let arriving = replicas.iter().map(|(service, slot)| Member {
            service,
            anchor: anchor_name(self.view, service),
            slot: (*slot).clone(),
            node,
            mobility: Mobility::Arriving,
        });
        self.solve(table, arriving.collect())
    }

    /// Prepares the group for a move of data, which must also leave a node to the replicas that have no task at the moment.
    pub(super) fn for_transfer(mut self, leaving: Option<&'a NodeId>) -> Self {
        for member in self.members.iter_mut().filter(|it| it.mobility == Mobility::Idle) {
            member.mobility = Mobility::Fixed;
        }
        self.tolerated = conflicts(&self.members).collect();
        (self.excuses_absent, self.leaving) = (true, leaving);
        self
    }

    /// Returns another service that cannot leave the node and must be apart from this one.
    pub(super) fn repeller(&self, service: &Service, node: &Node) -> Option<&'a String> {
        let repels = |a: &Service, b: &Service, there: &Node| {
            let by = rules(a).by.as_ref();
            rules(a).apart.contains(&b.spec.name) && domain(by, there) == domain(by, node)
        };
        let mut fixed = self
            .members
            .iter()
            .filter(|it| it.mobility == Mobility::Fixed && it.service.id != service.id);
        let found =
            fixed.find(|it| repels(service, it.service, it.node) || repels(it.service, service, it.node))?;
        Some(&found.service.spec.name)
    }

    /// Stops tolerating that replicas are far from these services.
    pub(super) fn reunite(&mut self, services: &[&Service]) {
        let is_named = |name: &String| services.iter().any(|it| it.spec.name == *name);
        self.tolerated
            .retain(|it| !matches!(it, Conflict::Far(_, name) if is_named(name)));
    }

    fn add(&mut self, service: &'a Service) -> Option<()> {
        let view = self.view;
        let container = &service.spec.task.container;
        let is_movable = drain::is_movable(service)
            && service.stack.as_ref() == self.stack
            && container.shares_with().is_none()
            && !volumes::has_data(view, &service.id, container);
        let mut places = BTreeMap::new();
        for user in usage::users_of_service(view, view.service(&service.id)?) {
            places.insert(user.slot.clone(), (destination(view, &user), Mobility::Idle));
        }
        let slots: BTreeSet<_> = view
            .tasks_of_service(&service.id)
            .map(|task| &task.slot)
            .collect();
        for slot in slots.into_iter().take(MAX_MEMBERS + 1) {
            let tasks = slot_tasks(view, service, slot);
            // A task that waits beside a container of another service does not get that node if its data is elsewhere.
            let task = current_task(service, &tasks)
                .filter(|it| !it.is_unassigned() || it.network_container.is_none());
            if let Some(node) = task.and_then(|task| task.node.clone()) {
                // A slot that is already being replaced must not get a third task.
                let is_settled = tasks.iter().filter(|task| is_live(task)).count() == 1;
                let mobility = if is_movable && is_settled {
                    Mobility::Movable
                } else {
                    Mobility::Fixed
                };
                places.entry(slot.clone()).or_insert((node, mobility)).1 = mobility;
            }
        }
        for (slot, (node, mobility)) in places {
            let node = view.node(&node).filter(|node| !holds::is_lost(view, &node.id));
            self.members.extend(node.map(|node| Member {
                service,
                anchor: anchor_name(view, service),
                slot,
                node,
                mobility,
            }));
        }
        (self.members.len() <= MAX_MEMBERS).then_some(())
    }

    fn solve(&self, table: &NodeTable, arriving: Vec<Member<'a>>) -> Option<Vec<Move>> {
        let mut members = self.members.clone();
        for new in arriving {
            match members
                .iter_mut()
                .find(|it| it.service.id == new.service.id && it.slot == new.slot)
            {
                Some(known) => *known = new,
                None => members.push(new),
            }
        }
        let mut steps = MAX_STEPS;
        self.repair(table, &mut members, &mut steps).then_some(())?;
        let moved = members.into_iter().filter(|it| it.mobility == Mobility::Moved);
        let moves = moved.map(|it| Move {
            service: it.service.id.clone(),
            slot: it.slot,
            to: it.node.id.clone(),
        });
        Some(moves.collect())
    }

    /// Resolves the first conflict by one move, and then the others. Each member moves once at most.
    fn repair(&self, table: &NodeTable, members: &mut [Member<'a>], steps: &mut usize) -> bool {
        let has_stayed = |index: usize| !members[index].is_new();
        let is_absent = |name: &String| members.iter().all(|it| it.service.spec.name != *name);
        let open = conflicts(members).find(|conflict| match *conflict {
            Conflict::Far(_, name) if self.excuses_absent && is_absent(name) => false,
            Conflict::Far(index, _) => !(has_stayed(index) && self.tolerated.contains(conflict)),
            Conflict::Together(a, b) => {
                !(has_stayed(a) && has_stayed(b) && self.tolerated.contains(conflict))
            }
        });
        let Some(conflict) = open else {
            return self.has_room(members);
        };
        for (index, node) in self.options(table, members, conflict) {
            let Some(left) = steps.checked_sub(1) else { break };
            *steps = left;
            let before = members[index].clone();
            (members[index].node, members[index].mobility) = (node, Mobility::Moved);
            if self.repair(table, members, steps) {
                return true;
            }
            members[index] = before;
        }
        false
    }

    /// Returns the moves that resolve a conflict.
    fn options(
        &self,
        table: &NodeTable,
        members: &[Member<'a>],
        conflict: Conflict<'_>,
    ) -> Vec<(usize, &'a Node)> {
        let (first, others) = match conflict {
            Conflict::Together(a, b) => (a, vec![b]),
            Conflict::Far(index, name) => {
                let named = (0..members.len()).filter(|it| members[*it].service.spec.name == *name);
                (index, named.collect())
            }
        };
        let by = rules(members[first].service).by.as_ref();
        let is_near = matches!(conflict, Conflict::Far(..));
        let pairs = others
            .iter()
            .map(|it| (*it, first))
            .chain(others.iter().map(|it| (first, *it)));
        let mut options = Vec::new();
        for (index, partner) in pairs.filter(|(index, _)| members[*index].mobility == Mobility::Movable) {
            let member = &members[index];
            let there = members[partner].node;
            let mut nodes = self.candidates(table, member.service, &member.slot);
            nodes.sort_by_key(|node| node.id != there.id);
            nodes.retain(|node| (domain(by, node) == domain(by, there)) == is_near);
            options.extend(nodes.into_iter().map(|node| (index, node)));
        }
        options
    }

    /// Returns nodes that would accept the replica but for its rules: those of the members, and the least loaded.
    fn candidates(&self, table: &NodeTable, service: &Service, slot: &Slot) -> Vec<&'a Node> {
        let Some(requirements) = requirements_without_rules(self.view, service, slot) else {
            return Vec::new();
        };
        let accepts = |id: &&NodeId| Some(*id) != self.leaving && table.accepts(id, &requirements);
        let emptiest = table
            .by_load()
            .iter()
            .map(|(_, id)| id)
            .filter(accepts)
            .take(MAX_NODES);
        let all = emptiest.chain(self.members.iter().map(|it| &it.node.id).filter(accepts));
        let mut seen = BTreeSet::new();
        all.filter(|id| seen.insert(*id))
            .filter_map(|id| Some(self.view.node(id)?.as_ref()))
            .collect()
    }

    /// Returns whether the nodes can take all their new members together.
    fn has_room(&self, members: &[Member<'_>]) -> bool {
        let mut table = NodeTable::default();
        members.iter().filter(|it| it.is_new()).all(|member| {
            let id = &member.node.id;
            if table.get(id).is_none() {
                table.refresh(self.view, id, self.now);
            }
            let requirements = requirements_without_rules(self.view, member.service, &member.slot);
            requirements.is_some_and(|requirements| {
                let result = table.get(id).map(|entry| filter::check(entry, &requirements));
                table.place(id, &requirements);
                matches!(result, Some(Ok(()) | Err(Filter::HostPath)))
            })
        })
    }
}

impl Member<'_> {
    fn is_new(&self) -> bool {
        matches!(self.mobility, Mobility::Arriving | Mobility::Moved)
    }
}

/// Returns the requirements of the slot's next task, except for its `near` and `apart` rules.
pub(super) fn requirements_without_rules(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
) -> Option<Requirements> {
    let revision = view.revision(&RevisionKey {
        service: service.id.clone(),
        number: canary::stable_revision(service, slot).unwrap_or(service.revision),
    })?;
    Some(Requirements {
        affinity: AffinityRules::default(),
        ..Requirements::of(view, revision)
    })
}

/// Returns the node on which the user's data will be after the operations in progress.
fn destination(view: &StoreView, user: &usage::DataUser<'_>) -> NodeId {
    let mut operations = view
        .volume_operations()
        .filter(|it| it.kind.installs() && !it.is_finished());
    let moving = operations.find(|it| user.volumes.iter().any(|name| it.involves(name, &user.node)));
    moving.map_or(&user.node, |it| &it.node).clone()
}

fn anchor_name<'a>(view: &'a StoreView, service: &Service) -> Option<&'a String> {
    sharing::data_anchor(view, service).map(|anchor| &anchor.spec.name)
}

fn rules(service: &Service) -> &Affinity {
    &service.spec.automation.affinity
}

fn conflicts<'a, 'b>(members: &'b [Member<'a>]) -> impl Iterator<Item = Conflict<'a>> + 'b {
    members.iter().enumerate().flat_map(move |(index, member)| {
        let own = rules(member.service);
        let neighbours = move || {
            let all = members.iter().enumerate();
            all.filter(move |(_, it)| {
                domain(own.by.as_ref(), it.node) == domain(own.by.as_ref(), member.node)
            })
        };
        let far = own.near.iter().chain(member.anchor).filter(move |name| {
            neighbours().all(|(_, it)| {
                it.service.spec.name != **name || (it.slot.is_canary() && member.anchor == Some(*name))
            })
        });
        let together = neighbours().filter(move |(other, it)| {
            let has_tasks = ![member.mobility, it.mobility].contains(&Mobility::Idle);
            *other != index && has_tasks && own.apart.contains(&it.service.spec.name)
        });
        far.map(move |name| Conflict::Far(index, name))
            .chain(together.map(move |(other, _)| Conflict::Together(index, other)))
    })
}
