//! Orchestrators: they decide which slots each service has, and which task each slot has.
//!
//! `slot` reconciles one slot (restarts, evictions, promotion, history), `replicated` the number of slots,
//! `global` the nodes that need one, `job` the missing completions, `standalone` standalone containers,
//! `drain` the order in which running tasks leave a node, and `adoption` the tasks of nodes that were down. The planner
//! calls them for dirty objects. They write tasks into its draft and never schedule them.

pub(crate) mod adoption;
pub(crate) mod census;
pub(crate) mod drain;
pub(crate) mod eviction;
pub(crate) mod global;
pub(crate) mod handover;
pub(crate) mod job;
pub(crate) mod replicated;
pub(crate) mod sharing;
pub(crate) mod slot;
pub(crate) mod standalone;
pub(crate) mod tasks;
