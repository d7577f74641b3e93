//! Services and their tasks.

pub mod automation;
pub mod constraint;
pub mod kept_files;
pub(super) mod lifecycle;
pub(super) mod outcome;
pub mod reason_texts;
pub(super) mod release;
pub(super) mod service;
pub mod task;
pub mod task_labels;
pub(crate) mod templates;
pub mod wait;
