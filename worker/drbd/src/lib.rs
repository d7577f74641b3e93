//! One node's copy of a mirror: ext4 on DRBD 8.4 on loop devices over preallocated files.
//!
//! It carries out the actions of `shoal_core::data::mirror::protocol` with drbd-utils, and decides nothing. All state is in the kernel
//! and in files, so the daemon can restart at any time.

mod backing;
mod file_system;
mod programs;
mod resource;
mod status;

pub use programs::{check_host, move_tree};
pub use status::{Status, parse as parse_status};

use std::path::PathBuf;

/// The first number of the DRBD and loop devices, far from those that operators and other programs choose.
const FIRST_MINOR: u32 = 7800;

#[derive(Clone, Debug)]
pub struct Resource {
    /// The mirror's number in the cluster.
    pub number: u32,
    /// The directory with the image, DRBD's metadata and the mount point.
    pub dir: PathBuf,
}

impl Resource {
    fn minor(&self) -> u32 {
        FIRST_MINOR + self.number
    }

    fn device(&self) -> String {
        format!("/dev/drbd{}", self.minor())
    }

    /// Returns the directory for files that end with the device. DRBD exists once per machine, so it is not the daemon's.
    pub fn run_dir(&self) -> PathBuf {
        format!("/run/shoal-mirror-{}", self.number).into()
    }
}
