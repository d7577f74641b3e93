//! Queues user writes and proposes one Raft entry for each. They are planned against the overlay: the applied
//! state plus all in-flight entries.
//!
//! Every request gets exactly one reply. A reply computed from in-flight entries is withheld until they are
//! applied.

use super::{
    Bug, Leadership, Now, Output, ProposeError, ShutdownState, StateMachine, Token,
    config::{MAX_REQUEST_IDS, MAX_REQUESTS_QUEUED, MAX_USER_CHANGES, MAX_USER_ENTRY_BYTES},
    leading::{InFlightEntry, Waiter},
};
use shoal_api::identity::CLOCK_TOLERANCE;
use shoal_core::{
    model::{RequestId, WallTime},
    plan::upgrade,
    request::{
        Request, RequestContext, Response,
        rejection::{Rejection, RejectionCode},
    },
    store::{ApplyOutcome, Change, Entry, ObjectKey, REQUEST_RETENTION, RequestOutcome},
};
use std::{collections::VecDeque, time::Duration};

#[derive(Debug, Default)]
pub(crate) struct RequestQueue {
    waiting: VecDeque<QueuedRequest>,
}

#[derive(Debug)]
struct QueuedRequest {
    token: Token,
    request: Box<Request>,
    id: Option<RequestId>,
}

/// The contents of an entry to be proposed.
#[derive(Debug)]
pub(crate) struct EntryDraft {
    pub(crate) request: Option<RequestId>,
    pub(crate) changes: Vec<Change>,
    /// The entry format.
    pub(crate) version: u32,
    pub(crate) waiting: Vec<Waiter>,
}

/// An entry and its encoded bytes.
#[derive(Debug)]
pub(crate) struct EncodedEntry {
    pub(crate) entry: Entry,
    pub(crate) data: Vec<u8>,
}

/// The source of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    User,
    Planner,
}

impl RequestQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl StateMachine {
    pub(crate) fn enqueue_request(&mut self, token: Token, request: Box<Request>, id: Option<RequestId>) {
        let waiting = self.requests.waiting.len();
        let error = if self.stopping != ShutdownState::No {
            ProposeError::Stopping
        } else if matches!(self.leadership, Leadership::None) {
            ProposeError::NotLeader {
                leader: self.member.leader(),
            }
        } else if self.handover.disk_is_full() && !self.member.is_transferring() {
            // Reject writes on a full disk, except during a leadership transfer: the next leader may have
            // space, so the request is queued.
            ProposeError::DiskFull
        } else if waiting >= MAX_REQUESTS_QUEUED {
            ProposeError::Busy { waiting }
        } else {
            self.requests
                .waiting
                .push_back(QueuedRequest { token, request, id });
            return;
        };
        self.reply(token, Err(error));
    }

    /// Plans and proposes queued requests while there is capacity.
    ///
    /// Requests that arrive during a disk write form the next batch. This does not delay them, and it
    /// amortizes the cost of a batch on all members.
    pub(crate) fn propose_requests(&mut self, now: Now) {
        while self.may_propose()
            && !self.member.is_writing()
            && let Some(queued) = self.requests.waiting.pop_front()
        {
            self.propose_request(queued, now);
        }
    }

    fn propose_request(&mut self, queued: QueuedRequest, now: Now) {
        let QueuedRequest { token, request, id } = queued;
        let Leadership::Leading(leading) = &self.leadership else {
            return;
        };
        let recorded = id.as_ref().and_then(|id| leading.overlay.request_outcome(id));
        if let Some(outcome) = recorded
            && !self.config.bugs.has(Bug::RequestNotDeduplicated)
        {
            let result = Ok(replayed_response(outcome));
            self.reply_after_in_flight(token, result);
            return;
        }
        if let Err(error) = check_id(id.as_ref(), leading.overlay.request_count(), now.wall) {
            self.reply_after_in_flight(token, Err(error));
            return;
        }
        if !self.is_migrated && !matches!(*request, Request::Announce { .. }) {
            let refusal = self.check_managers(&leading.overlay).err();
            let leader = self.member.leader();
            self.reply_after_in_flight(
                token,
                Err(refusal.map_or(ProposeError::NotLeader { leader }, Into::into)),
            );
            return;
        }
        let version = self.entry_version(&leading.overlay, Some(&request));
        let finalizes = request.finalizes_upgrade() && upgrade::is_pending(&leading.overlay);
        let mut ctx = RequestContext {
            ids: &mut self.config.ids,
            now: leading.cluster_time(now),
            table_progress: self.planning.dropped(&leading.overlay, leading.cluster_time(now)),
            wall: now.wall,
            version,
        };
        let planned = self.planning.request(&leading.overlay, &request, &mut ctx);
        match planned.and_then(check_changes) {
            Err(error) => self.reply_after_in_flight(token, Err(error.into())),
            Ok((changes, response)) if changes.is_empty() && id.is_none() && !finalizes => {
                self.reply_after_in_flight(token, Ok(response));
            }
            Ok((changes, response)) => {
                let waiting = vec![Waiter::Writer { token, response }];
                self.propose_user_draft(
                    token,
                    EntryDraft {
                        request: id,
                        changes,
                        version,
                        waiting,
                    },
                    now,
                );
            }
        }
    }

    fn propose_user_draft(&mut self, token: Token, draft: EntryDraft, now: Now) {
        let Some(encoded) = self.encode(draft.request.clone(), draft.changes, draft.version, now) else {
            return;
        };
        let size = encoded.data.len();
        if size > MAX_USER_ENTRY_BYTES {
            let error = Rejection::new(
                RejectionCode::TooLarge,
                format!("the request takes {size} bytes; at most {MAX_USER_ENTRY_BYTES} fit one transaction"),
            );
            self.reply_after_in_flight(token, Err(error.with_hint("split it").into()));
        } else {
            self.propose_encoded(encoded, draft.waiting, Origin::User);
        }
    }

    /// Builds and encodes an entry with `changes`. The entry records the term and index that it was planned
    /// against, so that the store can drop it if they are outdated.
    pub(crate) fn encode(
        &mut self,
        request: Option<RequestId>,
        changes: Vec<Change>,
        version: u32,
        now: Now,
    ) -> Option<EncodedEntry> {
        let Leadership::Leading(leading) = &self.leadership else {
            return None;
        };
        let entry = Entry {
            epoch: leading.overlay.epoch(),
            min_version: version,
            term: leading.term,
            planned_after: leading.overlay.last_effective_index(),
            at: leading.cluster_time(now),
            wall: now.wall,
            request,
            check: self.digests.next_check(),
            changes,
        };
        let data = self.codec.encode_entry(&entry);
        Some(EncodedEntry { entry, data })
    }

    /// Appends an entry to the log and to the overlay.
    pub(crate) fn propose_encoded(&mut self, encoded: EncodedEntry, waiting: Vec<Waiter>, origin: Origin) {
        let EncodedEntry { entry, data } = encoded;
        let bytes = data.len();
        let Leadership::Leading(leading) = &mut self.leadership else {
            return;
        };
        let Some(index) = self.member.propose(data) else {
            // Nothing was appended, but the planner considers its changes done, so it must replan.
            leading.drain_to = Some(self.member.last_index());
            for waiting in waiting {
                self.fail_waiter(waiting);
            }
            return;
        };
        let version = leading.overlay.version();
        let at = entry.at;
        let was_pending = upgrade::is_pending(&leading.overlay);
        let applied = leading.overlay.apply(index, leading.term, entry);
        // Notify the planner only of users' changes. It already knows its own.
        if let (ApplyOutcome::Applied(events), Origin::User) = (applied, origin) {
            self.planning.observe(&leading.overlay, &events);
        }
        if was_pending && leading.overlay.version() > version {
            // Store the facts that the old format left out.
            self.planning.replan(&leading.overlay, at);
        }
        let early = self.config.bugs.has(Bug::AnsweredBeforeCommit);
        let (immediate, waiting) = if early {
            (waiting, Vec::new())
        } else {
            (Vec::new(), waiting)
        };
        leading.push(InFlightEntry {
            index,
            bytes,
            waiters: waiting,
        });
        for waiting in immediate {
            self.send_reply(waiting);
        }
    }

    /// Replies once all in-flight entries are applied, or immediately if there are none.
    pub(crate) fn reply_after_in_flight(&mut self, token: Token, result: Result<Response, ProposeError>) {
        self.wait_for_in_flight(Waiter::Reader { token, result });
    }

    pub(crate) fn wait_for_in_flight(&mut self, waiting: Waiter) {
        if let Leadership::Leading(leading) = &mut self.leadership
            && let Some(last) = leading.in_flight.back_mut()
        {
            last.waiters.push(waiting);
        } else {
            self.send_reply(waiting);
        }
    }

    /// Fails a waiting caller because its entry was dropped or leadership was lost.
    pub(crate) fn fail_waiter(&mut self, waiting: Waiter) {
        let leader = self.member.leader();
        match waiting {
            Waiter::Writer { token, .. } => self.reply(token, Err(ProposeError::OutcomeUnknown)),
            Waiter::Reader { token, .. } => self.reply(token, Err(ProposeError::NotLeader { leader })),
            // No reply is needed: the worker resends unacknowledged reports.
            Waiter::Reports { .. } => {}
        }
    }

    pub(crate) fn reject_queued(&mut self) {
        let leader = self.member.leader();
        for queued in std::mem::take(&mut self.requests.waiting) {
            let error = if self.stopping == ShutdownState::No {
                ProposeError::NotLeader { leader }
            } else {
                ProposeError::Stopping
            };
            self.reply(queued.token, Err(error));
        }
    }

    /// Appends arbitrary bytes to the log without any checks, as a bug or a faulty member might. For the
    /// simulator only.
    pub fn propose_raw(&mut self, data: Vec<u8>) -> Option<u64> {
        self.member.propose(data)
    }

    /// Returns whether entries may be proposed: this member is a caught-up leader with room for more
    /// in-flight entries, has disk space, and is neither handing over nor stopping.
    pub(crate) fn may_propose(&self) -> bool {
        let room = matches!(&self.leadership, Leadership::Leading(leading) if leading.has_capacity());
        room && !self.member.is_transferring()
            && !self.handover.disk_is_full()
            && self.stopping == ShutdownState::No
    }

    pub(crate) fn reply(&mut self, token: Token, result: Result<Response, ProposeError>) {
        self.outputs.push(Output::Reply { token, result });
    }
}

/// Checks a request id that the store has no record of. Fails if too many ids are stored, or if the id is so
/// old that the record of an earlier attempt may have expired.
fn check_id(id: Option<&RequestId>, id_count: usize, now: WallTime) -> Result<(), ProposeError> {
    let Some(id) = id else { return Ok(()) };
    if id_count >= MAX_REQUEST_IDS {
        return Err(ProposeError::Busy { waiting: id_count });
    }
    let created = id.minted_at().unwrap_or(now);
    let age = Duration::from_nanos(u64::try_from(now.0.saturating_sub(created.0)).unwrap_or(0));
    if age < REQUEST_RETENTION + CLOCK_TOLERANCE {
        return Ok(());
    }
    let message = format!(
        "the request id was created {} s ago by the leader's clock; requests are remembered for {} s, \
         and clocks may differ by {} s",
        age.as_secs(),
        REQUEST_RETENTION.as_secs(),
        CLOCK_TOLERANCE.as_secs()
    );
    let error = Rejection::new(RejectionCode::Invalid, message).with_field("request_id");
    let hint = "check whether the request was applied, and retry with a new id if not; if this is the first \
         attempt, set this machine's clock";
    Err(error.with_hint(hint).into())
}

fn check_changes((changes, response): (Vec<Change>, Response)) -> Result<(Vec<Change>, Response), Rejection> {
    if changes.len() <= MAX_USER_CHANGES {
        return Ok((changes, response));
    }
    let message = format!(
        "the request makes {} changes; at most {MAX_USER_CHANGES} fit one transaction",
        changes.len()
    );
    Err(Rejection::new(RejectionCode::TooLarge, message).with_hint("split it"))
}

/// Builds the response to a retried request that has already taken effect.
fn replayed_response(outcome: &RequestOutcome) -> Response {
    match &outcome.created {
        Some(ObjectKey::Service(id)) => Response::Service { id: id.clone() },
        Some(ObjectKey::Stack(id)) => Response::Stack {
            id: id.clone(),
            networks: Vec::new(),
            changes: Vec::new(),
            settings: Vec::new(),
        },
        Some(ObjectKey::Network(id)) => Response::Network {
            id: id.clone(),
            warnings: Vec::new(),
        },
        Some(ObjectKey::Node(id)) => Response::Node { id: id.clone() },
        Some(ObjectKey::Payload(id)) => Response::Payload {
            id: id.clone(),
            services: Vec::new(),
        },
        Some(
            ObjectKey::Cluster
            | ObjectKey::Revision(_)
            | ObjectKey::Task(_)
            | ObjectKey::PayloadVersion(_)
            | ObjectKey::User(_)
            | ObjectKey::HostCertificate(_)
            | ObjectKey::BackupStore(_)
            | ObjectKey::ClusterVolume(_)
            | ObjectKey::VolumeOperation(_),
        )
        | None => Response::Done,
    }
}
