//! A batch of the commands that arrived while the supervisor was busy.
//!
//! The cost of a batch depends on what it changes, not on the number of commands, so a supervisor that falls
//! behind catches up. Attach commands whose caller stopped waiting are dropped: the caller retries, and
//! executing both would keep the queue full forever. Apply and detach commands are never dropped, because
//! they are not retried.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::Command;
use crate::desired::{Endpoint, EndpointId, Tables};
use crate::engine::{ApplyError, AttachError, KernelError};

/// Commands grouped in the order in which they are processed.
#[derive(Debug, Default)]
pub(super) struct CommandBatch {
    /// The newest tables, and the callers waiting for these or older ones.
    pub(super) tables: Option<(Arc<Tables>, Vec<Reply<ApplyError>>)>,
    pub(super) detached: Vec<(EndpointId, Reply<KernelError>)>,
    attached: Vec<(Endpoint, Reply<AttachError>)>,
}

pub(super) type Reply<E> = oneshot::Sender<Result<(), E>>;

impl CommandBatch {
    pub(super) fn from_commands(commands: impl IntoIterator<Item = Command>) -> Self {
        let mut batch = Self::default();
        for command in commands {
            match command {
                Command::Apply(tables, reply) => batch.apply(tables, reply),
                Command::Attach(endpoint, reply) => batch.attached.push((*endpoint, reply)),
                Command::Detach(id, reply) => batch.detach(id, reply),
            }
        }
        batch
    }

    fn apply(&mut self, tables: Arc<Tables>, reply: Reply<ApplyError>) {
        let (newest, replies) = self
            .tables
            .get_or_insert_with(|| (Arc::clone(&tables), Vec::new()));
        if tables.revision < newest.revision {
            let given = tables.revision;
            let applied = newest.revision;
            return drop(reply.send(Err(ApplyError::Stale { given, applied })));
        }
        *newest = tables;
        replies.push(reply);
    }

    /// Adds a detach command and fails any pending attach of the same endpoint.
    fn detach(&mut self, id: EndpointId, reply: Reply<KernelError>) {
        for (endpoint, reply) in self.attached.extract_if(.., |(endpoint, _)| endpoint.id == id) {
            let reason = "the container has exited".to_owned();
            drop(reply.send(Err(AttachError::Gone {
                id: endpoint.id,
                reason,
            })));
        }
        self.detached.push((id, reply));
    }

    /// Takes the attach commands whose callers are still waiting.
    pub(super) fn take_attached(&mut self) -> Vec<(Endpoint, Reply<AttachError>)> {
        let mut attached = std::mem::take(&mut self.attached);
        attached.retain(|(_, reply)| !reply.is_closed());
        attached
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, CommandBatch};
    use crate::desired::{Endpoint, Revision, Tables};
    use crate::engine::{ApplyError, AttachError};
    use std::sync::Arc;
    use tokio::sync::oneshot;

    fn attach(id: &str) -> (Command, oneshot::Receiver<Result<(), AttachError>>) {
        let endpoint = Endpoint {
            id: id.parse().unwrap(),
            namespace: "/nowhere".into(),
            attachments: Vec::new(),
            resolver: crate::desired::ResolverSpec::default(),
            peer_network: None,
        };
        let (reply, response) = oneshot::channel();
        (Command::Attach(Box::new(endpoint), reply), response)
    }

    fn apply(index: u64) -> (Command, oneshot::Receiver<Result<(), ApplyError>>) {
        let tables = Tables {
            revision: Revision {
                index,
                ..Revision::default()
            },
            ..Tables::default()
        };
        let (reply, response) = oneshot::channel();
        (Command::Apply(Arc::new(tables), reply), response)
    }

    #[test]
    fn keeps_only_newest_tables() {
        let [first, second, late] = [1, 3, 2].map(apply);
        drop(first.1);
        let mut late_answer = late.1;
        let batch = CommandBatch::from_commands([first.0, second.0, late.0]);
        let (tables, replies) = batch.tables.unwrap();
        assert_eq!((tables.revision.index, replies.len()), (3, 2));
        assert!(matches!(
            late_answer.try_recv().unwrap(),
            Err(ApplyError::Stale { .. })
        ));
        let (abandoned, response) = apply(4);
        drop(response);
        assert!(
            CommandBatch::from_commands([abandoned]).tables.is_some(),
            "tables are not retried"
        );
    }

    #[test]
    fn drops_abandoned_attach_commands() {
        let [waiting, abandoned, ended] = ["waiting", "abandoned", "ended"].map(attach);
        drop(abandoned.1);
        let (reply, _answer) = oneshot::channel();
        let detach = Command::Detach("ended".parse().unwrap(), reply);
        let mut ended_answer = ended.1;
        let mut batch = CommandBatch::from_commands([waiting.0, abandoned.0, ended.0, detach]);
        let attached = batch.take_attached();
        let ids: Vec<_> = attached
            .iter()
            .map(|(endpoint, _)| endpoint.id.to_string())
            .collect();
        assert_eq!((ids, batch.detached.len()), (vec!["waiting".to_owned()], 1));
        assert!(matches!(
            ended_answer.try_recv().unwrap(),
            Err(AttachError::Gone { .. })
        ));
    }
}
