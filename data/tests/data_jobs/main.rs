//! Runs the jobs of `shoal-data` on real files, folders and an S3 server, and reads the results with stock restic.
//!
//! The tests need root, and the tools of `cargo xtask clients`.

#![cfg(test)]

mod backups;
mod bad_input;
mod checks;
mod files;
mod s3;
mod store;
mod transfers;
