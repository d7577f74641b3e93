//! Runs the fuzz bodies with random input and with mutations of valid input.
//!
//! `cargo fuzz` finds more; this keeps the bodies compiling and passing.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../fuzz/bodies/frame.rs"]
mod frame_body;
#[path = "../fuzz/bodies/question.rs"]
mod question_body;

use frame_body::frames;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use question_body::question;
use shoal_overlay_net::message::{GroupNames, Request, Update, encode_frame};

/// An A query for `tasks.web`, with EDNS.
const QUESTION: &[u8] =
    b"\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x01\x05tasks\x03web\x00\x00\x01\x00\x01\
    \x00\x00\x29\x10\x00\x00\x00\x00\x00\x00\x00";

/// Returns the frames of an update and an exit request.
fn valid_frames() -> Vec<u8> {
    let group = GroupNames {
        network: "blue".parse().unwrap(),
        records: vec![("web".parse().unwrap(), vec!["10.0.0.1".parse().unwrap()])],
    };
    let update = Update {
        number: 7,
        last: true,
        pools: Some(vec!["10.0.0.0/8".parse().unwrap()]),
        networks: vec![("blue".parse().unwrap(), Some(false))],
        groups: vec![
            ("g".parse().unwrap(), Some(group)),
            ("gone".parse().unwrap(), None),
        ],
        ..Update::default()
    };
    let mut bytes = encode_frame(&Request::Update(update)).unwrap();
    bytes.extend(encode_frame(&Request::End).unwrap());
    bytes
}

/// Changes a few bytes and may truncate the input.
fn damaged(bytes: impl Into<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let bytes: Vec<u8> = bytes.into();
    let changes = vec((any::<Index>(), any::<u8>()), 0..6);
    (changes, 0_usize..20).prop_map(move |(changes, missing)| {
        let mut bytes = bytes.clone();
        for (index, byte) in changes {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        bytes.truncate(bytes.len() - missing.saturating_sub(10));
        bytes
    })
}

proptest! {
    #[test]
    fn any_bytes_of_a_container(bytes in vec(any::<u8>(), 0..600)) {
        question(&bytes);
    }

    #[test]
    fn a_question_with_other_bytes(bytes in damaged(QUESTION)) {
        question(&bytes);
    }

    #[test]
    fn any_bytes_on_the_socket(bytes in vec(any::<u8>(), 0..300)) {
        frames(&bytes);
    }

    /// Prefixes the bytes with their length, because random bytes almost never start with a valid one.
    #[test]
    fn any_bytes_in_a_frame(content in vec(any::<u8>(), 0..300)) {
        let mut bytes = u32::try_from(content.len()).unwrap().to_le_bytes().to_vec();
        bytes.extend(content);
        frames(&bytes);
    }

    #[test]
    fn an_update_with_other_bytes(bytes in damaged(valid_frames())) {
        frames(&bytes);
    }
}
