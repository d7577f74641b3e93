//! Decisions about traffic from outside the cluster: routes, their certificates, and floating addresses.

pub mod certificates;
pub mod floating;
pub mod routes;
