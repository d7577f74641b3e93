//! Formats the results of `network verify`.
//!
//! Pure: the command queries the nodes and managers, and sets the exit code.

use crate::output::one_line;
use crate::view::{node, task::Summary};
use shoal_api::v1;
use shoal_core::model::{DesiredState, NodeId, TaskState};
use std::collections::BTreeSet;

/// A node and its network faults.
#[derive(Clone, Debug)]
pub(crate) struct NodeReport {
    pub(crate) node: String,
    pub(crate) faults: Vec<Fault>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    description: String,
    /// The suggested fix, if a user needs to act.
    remedy: String,
}

impl Fault {
    pub(crate) fn new(description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            description: description.into(),
            remedy: remedy.into(),
        }
    }

    /// Returns the faults that a node reported about itself.
    pub(crate) fn from_response(response: v1::NetworkVerifyResponse) -> impl Iterator<Item = Self> {
        let differences = response.differences.into_iter();
        let differences = differences.map(|description| Self::new(format!("{description} (put right)"), ""));
        let problems = response.problems.into_iter();
        differences.chain(problems.map(|problem| Self::new(problem.what, problem.remedy)))
    }
}

/// Returns a fault for each address that the managers assigned to a task on the node but that is not in
/// `actual`. Only tasks that were running both `before` and `after` the check count, and not if they were
/// stopping or restarted meanwhile.
pub(crate) fn missing_addresses(
    node: &NodeId,
    [before, after]: [&[Summary]; 2],
    actual: &[String],
) -> Vec<Fault> {
    let actual: BTreeSet<&str> = actual.iter().map(String::as_str).collect();
    let runs = |summary: &&Summary| {
        let task = &summary.task;
        task.node.as_ref() == Some(node)
            && task.status.state == TaskState::Running
            && task.desired == DesiredState::Running
    };
    let still: BTreeSet<_> = after
        .iter()
        .filter(runs)
        .map(|summary| (&summary.task.id, summary.task.status.attempt))
        .collect();
    let running = before
        .iter()
        .filter(runs)
        .filter(|summary| still.contains(&(&summary.task.id, summary.task.status.attempt)));
    let actual = &actual;
    let faults = running.flat_map(|summary| {
        let attachments = summary.task.attachments.iter();
        let addresses =
            attachments.flat_map(|attachment| attachment.addresses.iter().map(|address| address.to_string()));
        let missing = addresses.filter(move |address| !actual.contains(address.as_str()));
        missing.map(move |address| {
            let description = format!(
                "a task of service {} was assigned the address {address}, but no container has it",
                summary.service_name
            );
            let remedy = format!(
                "`shoal service update --force {}` recreates its tasks",
                summary.service_name
            );
            Fault::new(description, remedy)
        })
    });
    faults.collect()
}

/// Returns a fault if another node has this node's address. A join with a duplicate address is rejected, but
/// a member's address may change when it restarts, and the managers only reclaim the address of a node that
/// is down.
pub(crate) fn duplicate_address(node: &node::Summary, nodes: &[node::Summary]) -> Option<Fault> {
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

pub(crate) fn report(nodes: &[NodeReport]) -> String {
    let mut text = String::new();
    for node in nodes {
        for fault in &node.faults {
            text.push_str(&format!(
                "{}: {}\n",
                one_line(&node.node),
                one_line(&fault.description)
            ));
            if !fault.remedy.is_empty() {
                text.push_str(&format!("    {}\n", one_line(&fault.remedy)));
            }
        }
    }
    if text.is_empty() {
        let count = match nodes.len() {
            1 => "The network of 1 node matches".to_owned(),
            count => format!("The networks of {count} nodes match"),
        };
        text = format!("{count} the cluster's configuration, and test packets arrive.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{Fault, NodeReport, Summary, missing_addresses, report};
    use shoal_api::v1;
    use shoal_core::model::{
        Addresses, Attachment, DesiredState, IdGen, Meta, NetworkId, NodeId, ServiceId, Slot, Task, TaskId,
        TaskState, TaskStatus, Timestamp, WallTime,
    };

    /// Returns a running task of `web` with the address 10.0.0.`last`.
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
                reason: None,
                oom_kills: 0,
                has_anonymous_volumes: false,
                listening: Default::default(),
            },
            not_before: None,
            network_container: None,
            sequence: 0,
            restarts: Default::default(),
            wait: None,
            stop: Default::default(),
            run: 0,
            dismissed: false,
            is_provisional: false,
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
    fn reports_stored_address_without_container() {
        let [node, other] = [101, 102].map(|seed| NodeId::mint(&mut IdGen::from_number(seed)));
        let before = [
            running(&node, 1),
            running(&node, 2),
            running(&other, 3),
            running(&node, 4),
        ];
        // The fourth task ended during the check, and the fifth started.
        let after = [
            running(&node, 1),
            running(&node, 2),
            running(&other, 3),
            running(&node, 5),
        ];
        let faults = missing_addresses(&node, [&before, &after], &["10.0.0.1".to_owned()]);
        let named: Vec<&str> = faults.iter().map(|fault| fault.description.as_str()).collect();
        assert_eq!(
            named,
            ["a task of service web was assigned the address 10.0.0.2, but no container has it"]
        );
    }

    #[test]
    fn ignores_tasks_that_are_stopping_or_restarted() {
        let node = NodeId::mint(&mut IdGen::from_number(101));
        let before = [running(&node, 1), running(&node, 2)];
        let mut after = [running(&node, 1), running(&node, 2)];
        after[0].task.desired = DesiredState::Shutdown;
        after[1].task.status.attempt += 1;
        assert_eq!(missing_addresses(&node, [&before, &after], &[]), []);
    }

    #[test]
    fn report_lists_faults_and_remedies_by_node() {
        let response = v1::NetworkVerifyResponse {
            differences: vec!["links are down".to_owned()],
            problems: vec![v1::NodeProblem {
                what: "nothing goes through to the node 192.0.2.1".to_owned(),
                remedy: "open the port".to_owned(),
                kind: 0,
                ..Default::default()
            }],
            addresses: Vec::new(),
        };
        let node = |name: &str, faults| NodeReport {
            node: name.to_owned(),
            faults,
        };
        let nodes = [
            node("one", Vec::new()),
            node("two", Fault::from_response(response).collect()),
        ];
        assert_eq!(
            report(&nodes),
            "two: links are down (put right)\ntwo: nothing goes through to the node 192.0.2.1\n    open the port\n"
        );
        assert!(report(&nodes[..1]).starts_with("The network of 1 node matches the cluster"));
    }
}
