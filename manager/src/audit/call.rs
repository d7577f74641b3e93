//! Follows one call from its arrival to its result.

use super::{AuditLog, DENIED, FAILED, OK, UNKNOWN, describe};
use crate::{
    access::{Peer, peek_message},
    driver::wall_now,
    routing::{ImageNames, NODE_HEADER},
};
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use shoal_api::{
    access::{Access, DOCKER_CLIENT, allowed},
    audit::recorded_fields,
    convert::error_details,
    v1::{AuditRecord, ErrorCode},
};
use shoal_core::store::StoreView;
use std::net::IpAddr;
use tokio::sync::mpsc;
use tonic::{Code, Status, body::Body};

/// Where the records of a call go.
pub(super) enum Destination {
    Log(AuditLog),
    /// A node's queue for a manager.
    Queue(mpsc::Sender<AuditRecord>),
}

impl Destination {
    fn append(&self, record: AuditRecord) {
        match self {
            Self::Log(log) => log.append(record),
            Self::Queue(queue) => {
                if let Err(error) = queue.try_send(record) {
                    tracing::warn!(record = ?error.into_inner(), "too many audit records wait for a manager; dropping one");
                }
            }
        }
    }
}

/// A call in progress.
pub(crate) struct AuditedCall {
    log: Destination,
    record: AuditRecord,
    /// False if the call is recorded only when it is refused.
    is_recorded: bool,
    /// Whether anyone can make the call, so that its failures must not fill the log.
    is_public: bool,
    has_begun: bool,
}

impl AuditLog {
    /// Records that a node's Docker API has refused a client.
    pub(crate) fn refuse_docker_client(&self, peer: &Peer, reason: &str) {
        let record = self.call("Docker/Connect", peer, None, &[]).record;
        self.append_refusal(AuditRecord {
            result: DENIED.to_owned(),
            details: reason.to_owned(),
            ..record
        });
    }

    /// Describes a call. `message` is its first message, if `reads_request` asks for it.
    pub(crate) fn call(
        &self,
        path: &str,
        peer: &Peer,
        address: Option<IpAddr>,
        message: &[u8],
    ) -> AuditedCall {
        let view = self.member.handle.view();
        let mut call = AuditedCall::new(Destination::Log(self.clone()), &view, path, peer, message);
        call.record.address = address.map(|it| it.to_string()).unwrap_or_default();
        call.record.manager = describe::node_name(&view, &self.member.node);
        call
    }
}

impl AuditedCall {
    pub(super) fn new(log: Destination, view: &StoreView, path: &str, peer: &Peer, message: &[u8]) -> Self {
        let call = path.trim_start_matches("/shoal.v1.");
        let record = AuditRecord {
            id: record_id(),
            wall: wall_now().0,
            user: describe::caller(view, peer),
            credential: peer
                .user()
                .and_then(|(_, digest)| Some(hex::encode(&digest?[..6])))
                .unwrap_or_default(),
            call: describe::sanitize(call),
            object: describe::objects(view, path, message),
            result: UNKNOWN.to_owned(),
            commit: describe::commit(call, message).unwrap_or_default(),
            is_plan: describe::is_plan(call, message),
            services: describe::scaled_services(view, call, message),
            details: describe::sanitize(&describe::request(view, call, message).unwrap_or_default()),
            ..AuditRecord::default()
        };
        Self {
            log,
            record,
            is_recorded: recorded_fields(path).is_some() && !describe::is_plain_read(call, message),
            is_public: allowed(path).is_some_and(|roles| roles.contains(&Access::Anyone)),
            has_begun: false,
        }
    }

    /// Adds the node that the call is for, and the remote client of a Docker API.
    pub(crate) fn with_metadata(mut self, view: &StoreView, headers: &HeaderMap) -> Self {
        let record = &mut self.record;
        let text = |key: &str| headers.get(key)?.to_str().ok();
        if let Some(node) = text(NODE_HEADER.as_str()) {
            let name = describe::name_of_id(view, node);
            let details = format!("{} on {}", record.details, name.as_deref().unwrap_or(node));
            record.details = describe::sanitize(details.trim_start());
        }
        // Only root may name another caller, because it could also edit the log.
        if let Some((address, user)) = text(DOCKER_CLIENT).and_then(|it| it.split_once(' '))
            && record.user == "socket:0"
        {
            record.user = describe::sanitize(&format!("docker:{user}"));
            record.address = describe::sanitize(address);
        }
        self
    }

    /// Records that the call was admitted, in case it never returns.
    pub(crate) fn begin(&mut self) {
        self.has_begun = self.is_recorded && !self.is_public;
        if self.has_begun {
            self.log.append(self.record.clone());
        }
    }

    /// Records the result. An error at the end of a stream replaces it.
    pub(crate) async fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        if self.record_error(response.headers()) || !self.is_recorded {
            return response;
        }
        let mut continued = Vec::new();
        if describe::DESCRIBED_RESPONSES.contains(&self.record.call.as_str()) {
            continued = describe::add_response(&mut self.record, &peek_message(response.body_mut()).await);
        }
        OK.clone_into(&mut self.record.result);
        self.log.append(self.record.clone());
        for (passage, offset) in continued.into_iter().zip(1..) {
            // The log is ordered by time.
            let id = record_id();
            let wall = self.record.wall + offset;
            self.log.append(AuditRecord {
                id,
                wall,
                details: passage.text,
                services: passage.services,
                ..self.record.clone()
            });
        }
        let mut loaded = ImageNames::of_response(&self.record.call);
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                if let Some(data) = frame.data_ref() {
                    loaded.read_response(data);
                } else if let Some(trailers) = frame.trailers_ref() {
                    self.record_images(&loaded.names);
                    self.record_error(trailers);
                }
                frame
            }))
        })
    }

    fn record_images(&mut self, names: &[String]) {
        if !names.is_empty() {
            self.record.object = describe::sanitize(&names.join(" "));
            self.log.append(self.record.clone());
        }
    }

    /// Records the error in `headers`, and returns whether there is one.
    fn record_error(&self, headers: &HeaderMap) -> bool {
        let Some(error) = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) else {
            return false;
        };
        let error = error_details(&error);
        let (result, details) = match error.code() {
            ErrorCode::Forbidden | ErrorCode::Unauthenticated => (DENIED, error.message),
            ErrorCode::OutcomeUnknown => return true,
            // The messages of other errors may quote a value of the request.
            code => (
                FAILED,
                code.as_str_name()
                    .trim_start_matches("ERROR_CODE_")
                    .replace('_', " ")
                    .to_lowercase(),
            ),
        };
        let record = AuditRecord {
            result: result.to_owned(),
            details: describe::sanitize(&details),
            ..self.record.clone()
        };
        if self.has_begun {
            self.log.append(record);
        } else if let Destination::Log(log) = &self.log
            && result == DENIED
        {
            log.append_refusal(record);
        }
        true
    }
}

fn record_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
