//! Sends random frames and bytes.

use super::rig::{Rig, soon};
use crate::{calls::Calls, json::Schema};
use http::Extensions;
use proptest::{collection::vec, option, prelude::*, sample::select};
use serde_json::{Value, json};
use shoal_api::access::TABLE;
use std::sync::{Arc, LazyLock};
use tokio::{io::AsyncWriteExt as _, runtime::Builder, sync::mpsc};

/// Keeps the schema loaded between cases.
static SCHEMA: LazyLock<Arc<Schema>> = LazyLock::new(Schema::shared);

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        let key = select(&["spec", "name", "labels", "version", "start", "reference"]);
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            vec((key, inner), 0..3).prop_map(Value::from_iter)
        ]
    })
}

/// Generates a frame for any RPC, with random values in its request's fields.
fn frame() -> impl Strategy<Value = Value> {
    let fields = vec((0..8_usize, value()), 0..3);
    (0..4, select(TABLE), option::of(fields), any::<[bool; 3]>()).prop_map(|(id, row, fields, [starts, ack, cancel])| {
        let name = row.0.trim_start_matches("/shoal.v1.");
        let input = SCHEMA.method(name).unwrap().input();
        let named = |(index, value)| Some((input.fields().nth(index)?.json_name().to_owned(), value));
        let message = fields.map(|fields| Value::from_iter(fields.into_iter().filter_map(named)));
        json!({"id": id, "call": starts.then_some(name), "message": message, "ack": ack, "cancel": cancel})
    })
}

proptest! {
    #[test]
    fn any_frames_get_well_formed_replies(frames in vec(prop_oneof![4 => frame(), 1 => value()], 0..12)) {
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            let rig = Rig::new();
            let (output, mut replies) = mpsc::channel(64);
            let mut calls = Calls::new(rig.dashboard.routes.clone(), Extensions::new(), output);
            for frame in frames.into_iter().flat_map(serde_json::from_value) {
                soon(calls.handle(frame)).await;
                tokio::task::yield_now().await;
            }
            drop(calls);
            while let Some(reply) = soon(replies.recv()).await {
                let reply: Value = serde_json::from_str(&reply).unwrap();
                assert!(reply["id"].is_u64() && reply["error"]["code"] != "ERROR_CODE_INTERNAL", "{reply}");
            }
        });
    }

    #[test]
    fn any_bytes_end_only_their_own_socket(bytes in vec(any::<u8>(), 0..200)) {
        LazyLock::force(&SCHEMA);
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            let rig = Rig::new();
            let mut broken = rig.log_in().await;
            let mut other = rig.log_in().await;
            broken.0.get_mut().write_all(&bytes).await.unwrap();
            broken.0.get_mut().shutdown().await.unwrap();
            assert_eq!(broken.receive().await, Value::Null);
            assert_eq!(other.ask(json!({"id": 1, "call": "Users/WhoAmI"})).await, json!({"id": 1, "message": {}}));
        });
    }
}
