//! Converts flags to specs for `service create` and `service update`.
//!
//! clap parses the values, so an invalid one is a usage error. The managers do the semantic validation.

mod automation;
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
mod routed_updates;
mod routing;
mod task_flags;
mod unmatched;
mod update_flags;
mod values;

pub(crate) use isolation::IsolationFlags;
pub(crate) use lists::{CreateLists, UpdateLists, add_mounts, read_env_files, remove_keys};
pub(crate) use log_flags::LogFlags;
pub(crate) use mounts::parse_volume;
pub(crate) use names::{random_container_name, random_service_name};
pub(crate) use networks::describe_networks;
pub(crate) use ports::{Ports, format_ports, parse_ports};
pub(crate) use routed_updates::{default_update, set_default_update};
pub(crate) use task_flags::{CommandLine, HealthFlags, TaskFlags, parse_command_line};
pub(crate) use unmatched::unmatched;
pub(crate) use values::{Pair, one_of, parse_pair, unsupported};
