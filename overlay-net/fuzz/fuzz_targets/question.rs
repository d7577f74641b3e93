//! The cargo-fuzz target for DNS queries. The logic is in `bodies`, where the crate's tests share it.

#![no_main]

#[path = "../bodies/question.rs"]
mod body;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| body::question(bytes));
