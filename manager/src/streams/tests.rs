//! Tests of the broker without a network. The tests act as both ends of each stream.

use super::*;
use shoal_api::v1::{ExecStreamRequest, stream_request::Request};
use shoal_core::model::{IdGen, NodeId};
use std::time::Duration;

fn exec() -> Request {
    Request::Exec(ExecStreamRequest::default())
}

#[tokio::test]
async fn node_without_session_fails_immediately() {
    let broker = StreamBroker::new(IdGen::from_number(1));
    let node = NodeId::mint(&mut IdGen::from_number(2));
    let error = broker.open(&node, exec()).await.err();
    assert_eq!(error, Some(OpenStreamError::NotConnected { node: node.clone() }));
    drop(broker.requests_for(&node));
    let error = broker.open(&node, exec()).await.err();
    assert_eq!(error, Some(OpenStreamError::NotConnected { node }));
}

#[tokio::test]
async fn times_out_if_node_does_not_dial_back() {
    let dial_timeout = Duration::from_millis(10);
    let broker = StreamBroker::with_timeout(IdGen::from_number(1), dial_timeout);
    let node = NodeId::mint(&mut IdGen::from_number(2));
    let mut requests = broker.requests_for(&node);
    let error = broker.open(&node, exec()).await.err();
    assert_eq!(error, Some(OpenStreamError::Timeout { node, dial_timeout }));
    let request = requests.recv().await.unwrap();
    assert_eq!(request.stream.len(), 25);
}

#[tokio::test]
async fn rejects_requests_beyond_the_limit() {
    let broker = StreamBroker::new(IdGen::from_number(1));
    let node = NodeId::mint(&mut IdGen::from_number(2));
    let _requests = broker.requests_for(&node);
    let mut waiting: Vec<_> = (0..256).map(|_| Box::pin(broker.open(&node, exec()))).collect();
    for open in &mut waiting {
        assert!(futures::poll!(open).is_pending());
    }
    let error = broker.open(&node, exec()).await.err();
    assert_eq!(error, Some(OpenStreamError::Busy { node: node.clone() }));
}

#[tokio::test]
async fn repeats_request_to_next_session() {
    let broker = StreamBroker::new(IdGen::from_number(1));
    let [node, other] = [2, 3].map(|seed| NodeId::mint(&mut IdGen::from_number(seed)));
    let mut lost = broker.requests_for(&node);
    let mut open = Box::pin(broker.open(&node, exec()));
    assert!(futures::poll!(&mut open).is_pending());
    let request = lost.try_recv().unwrap();
    let unrelated = broker.requests_for(&other);
    let mut next = broker.requests_for(&node);
    let repeated = tokio::select! {
        repeated = next.recv() => repeated,
        _ = &mut open => None,
    };
    assert_eq!(repeated, Some(request));
    assert!(unrelated.is_empty());
    drop(open);
    assert!(broker.requests_for(&node).is_empty());
}

#[tokio::test]
async fn cancelled_open_leaves_no_pending_stream() {
    let broker = StreamBroker::new(IdGen::from_number(1));
    let node = NodeId::mint(&mut IdGen::from_number(2));
    let mut requests = broker.requests_for(&node);
    let mut open = Box::pin(broker.open(&node, exec()));
    assert!(futures::poll!(&mut open).is_pending());
    let stream = requests.recv().await.unwrap().stream;
    assert!(broker.is_pending(&stream));
    drop(open);
    assert!(!broker.is_pending(&stream));
}
