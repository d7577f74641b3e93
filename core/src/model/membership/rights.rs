//! A user's role, and the stacks, hosts, ports and shared objects to which it applies.

use crate::model::PayloadKind;
use serde::{Deserialize, Serialize};
use std::fmt;

/// In a pattern, `*` matches any text. An administrator has no limits, and all lists are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRights {
    pub role: UserRole,
    /// Patterns of stack names.
    pub stacks: Vec<String>,
    /// Patterns of the hosts that routes may use.
    pub hosts: Vec<String>,
    /// The ports that services may publish.
    pub ports: Vec<PortGrant>,
    /// Objects outside the stacks that services may use.
    pub shared: Vec<SharedObject>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserRole {
    Viewer,
    Operator,
    /// The role of the users that were stored before roles existed.
    #[default]
    Admin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortGrant {
    pub first: u16,
    pub last: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedObject {
    pub kind: SharedKind,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedKind {
    Network,
    Volume,
    Secret,
    Config,
    /// As a dependency, in placement rules, or to authenticate a route's requests.
    Service,
}

impl UserRights {
    pub fn has_stack(&self, name: &str) -> bool {
        !name.is_empty() && self.stacks.iter().any(|pattern| matches(pattern, name))
    }

    pub fn has_host(&self, host: &str) -> bool {
        self.hosts.iter().any(|pattern| matches(pattern, host))
    }

    pub fn has_ports(&self, first: u16, last: u16) -> bool {
        self.ports
            .iter()
            .any(|grant| grant.first <= first && last <= grant.last)
    }

    pub fn shares(&self, kind: SharedKind, name: &str) -> bool {
        self.shared
            .iter()
            .any(|shared| shared.kind == kind && shared.name == name)
    }

    /// Returns whether this is a viewer of all stacks, who also sees the objects outside stacks.
    pub fn views_everything(&self) -> bool {
        self.role == UserRole::Viewer && self.stacks.iter().any(|pattern| pattern == "*")
    }
}

impl UserRole {
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl SharedKind {
    pub const ALL: [Self; 5] = [
        Self::Network,
        Self::Volume,
        Self::Secret,
        Self::Config,
        Self::Service,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Volume => "volume",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Service => "service",
        }
    }
}

impl From<PayloadKind> for SharedKind {
    fn from(kind: PayloadKind) -> Self {
        match kind {
            PayloadKind::Secret => Self::Secret,
            PayloadKind::Config => Self::Config,
        }
    }
}

impl fmt::Display for UserRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.role.name())?;
        self.stacks
            .iter()
            .try_for_each(|stack| write!(f, ", stack {stack}"))?;
        self.hosts
            .iter()
            .try_for_each(|host| write!(f, ", host {host}"))?;
        self.ports
            .iter()
            .try_for_each(|port| write!(f, ", port {port}"))?;
        self.shared
            .iter()
            .try_for_each(|shared| write!(f, ", shared {shared}"))
    }
}

impl fmt::Display for PortGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}

impl fmt::Display for SharedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.name(), self.name)
    }
}

/// Matches a pattern with at most one `*`.
fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == text,
    }
}
