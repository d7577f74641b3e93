//! The cargo-fuzz target for UAPI requests. The logic is in `bodies`, where the crate's tests share it.

#![no_main]

#[path = "../bodies/uapi.rs"]
mod body;

libfuzzer_sys::fuzz_target!(|text: &str| body::uapi(text));
