//! Runs the fuzz bodies with random input and with nearly valid input.
//!
//! `cargo fuzz` finds more; this keeps the bodies compiling and passing.

#[path = "../fuzz/bodies/uapi.rs"]
mod uapi_body;
#[path = "../fuzz/bodies/wire.rs"]
mod wire_body;

use proptest::collection::vec;
use proptest::prelude::*;
use uapi_body::uapi;
use wire_body::wire;

/// Generates messages with a valid type and length, and runs of TCP segments.
fn nearly_valid() -> impl Strategy<Value = Vec<u8>> {
    let handshake = (1_u8..=4, vec(any::<u8>(), 200)).prop_map(|(kind, mut bytes)| {
        let length = [148, 92, 64, 96][usize::from(kind - 1)];
        bytes.truncate(length + 1);
        bytes[..5].copy_from_slice(&[kind / 4, kind, 0, 0, 0]);
        bytes
    });
    // Consecutive TCP segments of 103 bytes, with random corruption.
    let segments = (1_u8..5, vec(any::<u8>(), 12)).prop_map(|(count, noise)| {
        let mut bytes = vec![83];
        for number in 0..count {
            let mut packet = vec![0; 103];
            packet[..10].copy_from_slice(&[0x45, 0, 0, 103, 0, number, 0x40, 0, 64, 6]);
            packet[20..34].copy_from_slice(&[0, 1, 0, 2, 0, 0, 0, number * 63, 0, 0, 0, 1, 0x50, 0x10]);
            for pair in noise.chunks(3).filter(|pair| pair[0] % 4 == number) {
                packet[usize::from(pair[1]) % 103] = pair[2];
            }
            bytes.extend(packet);
        }
        bytes
    });
    prop_oneof![handshake, segments]
}

proptest! {
    #[test]
    fn any_bytes_off_the_wire(bytes in vec(any::<u8>(), 0..600)) {
        wire(&bytes);
    }

    #[test]
    fn bytes_near_to_messages(bytes in nearly_valid()) {
        wire(&bytes);
    }

    #[test]
    fn any_text(text in "\\PC{0,100}") {
        uapi(&text);
    }

    #[test]
    fn lines_near_to_settings(text in "set=1\n((public_key|allowed_ip|endpoint|remove)=[-0-9a-f:./\\[\\]]{0,64}\n){0,5}") {
        uapi(&text);
    }
}
