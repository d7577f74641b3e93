//! Logins, calls, flow control and limits.

use super::rig::{Browser, Rig, TUNNEL, soon};
use crate::{
    calls::{MAX_CALLS, WINDOW},
    quota::Quota,
    session::{MAX_FRAME_BYTES, MAX_LOGIN_BYTES},
};
use futures::{SinkExt as _, StreamExt as _};
use prost_reflect::prost::Message as _;
use serde_json::{Value, json};
use shoal_api::v1;
use tonic::Status;

fn watch(id: usize) -> Value {
    json!({"id": id, "call": "Watch/Watch"})
}

fn resync(bytes: usize) -> v1::WatchResponse {
    v1::WatchResponse {
        response: Some(v1::watch_response::Response::Resync(v1::Resync {
            reason: "x".repeat(bytes),
        })),
    }
}

fn code(frame: &Value) -> &str {
    frame["error"]["code"]
        .as_str()
        .unwrap_or_default()
        .trim_start_matches("ERROR_CODE_")
}

#[tokio::test]
async fn a_failed_login_closes_the_socket() {
    let rig = Rig::new();
    let mut tabs = Vec::new();
    for _ in 0..Quota::SessionsOf(String::new()).limit() {
        tabs.push(rig.log_in().await);
    }
    for (frame, expected) in [
        (json!({"token": "wrong"}), "UNAUTHENTICATED"),
        (json!({"token": "valid"}), "BUSY"),
        (watch(1), "INVALID"),
        (json!({"token": "x".repeat(MAX_LOGIN_BYTES)}), ""),
    ] {
        let mut browser = Browser::open(rig.connect(TUNNEL)).await;
        assert_eq!(code(&browser.ask(frame).await), expected);
        assert_eq!(browser.ask(json!({"token": "valid"})).await, Value::Null);
    }
}

#[tokio::test]
async fn every_write_has_a_gate_that_refuses_unconfirmed_losses() {
    let mut rig = Rig::new();
    let mut browser = rig.log_in().await;
    let loss = json!({"code": "database-shared", "subject": "data"});
    for (id, accepted) in [vec![], vec![loss]].into_iter().enumerate() {
        browser
            .send(json!({"id": id, "call": "Control/ScaleServices", "accepted": accepted}))
            .await;
        let call = rig.next_call().await;
        let bytes = call.request.metadata().get_bin("shoal-gate-bin").unwrap();
        let gate = v1::ReviewGate::decode(bytes.to_bytes().unwrap()).unwrap();
        assert_eq!(gate.refuses(), v1::FindingLevel::Loss);
        let found = gate
            .accepted
            .iter()
            .map(|loss| json!({"code": loss.code, "subject": loss.subject}));
        assert_eq!(Vec::from_iter(found), accepted);
        drop(call);
        assert_eq!(browser.receive().await, json!({"id": id, "end": true}));
    }
}

#[tokio::test]
async fn calls_use_the_json_mapping_and_free_their_ids() {
    let mut rig = Rig::new();
    let mut browser = rig.log_in().await;
    browser
        .send(json!({"id": 1, "call": "Users/Invite", "message": {"lifetimeSeconds": "7"}}))
        .await;
    let mut call = rig.next_call().await;
    assert_eq!(
        call.receive::<v1::CreateTokenRequest>()
            .await
            .unwrap()
            .lifetime_seconds,
        7
    );
    assert_eq!(call.receive::<()>().await, None);
    call.send(&v1::IssuedToken {
        expires_at: 9,
        ..v1::IssuedToken::default()
    })
    .await;
    drop(call);
    assert_eq!(
        browser.receive().await,
        json!({"id": 1, "message": {"expiresAt": "9"}})
    );
    assert_eq!(browser.receive().await, json!({"id": 1, "end": true}));
    browser.send(json!({"id": 1, "ack": true})).await;
    browser.send(watch(1)).await;
    rig.next_call()
        .await
        .responses
        .try_send(Err(Status::permission_denied("")))
        .unwrap();
    assert_eq!(code(&browser.receive().await), "FORBIDDEN");
    assert_eq!(
        code(&browser.ask(json!({"id": 1, "call": "No/Such"})).await),
        "UNSUPPORTED"
    );
    let unknown_field = json!({"id": 1, "call": "Watch/Watch", "message": {"x": 1}});
    assert_eq!(code(&browser.ask(unknown_field).await), "INVALID");
    assert_eq!(
        soon(browser.0.next()).await.unwrap().unwrap(),
        r#"{"ping":true}"#.into()
    );
}

#[tokio::test]
async fn a_client_stream_fails_when_its_handler_stops_reading() {
    let mut rig = Rig::new();
    let mut browser = rig.log_in().await;
    browser
        .send(json!({"id": 1, "call": "Exec/Run", "message": {"start": {}}}))
        .await;
    browser.send(json!({"id": 1, "message": {"stdin": "bHM="}})).await;
    let mut call = rig.next_call().await;
    call.receive::<v1::ExecRequest>().await.unwrap();
    assert_eq!(
        call.receive::<v1::ExecRequest>().await.unwrap().request,
        Some(v1::exec_request::Request::Stdin("ls".into()))
    );
    for _ in 0..6 {
        browser
            .send(json!({"id": 1, "message": {"stdin": "A".repeat(1_000_000)}}))
            .await;
    }
    assert_eq!(code(&browser.receive().await), "BUSY");
    soon(call.responses.closed()).await;
}

#[tokio::test]
async fn a_call_waits_for_acknowledgements_without_blocking_others() {
    let mut rig = Rig::new();
    let mut browser = rig.log_in().await;
    browser.send(watch(1)).await;
    // An acknowledgement in advance does not widen the window.
    browser.send(json!({"id": 1, "ack": true})).await;
    browser.send(watch(2)).await;
    let first = rig.next_call().await;
    let second = rig.next_call().await;
    for _ in 0..WINDOW {
        first.send(&resync(20_000)).await;
        assert_eq!(browser.receive().await["id"], 1);
    }
    first.send(&resync(1)).await;
    second.send(&resync(1)).await;
    assert_eq!(browser.receive().await["id"], 2);
    assert_eq!(browser.ask(json!({"id": 1, "ack": true})).await["id"], 1);
    browser.send(json!({"id": 1, "cancel": true})).await;
    soon(first.responses.closed()).await;
    drop(browser);
    soon(second.responses.closed()).await;
}

#[tokio::test]
async fn a_client_that_stops_reading_is_not_buffered_for_and_can_be_revoked() {
    let mut rig = Rig::new();
    let mut browser = rig.log_in().await;
    browser.send(watch(1)).await;
    let call = rig.next_call().await;
    let mut taken = 0;
    let ack = json!({"id": 1, "ack": true});
    for _ in 0..1000 {
        taken += usize::from(
            call.responses
                .try_send(Ok(resync(16_000).encode_to_vec().into()))
                .is_ok(),
        );
        browser.send(ack.clone()).await;
        tokio::task::yield_now().await;
    }
    assert!((5..20).contains(&taken), "{taken}");
    rig.revoked.cancel();
    soon(call.responses.closed()).await;
    soon(async { while browser.0.send(ack.to_string().into()).await.is_ok() {} }).await;
}

#[tokio::test]
async fn calls_are_limited_and_a_protocol_violation_closes_the_socket() {
    let rig = Rig::new();
    for violation in [
        watch(0),
        json!({"id": -1}),
        json!({"id": 99, "message": "x".repeat(MAX_FRAME_BYTES)}),
    ] {
        let mut browser = rig.log_in().await;
        for id in 0..=MAX_CALLS {
            browser.send(watch(id)).await;
        }
        let refusal = browser.receive().await;
        assert_eq!((&refusal["id"], code(&refusal)), (&json!(MAX_CALLS), "BUSY"));
        assert_eq!(browser.ask(violation).await, Value::Null);
    }
}
