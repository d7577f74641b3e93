//! Workers' reports on their way to the planner, and the answers that they are durable.
//!
//! The planner keeps the latest of each task and writes many with one entry. A report is said to be
//! taken once what it changes is durable, or once it changes nothing of what is. A member that does not
//! lead passes reports on; what is lost on the way the worker sends again.

use super::{Machine, Now, Output, PeerMessage, leading::Waiting};
use shoal_core::{dispatcher::TaskReport, model::NodeId, planner::PlannerInput};
use std::collections::BTreeMap;

/// Reports that the planner has and that are not yet answered, by ticket. The planner's own bound on
/// reports bounds this too.
#[derive(Debug, Default)]
pub(crate) struct ReportTickets {
    issued: u64,
    open: BTreeMap<u64, Waiting>,
}

/// What a worker is told when its reports are durable. It counts them anew in each session: an answer that comes after the
/// session has ended must not pass for one in the next, where it would confirm reports that were lost.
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

impl Machine {
    /// Reports from a session of this member (`via` is `None`) or of another.
    pub(crate) fn take_reports(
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
                self.pass_on(PeerMessage::Reports {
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
        if self.tell_planner(input, now) {
            self.reports
                .open
                .insert(ticket, Waiting::Reports { via, receipt });
        }
    }

    /// The planner has dealt with these; they are durable once everything in flight is.
    pub(crate) fn reports_planned(&mut self, tickets: &[u64]) {
        for ticket in tickets {
            if let Some(waiting) = self.reports.open.remove(ticket) {
                self.after_flight(waiting);
            }
        }
    }

    pub(crate) fn reports_taken(&mut self, via: Option<u64>, receipt: Receipt) {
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
