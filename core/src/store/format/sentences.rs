//! Recovers the facts that the previous release and its entry format have only in a sentence.
//!
//! A value is completed where it is decoded, so decisions read only fields. The previous release parses the same sentences,
//! which therefore must not change while it is supported.

use crate::{
    model::{
        AlertReceiver, NodeCondition, NodeProblem, NodeStatus, PortMode, Protocol, PublishedPort,
        UpdateStatus, Wait, WaitCause, WaitCode, reason_texts,
    },
    request::rejection::RejectionSubject,
    routing::routes::ProxyProblem,
};
use std::net::SocketAddr;

/// A value with fields that the previous release lacks, and that one of its texts implies.
pub trait Recoverable {
    /// Clears those fields, as the previous release does.
    fn forget(&mut self);

    /// Fills the empty ones from the text.
    fn recover(&mut self);
}

impl Recoverable for Wait {
    fn forget(&mut self) {
        self.blocker = None;
        self.cause.take_if(|cause| *cause == WaitCause::Replaced);
    }

    fn recover(&mut self) {
        if self.code == WaitCode::OldTaskStopping && self.blocker.is_none() {
            let id = self.detail.split(['(', ')']).nth(1);
            self.blocker = id.and_then(|id| id.parse().ok());
        }
        if self.code == WaitCode::Stopping && self.detail == reason_texts::REPLACED {
            self.cause.get_or_insert(WaitCause::Replaced);
        }
    }
}

impl Recoverable for UpdateStatus {
    fn forget(&mut self) {
        self.blocked = None;
    }

    fn recover(&mut self) {
        if let Some((_, reason)) = self.message.split_once(reason_texts::BLOCKED_SEPARATOR) {
            self.blocked.get_or_insert_with(|| reason.to_owned());
        }
    }
}

impl Recoverable for NodeStatus {
    fn forget(&mut self) {
        self.awaits_managers = false;
    }

    fn recover(&mut self) {
        self.awaits_managers |= self.message == reason_texts::MANAGERS_MOVED;
    }
}

impl Recoverable for AlertReceiver {
    fn forget(&mut self) {
        self.is_partly_delivered = false;
    }

    fn recover(&mut self) {
        self.is_partly_delivered |= self.error.starts_with(reason_texts::PARTLY_DELIVERED);
    }
}

impl Recoverable for NodeProblem {
    fn forget(&mut self) {
        self.condition = None;
        self.port = None;
        self.peer = None;
        self.peer_may_be_dead = false;
    }

    fn recover(&mut self) {
        if self.condition.is_some() || self.port.is_some() || self.peer.is_some() {
            return;
        }
        let mut conditions = NodeCondition::ALL.into_iter();
        self.condition = conditions.find(|condition| condition.problem("").what == self.what);
        self.port = self
            .what
            .strip_prefix(reason_texts::UNPUBLISHED_PORT)
            .and_then(leading_port);
        let after_node = self
            .what
            .split_once("the node ")
            .and_then(|(_, rest)| rest.split(' ').next());
        self.peer = after_node.and_then(|word| word.strip_suffix(':').unwrap_or(word).parse().ok());
        self.peer_may_be_dead |= self.what.contains("unless it has just failed");
    }
}

/// Splits a proxy's report that names no services in fields.
pub fn proxy_problems(report: &str) -> Vec<ProxyProblem> {
    let parts = report.split("; ").filter(|part| !part.is_empty());
    let problem = |part: &str| {
        let service = part
            .strip_prefix("a task of ")
            .and_then(|rest| rest.split(' ').next());
        ProxyProblem {
            description: part.to_owned(),
            unreachable_service: service.map(str::to_owned),
        }
    };
    parts.map(problem).collect()
}

/// Returns the subjects of an error that has none in its fields.
pub fn rejection_subjects(message: &str) -> Vec<RejectionSubject> {
    let quoted = message.split('"').nth(1).unwrap_or_default();
    let words = Vec::from_iter(message.splitn(8, ' '));
    match words.as_slice() {
        ["there", "is", "no", kind, ..] if !quoted.is_empty() => vec![RejectionSubject::new(kind, quoted)],
        ["port", port, "is", "already", "published", "by", "service", ..] => vec![
            RejectionSubject::new(RejectionSubject::PORT, port.split('/').next().unwrap_or_default()),
            RejectionSubject::new("service", quoted),
        ],
        _ if message.starts_with(reason_texts::CLONED) => {
            vec![RejectionSubject::new(RejectionSubject::CLONE, "")]
        }
        _ => Vec::new(),
    }
}

/// Parses the `8080/tcp` or `127.0.0.1:8080/tcp` with which a text begins.
fn leading_port(text: &str) -> Option<PublishedPort> {
    let (address, rest) = text.split_once('/')?;
    let mut protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
    let protocol = protocols.find(|protocol| rest.starts_with(protocol.name()))?;
    let socket = address.parse::<SocketAddr>().ok();
    Some(PublishedPort {
        target: 0,
        published: socket
            .map(|socket| socket.port())
            .or_else(|| address.parse().ok())?,
        published_last: 0,
        protocol,
        mode: PortMode::Ingress,
        host_ip: socket.map(|socket| socket.ip()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Timestamp;
    use proptest::prelude::*;

    fn problem(what: &str) -> NodeProblem {
        let mut problem = NodeProblem {
            what: what.to_owned(),
            ..NodeProblem::default()
        };
        problem.recover();
        problem
    }

    fn wait(code: WaitCode, detail: &str) -> Wait {
        let mut wait = Wait {
            code,
            since: Timestamp::ZERO,
            detail: detail.to_owned(),
            cause: None,
            blocker: None,
        };
        wait.recover();
        wait
    }

    /// The texts are those of release 0.4.
    #[test]
    fn the_sentences_of_the_previous_release_yield_their_facts() {
        let id = "6a9uve0123456789abcdefxyz";
        let blocked = wait(
            WaitCode::OldTaskStopping,
            &format!("task db.1 ({id}) still writes to folder /a (b)"),
        );
        assert_eq!(blocked.blocker, id.parse().ok());
        assert_eq!(
            wait(WaitCode::Stopping, "replaced by the update").cause,
            Some(WaitCause::Replaced)
        );

        let silent = problem(
            "no packets get through to or from the node fd00::2: unless it has just failed, a firewall",
        );
        assert_eq!(silent.peer, "fd00::2".parse().ok());
        assert!(silent.peer_may_be_dead);
        let lossy = problem("packet loss on the path to the node 10.0.0.2 slows connections down");
        assert_eq!(
            (lossy.peer, lossy.peer_may_be_dead),
            ("10.0.0.2".parse().ok(), false)
        );
        let port = problem("a port is not published on this node: [::1]:53/udp is taken by dnsmasq")
            .port
            .unwrap();
        assert_eq!(
            (port.host_ip, port.published, port.protocol),
            ("::1".parse().ok(), 53, Protocol::Udp)
        );
        let dead = problem("container traffic reaches no other node");
        assert_eq!(dead.condition, Some(NodeCondition::DataPathDead));

        let report = proxy_problems("a task of web accepts no connections: check it; port 80 is in use");
        let services = Vec::from_iter(report.iter().map(|part| part.unreachable_service.as_deref()));
        assert_eq!(services, [Some("web"), None]);
        assert_eq!(
            rejection_subjects("port 80/tcp is already published by service \"web\""),
            [
                RejectionSubject::new("port", "80"),
                RejectionSubject::new("service", "web")
            ]
        );
        assert_eq!(
            rejection_subjects("there is no secret \"a\""),
            [RejectionSubject::new("secret", "a")]
        );
    }

    proptest! {
        /// Managers diverge unless a value is the same after another round through the previous release.
        #[test]
        fn a_recovered_problem_is_stable(what in "(a port is not published on this node: |the node )?[\\[\\]:./0-9tcpud ü]{0,24}") {
            let first = problem(&what);
            let mut second = first.clone();
            second.recover();
            prop_assert_eq!(&second, &first);
            second.forget();
            second.recover();
            prop_assert_eq!(second, first);
        }
    }
}
