//! Passes workers' reports to the planner and acknowledges them once they are durable.
//!
//! The planner keeps the latest report of each task and writes many in one entry. A report is acknowledged
//! once its changes are durable, or once it is found to change nothing. A follower forwards reports to the
//! leader; the worker resends any that are lost.

use super::{Now, Output, PeerMessage, StateMachine, leading::Waiter};
use shoal_core::{
    model::NodeId,
    plan::{dispatcher::TaskReport, planner::PlannerInput},
};
use std::collections::BTreeMap;

/// The pending acknowledgements of report batches that were passed to the planner. Each batch has a ticket
/// number, which the planner returns when it has processed the batch. The planner's limit on reports also
/// bounds the map.
#[derive(Debug, Default)]
pub(crate) struct ReportTickets {
    issued: u64,
    open: BTreeMap<u64, Waiter>,
}

/// The acknowledgement of a worker's reports.
///
/// Sequence numbers restart in each session. The session id keeps a late acknowledgement from confirming lost
/// reports of the next session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(crate) node: NodeId,
    pub(crate) session: u64,
    pub(crate) sequence: u64,
}

impl ReportTickets {
    pub(crate) fn clear(&mut self) {
        self.open.clear();
    }
}

impl StateMachine {
    /// Handles reports from a local session (`via` is `None`) or forwarded by the member `via`.
    pub(crate) fn handle_reports(
        &mut self,
        via: Option<u64>,
        receipt: Receipt,
        reports: Vec<TaskReport>,
        now: Now,
    ) {
        if !self.is_established() {
            if via.is_none() {
                let Receipt {
                    node,
                    session,
                    sequence,
                } = receipt;
                self.forward_to_leader(PeerMessage::Reports {
                    node,
                    session,
                    sequence,
                    reports,
                });
            }
            return;
        }
        self.reports.issued += 1;
        let ticket = self.reports.issued;
        let input = PlannerInput::Reports {
            node: receipt.node.clone(),
            ticket,
            reports,
        };
        if self.notify_planner(input, now) {
            self.reports.open.insert(ticket, Waiter::Reports { via, receipt });
        }
    }

    /// Acknowledges reports that the planner has processed, once all in-flight entries are applied.
    pub(crate) fn reports_planned(&mut self, tickets: &[u64]) {
        for ticket in tickets {
            if let Some(waiting) = self.reports.open.remove(ticket) {
                self.wait_for_in_flight(waiting);
            }
        }
    }

    pub(crate) fn acknowledge_reports(&mut self, via: Option<u64>, receipt: Receipt) {
        let current = self.sessions.number(&receipt.node) == Some(receipt.session);
        let Receipt {
            node,
            session,
            sequence,
        } = receipt;
        match via {
            Some(to) => self.outputs.push(Output::Peer {
                to,
                message: Box::new(PeerMessage::ReportsTaken {
                    node,
                    session,
                    sequence,
                }),
            }),
            None if current => self.outputs.push(Output::ReportsTaken { node, sequence }),
            None => {}
        }
    }
}
