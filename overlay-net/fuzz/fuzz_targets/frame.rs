//! The cargo-fuzz target for the control socket of `shoal-net`. The logic is in `bodies`, where the crate's
//! tests share it.

#![no_main]

#[path = "../bodies/frame.rs"]
mod body;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| body::frames(bytes));
