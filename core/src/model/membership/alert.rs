//! A receiver of alerts, and what has been delivered to it.

use crate::model::SecretText;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertReceiver {
    pub spec: AlertSpec,
    /// The titles of the problems that the receiver knows, and whose recovery it has not received.
    pub notified: BTreeSet<String>,
    /// Why the latest delivery failed; empty if it succeeded.
    pub error: String,
    /// Whether that delivery reached some recipients, so that it must not be repeated.
    #[serde(default)]
    pub is_partly_delivered: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertSpec {
    /// The URL of a webhook or mail server. It usually contains a credential.
    pub url: SecretText,
    pub format: AlertFormat,
    pub mail_from: String,
    pub mail_to: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertFormat {
    Json,
    Slack,
    Ntfy,
    Mail,
    /// No alerts, but a regular request whose absence shows that the cluster is dead.
    Heartbeat,
    Discord,
    Teams,
}

impl AlertFormat {
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Ntfy => "ntfy",
            Self::Mail => "mail",
            Self::Heartbeat => "heartbeat",
            Self::Discord => "discord",
            Self::Teams => "teams",
        }
    }
}
