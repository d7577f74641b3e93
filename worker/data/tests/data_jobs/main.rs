//! Runs the jobs of `shoal-data` on real files, folders and an S3 server, and reads the results with stock restic.
//!
//! The tests need root, and the tools of `cargo xtask clients`.

#![cfg(test)]

mod backups;
mod bad_input;
mod checks;
mod damage;
mod faults;
mod files;
mod s3;
mod selection;
mod store;
mod transfers;
