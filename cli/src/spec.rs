//! From flags to specs: what `service create` makes and `service update` changes.
//!
//! Pure. Values are parsed by clap (a wrong one is a usage error); what they mean for a cluster is judged
//! by the managers.

mod devices;
mod io_flags;
mod isolation;
mod lists;
mod log_flags;
mod memory_flags;
mod mounts;
mod names;
mod networks;
mod payloads;
mod ports;
mod task_flags;
mod update_flags;
mod values;

pub(crate) use isolation::IsolationFlags;
pub(crate) use lists::{CreateLists, UpdateLists, add_mounts, remove_keys};
pub(crate) use log_flags::LogFlags;
pub(crate) use mounts::volume;
pub(crate) use names::{invented_name, run_name};
pub(crate) use networks::{joined_text, mode_name};
pub(crate) use payloads::file_name;
pub(crate) use ports::ports_text;
pub(crate) use task_flags::{HealthFlags, TaskFlags, Words, words};
pub(crate) use values::{Pair, not_built, pair};
