//! Tests of the ways to install Shoal. Only `make test-release` runs them.

mod drbd_model;
mod install;
mod mirrors;
mod package;
mod rootless;
mod servers;

/// Returns the directory of the programs that `make package ARCH=amd64` has built.
fn programs() -> std::path::PathBuf {
    shoal_tests::dist().join("portable-amd64")
}
