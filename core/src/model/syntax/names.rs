//! The names of enum values in flags, Compose files, events and Docker's JSON.
//!
//! Each enum gets `NAMES`, `name` and `from_name` from one table. The stored formats use serde's variant
//! names instead.

use super::RestartMode;
use crate::model::{
    Availability, BindRecursive, Chunking, Consistency, EndpointMode, FailureAction, ModeKind, NetworkDriver,
    NodeState, Overlap, PortMode, Propagation, Protocol, RestartCondition, Role, RunState, UpdateOrder,
    UpdateState,
};

/// Implements the names of an enum. A value's first name is canonical; any others are accepted aliases.
macro_rules! names {
    ($type:ident { $($variant:ident => $name:literal $(| $alias:literal)*,)+ }) => {
        impl $type {
            /// All accepted names, including aliases, with their values.
            pub const NAMES: [(&str, Self); [$($name, $($alias,)*)+].len()] =
                [$(($name, Self::$variant), $(($alias, Self::$variant),)*)+];

            /// Returns the canonical name.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns the value with this name or alias. Names are case-sensitive.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name $(| $alias)* => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

names!(Availability {
    Active => "active",
    Pause => "pause",
    Drain => "drain",
});

names!(BindRecursive {
    Enabled => "enabled",
    Disabled => "disabled",
    Writable => "writable",
    Readonly => "readonly",
});

names!(Chunking {
    Fixed => "fixed",
    Content => "content",
});

names!(Consistency {
    Pause => "pause",
    Stop => "stop",
    Live => "live",
});

names!(EndpointMode {
    Vip => "vip",
    DnsRoundRobin => "dnsrr",
});

names!(FailureAction {
    Pause => "pause",
    Continue => "continue",
    Rollback => "rollback",
});

names!(ModeKind {
    Replicated => "replicated",
    Global => "global",
    ReplicatedJob => "replicated-job",
    GlobalJob => "global-job",
});

names!(NetworkDriver {
    Overlay => "overlay",
    Bridge => "bridge",
    Macvlan => "macvlan",
    Ipvlan => "ipvlan",
});

names!(NodeState {
    Unknown => "unknown",
    Ready => "ready",
    Down => "down",
});

names!(Overlap {
    Skip => "skip",
    Replace => "replace",
});

names!(PortMode {
    Host => "host",
    Ingress => "ingress",
});

// Propagation always applies to submounts too, so the two forms of each name are equivalent.
names!(Propagation {
    Private => "rprivate" | "private",
    Slave => "rslave" | "slave",
    Shared => "rshared" | "shared",
});

names!(Protocol {
    Tcp => "tcp",
    Udp => "udp",
    Sctp => "sctp",
});

names!(RestartCondition {
    None => "none",
    OnFailure => "on-failure",
    Any => "any",
});

names!(RestartMode {
    No => "no",
    Always => "always",
    UnlessStopped => "unless-stopped",
    OnFailure => "on-failure",
});

names!(Role {
    Worker => "worker",
    Manager => "manager",
});

names!(RunState {
    Running => "running",
    Completed => "completed",
    Failed => "failed",
    Stopped => "stopped",
});

names!(UpdateOrder {
    StopFirst => "stop-first",
    StartFirst => "start-first",
});

names!(UpdateState {
    Updating => "updating",
    Paused => "paused",
    Completed => "completed",
    RollingBack => "rollback_started",
    RollbackPaused => "rollback_paused",
    RolledBack => "rollback_completed",
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_parse_and_the_first_name_prints() {
        for (name, value) in Propagation::NAMES {
            assert_eq!(Propagation::from_name(name), Some(value));
            assert!(value.name().starts_with('r') && value.name().ends_with(name));
        }
        assert_eq!(Propagation::from_name("Shared"), None);
    }
}
