//! Stacks, and the files, secrets and configs that they deliver.

pub(super) mod maintenance;
pub(super) mod memory;
pub mod payload;
pub mod project;
pub mod stack;
