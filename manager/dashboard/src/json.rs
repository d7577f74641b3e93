//! Translates between encoded messages and protobuf's JSON mapping, by reflection.

use bytes::Bytes;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, prost::Message as _,
};
use serde_json::{Value, json};
use shoal_api::{convert::error_details, v1};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tonic::Status;

/// The API's descriptors. They take about 4 MB, so they are loaded only while a user is logged in.
#[derive(Debug)]
pub(crate) struct Schema(DescriptorPool);

impl Schema {
    /// Returns the schema that is in use, or else loads it.
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Schema>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let pool = DescriptorPool::decode(v1::DESCRIPTORS);
            let schema = Arc::new(Self(pool.expect("the build has decoded the same descriptors")));
            *shared = Arc::downgrade(&schema);
            schema
        })
    }

    /// Finds an RPC by a name such as `Control/ListServices`.
    pub(crate) fn method(&self, name: &str) -> Result<MethodDescriptor, Status> {
        let found = name.split_once('/').and_then(|(service, method)| {
            self.0
                .get_service_by_name(&format!("shoal.v1.{service}"))?
                .methods()
                .find(|it| it.name() == method)
        });
        found.ok_or_else(|| Status::unimplemented(format!("this manager has no call {name:.100}")))
    }
}

pub(crate) fn encode(kind: MessageDescriptor, json: Value) -> Result<Bytes, Status> {
    match DynamicMessage::deserialize(kind, json) {
        Ok(message) => Ok(message.encode_to_vec().into()),
        Err(error) => Err(Status::invalid_argument(format!(
            "invalid message: {:.200}",
            error.to_string()
        ))),
    }
}

/// Returns a message that serialises as JSON.
pub(crate) fn decode(kind: MessageDescriptor, bytes: Bytes) -> Result<DynamicMessage, Status> {
    DynamicMessage::decode(kind, bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the `ErrorDetails` of a status. It uses no schema, so that a failed login does not load one.
pub(crate) fn error(status: &Status) -> Value {
    let details = error_details(status);
    let faults = details
        .faults
        .iter()
        .map(|fault| json!({"field": fault.field, "message": fault.message}));
    let findings = details.findings.iter().map(|finding| {
        json!({
            "level": finding.level().as_str_name(),
            "code": finding.code,
            "subject": finding.subject,
            "message": finding.message,
        })
    });
    let fields = [
        ("code", json!(details.code().as_str_name())),
        ("field", json!(details.field)),
        ("message", json!(details.message)),
        ("hint", json!(details.hint)),
        ("requestId", json!(details.request_id)),
        ("faults", faults.collect()),
        ("findings", findings.collect()),
    ];
    fields
        .into_iter()
        .filter(|(_, value)| *value != "" && *value != json!([]))
        .collect()
}
