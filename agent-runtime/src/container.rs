//! Model types for a container: its spec and its observed status. Plain data, with no I/O.

pub(crate) mod device;
pub(crate) mod id;
pub(crate) mod limits;
pub(crate) mod mount;
pub(crate) mod signal;
pub(crate) mod spec;
pub(crate) mod status;
