//! What `network verify` found, for people.
//!
//! Pure: the verb asks the nodes and the managers, and ends with the exit code.

use crate::output::one_line;
use crate::view::{node, task::Summary};
use shoal_api::v1;
use shoal_core::model::{NodeId, TaskState};
use std::collections::BTreeSet;

/// One node, and what is wrong with its network.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    pub(crate) node: String,
    pub(crate) faults: Vec<Fault>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    what: String,
    /// What would help, if a person has to do something.
    remedy: String,
}

impl Fault {
    pub(crate) fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            remedy: remedy.into(),
        }
    }

    /// What a node said of itself.
    pub(crate) fn all_of(answer: v1::NetworkVerifyResponse) -> impl Iterator<Item = Self> {
        let differences = answer.differences.into_iter();
        let differences = differences.map(|what| Self::new(format!("{what} (put right)"), ""));
        let problems = answer.problems.into_iter();
        differences.chain(problems.map(|problem| Self::new(problem.what, problem.remedy)))
    }
}

/// Tasks that run on a node by both lists, and have an address by the store that no container there has.
pub(crate) fn missing(node: &NodeId, [before, after]: [&[Summary]; 2], there: &[String]) -> Vec<Fault> {
    let there: BTreeSet<&str> = there.iter().map(String::as_str).collect();
    let runs = |summary: &&Summary| {
        let task = &summary.task;
        task.node.as_ref() == Some(node) && task.status.state == TaskState::Running
    };
    let still: BTreeSet<_> = after
        .iter()
        .filter(runs)
        .map(|summary| &summary.task.id)
        .collect();
    let running = before
        .iter()
        .filter(runs)
        .filter(|summary| still.contains(&summary.task.id));
    let there = &there;
    let faults = running.flat_map(|summary| {
        let places = summary.task.attachments.iter();
        let addresses = places.flat_map(|place| place.addresses.iter().map(|address| address.to_string()));
        let missing = addresses.filter(move |address| !there.contains(address.as_str()));
        missing.map(move |address| {
            let what = format!(
                "a task of service {} has the address {address} by the managers' store, and no container has it",
                summary.service_name
            );
            let remedy = format!("`shoal service update --force {}` makes its tasks anew", summary.service_name);
            Fault::new(what, remedy)
        })
    });
    faults.collect()
}

/// Another node with this node's address. Joining refuses that, but a member may get another address when it restarts.
/// The managers take an address away only from a node that is down.
pub(crate) fn shared_address(node: &node::Summary, nodes: &[node::Summary]) -> Option<Fault> {
    let address = &node.node.description.as_ref()?.address;
    let mut others = nodes.iter().filter(|other| other.node.id != node.node.id);
    let other = others.find(|other| {
        let description = other.node.description.as_ref();
        description.is_some_and(|other| !address.is_empty() && other.address == *address)
    })?;
    Some(Fault::new(
        format!("node {} has the same address, {address}", other.hostname()),
        "give one of the two hosts another address, and restart its daemon",
    ))
}

pub(crate) fn report(nodes: &[Checked]) -> String {
    let mut text = String::new();
    for node in nodes {
        for fault in &node.faults {
            text.push_str(&format!("{}: {}\n", one_line(&node.node), one_line(&fault.what)));
            if !fault.remedy.is_empty() {
                text.push_str(&format!("    {}\n", one_line(&fault.remedy)));
            }
        }
    }
    if text.is_empty() {
        let count = match nodes.len() {
            1 => "The network of 1 node is".to_owned(),
            count => format!("The networks of {count} nodes are"),
        };
        text = format!("{count} as the managers' store says, and packets get through.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{Checked, Fault, Summary, missing, report};
    use shoal_api::v1;
    use shoal_core::model::{
        Addresses, Attachment, DesiredState, IdGen, Meta, NetworkId, NodeId, ServiceId, Slot, Task, TaskId,
        TaskState, TaskStatus, Timestamp, WallTime,
    };

    /// A running task of `web` with the address 10.0.0.`last`.
    fn running(node: &NodeId, last: u8) -> Summary {
        let ids = &mut IdGen::from_number(last.into());
        let attachment = Attachment {
            network: NetworkId::mint(ids),
            number: last.into(),
            addresses: Addresses {
                v4: Some([10, 0, 0, last].into()),
                v6: None,
            },
        };
        let task = Task {
            id: TaskId::mint(ids),
            meta: Meta::default(),
            service: ServiceId::mint(ids),
            revision: 1,
            slot: Slot::Replica(1),
            node: Some(node.clone()),
            attachments: vec![attachment],
            generic: Default::default(),
            desired: DesiredState::Running,
            status: TaskStatus {
                state: TaskState::Running,
                attempt: 0,
                message: String::new(),
                error: None,
                exit_code: None,
                container: None,
                pid: None,
                started: None,
                at: Timestamp::ZERO,
                wall: WallTime(0),
            },
            not_before: None,
            network_container: None,
            sequence: 0,
            restarts: Default::default(),
            wait: None,
            stop: Default::default(),
        };
        Summary {
            task,
            service_name: "web".to_owned(),
            node_name: String::new(),
            image: String::new(),
            ports: Vec::new(),
            now: Timestamp::ZERO,
            job: false,
        }
    }

    #[test]
    fn an_address_of_the_store_that_no_container_has_is_named() {
        let [node, other] = [101, 102].map(|seed| NodeId::mint(&mut IdGen::from_number(seed)));
        let before = [
            running(&node, 1),
            running(&node, 2),
            running(&other, 3),
            running(&node, 4),
        ];
        // The fourth ended during the check, and the fifth began.
        let after = [
            running(&node, 1),
            running(&node, 2),
            running(&other, 3),
            running(&node, 5),
        ];
        let faults = missing(&node, [&before, &after], &["10.0.0.1".to_owned()]);
        let named: Vec<&str> = faults.iter().map(|fault| fault.what.as_str()).collect();
        assert_eq!(
            named,
            [
                "a task of service web has the address 10.0.0.2 by the managers' store, and no container has it"
            ]
        );
    }

    #[test]
    fn faults_are_told_by_node_with_what_would_help() {
        let answer = v1::NetworkVerifyResponse {
            differences: vec!["links are down".to_owned()],
            problems: vec![v1::NodeProblem {
                what: "nothing goes through to the node 192.0.2.1".to_owned(),
                remedy: "open the port".to_owned(),
            }],
            addresses: Vec::new(),
        };
        let node = |name: &str, faults| Checked {
            node: name.to_owned(),
            faults,
        };
        let nodes = [
            node("one", Vec::new()),
            node("two", Fault::all_of(answer).collect()),
        ];
        assert_eq!(
            report(&nodes),
            "two: links are down (put right)\ntwo: nothing goes through to the node 192.0.2.1\n    open the port\n"
        );
        assert!(report(&nodes[..1]).starts_with("The network of 1 node is as the managers"));
    }
}
