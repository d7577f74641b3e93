//! Networks, published addresses, routes and their certificates.

pub mod certificate;
pub(super) mod floating;
pub mod network;
pub(super) mod port_source;
pub(super) mod route;
pub(super) mod route_options;
pub mod underlay;
