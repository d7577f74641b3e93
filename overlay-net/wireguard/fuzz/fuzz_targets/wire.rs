//! The cargo-fuzz target for packets from the network, peers and the TUN device. The logic is in `bodies`,
//! where the crate's tests share it.

#![no_main]

#[path = "../bodies/wire.rs"]
mod body;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| body::wire(bytes));
