//! Checks whether the users of volumes can follow them to another node.

use super::{
    AffinityRules,
    filter::{self, Filter},
    regroup::{Group, requirements_without_rules},
    table::NodeTable,
};
use crate::{
    data::volumes::{self, usage::DataUser},
    model::{Node, NodeId, Service, Timestamp},
    plan::orchestrator::{sharing, tasks::is_live},
    store::StoreView,
};

/// The replicas that move with some volumes.
#[derive(Debug)]
pub(crate) struct Followers<'a> {
    view: &'a StoreView,
    users: &'a [&'a DataUser<'a>],
    table: NodeTable,
    now: Timestamp,
    group: Option<Group<'a>>,
}

impl<'a> Followers<'a> {
    /// No replica may take the node `leaving`, which is about to be drained.
    pub(crate) fn new(
        view: &'a StoreView,
        users: &'a [&'a DataUser<'a>],
        leaving: Option<&'a NodeId>,
        now: Timestamp,
    ) -> Self {
        let group = Group::of(view, &services(users), now).map(|group| group.for_transfer(leaving));
        Self {
            view,
            users,
            table: NodeTable::of(view, now),
            now,
            group,
        }
    }

    /// Returns how much moving them to the node disturbs other services, or describes why they cannot run there.
    pub(crate) fn cost(&self, node: &'a Node) -> Result<usize, String> {
        self.obstacle(node).map_or(Ok(()), Err)?;
        let companions = services(self.users);
        let broken = self.users.iter().find_map(|user| {
            let rule = AffinityRules::of(self.view, user.service, Some(&user.slot))
                .describe_first_unmet(node, &companions)
                .or_else(|| self.absent_anchor(user.service, &companions, node))
                .or_else(|| {
                    Some(format!(
                        "apart from {}, whose data is there",
                        self.group.as_ref()?.repeller(user.service, node)?
                    ))
                })?;
            Some(format!("service {} cannot run: {rule}", user.service.spec.name))
        });
        let Some(group) = &self.group else {
            return broken.map_or(Ok(0), Err);
        };
        let replicas: Vec<_> = self
            .users
            .iter()
            .map(|it| (it.service.as_ref(), &it.slot))
            .collect();
        let mut reunited = group.clone();
        reunited.reunite(&companions);
        match reunited.admit(&self.table, &replicas, node) {
            Some(moves) => Ok(moves.len()),
            None if group.admit(&self.table, &replicas, node).is_some() => Ok(usize::MAX),
            // Rules apply only when a task is placed, so a follower that stays behind is no obstacle.
            None => broken.map_or(Ok(usize::MAX), Err),
        }
    }

    /// Describes a service whose namespaces this one shares, if it neither runs on the node nor moves with the data.
    fn absent_anchor(&self, service: &Service, companions: &[&Service], node: &Node) -> Option<String> {
        let anchor = sharing::data_anchor(self.view, service)?;
        let mut tasks = self.view.tasks_of_service(&anchor.id);
        let is_there = tasks.any(|task| is_live(task) && task.node.as_ref() == Some(&node.id));
        (!is_there && companions.iter().all(|it| it.id != anchor.id)).then(|| {
            format!(
                "it shares the namespaces of {}, which cannot move there",
                anchor.spec.name
            )
        })
    }

    /// Describes an obstacle other than `near` and `apart` rules.
    fn obstacle(&self, node: &Node) -> Option<String> {
        let view = self.view;
        let mut table = NodeTable::default();
        table.refresh(view, &node.id, self.now);
        self.users.iter().find_map(|user| {
            let service = user.service;
            let name = &user.service.spec.name;
            let requirements = requirements_without_rules(view, service, &user.slot)?;
            match filter::check(table.get(&node.id)?, &requirements) {
                Err(Filter::Ready) => return Some("it is not active".to_owned()),
                Err(Filter::HostPath) | Ok(()) => {}
                Err(filter) => {
                    let reason = filter::describe_rejection(filter, &requirements, node);
                    return Some(format!("service {name} cannot run: {reason}"));
                }
            }
            let names = |node: &NodeId| {
                volumes::names(view, (&service.id, &user.slot), Some(node), &service.spec.task)
            };
            table.place(&node.id, &requirements);
            let is_renamed = view.node(&user.node).is_some() && names(&node.id) != names(&user.node);
            is_renamed.then(|| format!("service {name} mounts other volumes there"))
        })
    }
}

fn services<'a>(users: &[&DataUser<'a>]) -> Vec<&'a Service> {
    users.iter().map(|user| user.service.as_ref()).collect()
}
