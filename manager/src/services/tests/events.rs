//! Tests of user-facing events: time ranges, resuming and invalid filters.

use super::*;
use shoal_api::v1::events_response::Response as EventsMessage;

/// Reads a finite stream and returns its events as `TYPE NAME ACTION`, with the last position.
async fn read(
    watch: &mut WatchClient<Channel>,
    request: v1::EventsRequest,
) -> (Vec<String>, Option<v1::Position>) {
    let mut stream = watch.events(request).await.unwrap().into_inner();
    let mut events = Vec::new();
    let mut position = None;
    loop {
        let response = timeout(TEST_TIMEOUT, stream.message()).await.unwrap().unwrap();
        match response.unwrap().response.unwrap() {
            EventsMessage::Events(batch) => {
                let line = |event: &v1::ClusterEvent| {
                    let name = event.attributes.get("name").cloned().unwrap_or_default();
                    format!("{} {name} {}", event.r#type, event.action)
                };
                events.extend(batch.events.iter().map(line));
                position = batch.position.or(position);
            }
            EventsMessage::Lost(lost) => panic!("{lost:?}"),
            EventsMessage::End(_) => return (events, position),
        }
    }
}

#[tokio::test]
async fn events_since_a_time_and_from_a_position_on() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let channel = admin(&manager, state.path()).await;
    let mut control = ControlClient::new(channel.clone());
    let mut watch = WatchClient::new(channel);
    let all = |resume: Option<v1::Position>| v1::EventsRequest {
        resume,
        since: Some(0),
        until: Some(now().0),
        filters: [("type", "service"), ("type", "task")]
            .map(|(key, value)| v1::EventFilter {
                key: key.to_owned(),
                value: value.to_owned(),
            })
            .into(),
    };
    control.create_service(create("web", "a")).await.unwrap();
    // Wait for two events, since the service's task is created by a later log entry than the service.
    let mut live = watch
        .events(v1::EventsRequest {
            until: None,
            ..all(None)
        })
        .await
        .unwrap()
        .into_inner();
    let mut seen = Vec::new();
    while seen.len() < 2 {
        let response = timeout(TEST_TIMEOUT, live.message()).await.unwrap().unwrap();
        if let Some(EventsMessage::Events(batch)) = response.unwrap().response {
            seen.extend(batch.events.into_iter().map(|event| event.action));
        }
    }
    let (first, position) = read(&mut watch, all(None)).await;
    assert_eq!(first, ["service web create", "task web.1 create"]);
    let named = v1::CreateServiceRequest {
        spec: Some(spec("db", "a", 0)),
        ..v1::CreateServiceRequest::default()
    };
    control.create_service(named).await.unwrap();
    let (next, _) = read(&mut watch, all(position)).await;
    assert_eq!(next, ["service db create"]);

    let misspelt = v1::EventsRequest {
        filters: vec![v1::EventFilter {
            key: "type".to_owned(),
            value: "container".to_owned(),
        }],
        ..v1::EventsRequest::default()
    };
    let details = error_details(&watch.events(misspelt).await.unwrap_err());
    assert_eq!(
        (details.code(), details.field.as_str()),
        (ErrorCode::Invalid, "filter")
    );
    manager.stop().await;
}
