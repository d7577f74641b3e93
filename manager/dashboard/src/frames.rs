//! The JSON frames of the WebSocket. `docs/design/dashboard.md` describes the protocol.

use crate::json;
use prost_reflect::DynamicMessage;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::Status;

pub(crate) const PING: &str = r#"{"ping":true}"#;

/// A client's first frame.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Credential {
    Token(String),
    Code(String),
}

/// Any later frame of a client.
#[derive(Deserialize)]
pub(crate) struct CallFrame {
    pub(crate) id: u64,
    pub(crate) call: Option<String>,
    pub(crate) message: Option<Value>,
    /// The losses of this call that the user has confirmed.
    #[serde(default)]
    pub(crate) accepted: Vec<AcceptedLoss>,
    #[serde(default)]
    pub(crate) ack: bool,
    #[serde(default)]
    pub(crate) cancel: bool,
}

#[derive(Deserialize)]
pub(crate) struct AcceptedLoss {
    #[serde(default)]
    pub(crate) code: String,
    #[serde(default)]
    pub(crate) subject: String,
}

pub(crate) fn ready(token: Option<&str>) -> String {
    json!({"ready": token.map_or_else(|| json!({}), |token| json!({"token": token}))}).to_string()
}

pub(crate) fn refusal(status: &Status) -> String {
    json!({"error": json::error(status)}).to_string()
}

pub(crate) fn message(id: u64, message: DynamicMessage) -> Result<String, Status> {
    // Unlike `json!`, this does not copy a large message into a `Value` first.
    #[derive(Serialize)]
    struct Frame {
        id: u64,
        message: DynamicMessage,
    }
    serde_json::to_string(&Frame { id, message }).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the last frame of a call.
pub(crate) fn end(id: u64, result: Result<(), Status>) -> String {
    match result {
        Ok(()) => json!({"id": id, "end": true}).to_string(),
        Err(status) => json!({"id": id, "error": json::error(&status)}).to_string(),
    }
}
