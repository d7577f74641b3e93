//! Memory flags other than the limit: swap, shared memory and OOM handling.
//!
//! The flags are those of `docker run`; Swarm services have the first two.

use clap::Args;
use shoal_core::model::{Bytes, ContainerSpec};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct MemoryFlags {
    /// Limit on memory plus swap (-1 = unlimited swap, 0 = twice the memory limit)
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, value_parser = parse_memory_swap)]
    memory_swap: Option<i64>,
    /// Tune memory swappiness (0-100), -1 to reset to default; only on nodes with cgroup v1
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i8).range(-1..=100))]
    memory_swappiness: Option<i8>,
    /// Disable the OOM killer, so that processes block at the memory limit; only on nodes with cgroup v1
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    oom_kill_disable: Option<bool>,
    /// Size of /dev/shm (0 = the default, 64 MiB)
    #[arg(long, value_name = "BYTES")]
    shm_size: Option<Bytes>,
}

impl MemoryFlags {
    pub(super) fn apply(&self, container: &mut ContainerSpec) {
        if let Some(swap) = self.memory_swap {
            container.memory_swap = (swap != 0).then_some(swap);
        }
        if let Some(percent) = self.memory_swappiness {
            container.memory_swappiness = u8::try_from(percent).ok();
        }
        if let Some(disable) = self.oom_kill_disable {
            container.oom_kill_disable = disable;
        }
        if let Some(size) = self.shm_size {
            container.shm_size = (size.0 != 0).then_some(size);
        }
    }
}

fn parse_memory_swap(text: &str) -> Result<i64, String> {
    if text == "-1" {
        return Ok(-1);
    }
    let bytes: Bytes = text.parse().map_err(|error| format!("{error}"))?;
    i64::try_from(bytes.0).map_err(|_too_large| "expected less than 8 EiB".to_owned())
}
