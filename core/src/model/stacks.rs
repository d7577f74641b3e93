//! Stacks, and the files, secrets and configs that they deliver.

pub(super) mod maintenance;
pub mod payload;
pub mod project;
pub mod stack;
