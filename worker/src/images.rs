//! Fetches the images of the node's tasks, serves them to other nodes, and removes unused ones.

pub(crate) mod image_fetch;
pub(crate) mod image_gc;
pub(crate) mod image_server;
pub(crate) mod pull_progress;
