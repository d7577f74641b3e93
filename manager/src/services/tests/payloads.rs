//! Tests of secrets and configs: what administrators can read, and which node receives the contents.

use super::*;
use shoal_api::v1::{PayloadKind as Kind, payloads_client::PayloadsClient};
use shoal_core::model::{PayloadKind, PayloadSpec, PayloadUse};

fn create_request(kind: PayloadKind, name: &str, content: &[u8]) -> v1::CreatePayloadRequest {
    let seed = name.bytes().map(u64::from).sum();
    let spec = PayloadSpec {
        kind,
        name: name.to_owned(),
        labels: Labels::new(),
        template: false,
    };
    v1::CreatePayloadRequest {
        spec: Some(spec.into()),
        content: content.to_vec(),
        request_id: RequestId::mint(&mut IdGen::from_number(seed)).to_string(),
    }
}

fn payload_use(kind: PayloadKind, name: &str) -> PayloadUse {
    PayloadUse {
        kind,
        source: name.to_owned(),
        target: format!("/run/{name}"),
        uid: 0,
        gid: 0,
        mode: 0o400,
    }
}

fn service(payloads: Vec<PayloadUse>) -> v1::CreateServiceRequest {
    let container = ContainerSpec {
        image: "nginx:1".to_owned(),
        payloads,
        ..ContainerSpec::default()
    };
    let spec = ServiceSpec {
        name: "web".to_owned(),
        task: TaskSpec {
            container,
            ..TaskSpec::default()
        },
        mode: Mode::Replicated { replicas: 1 },
        ..ServiceSpec::default()
    };
    v1::CreateServiceRequest {
        spec: Some(spec.into()),
        ..v1::CreateServiceRequest::default()
    }
}

fn get(kind: Kind, reference: &str) -> v1::GetPayloadRequest {
    v1::GetPayloadRequest {
        kind: kind.into(),
        reference: reference.to_owned(),
    }
}

/// Fetches all payloads of a task, page by page.
async fn fetch(node: &mut PayloadsClient<Channel>, task: &str) -> Result<Vec<Vec<u8>>, ErrorCode> {
    let mut found = Vec::new();
    loop {
        let request = v1::GetTaskPayloadsRequest {
            task: task.to_owned(),
            skip: u32::try_from(found.len()).unwrap(),
        };
        let response = node.get_task_payloads(request).await;
        let part = response
            .map_err(|status| error_details(&status).code())?
            .into_inner();
        if part.payloads.is_empty() {
            return Ok(found);
        }
        found.extend(part.payloads.into_iter().map(|payload| payload.content));
    }
}

#[tokio::test]
async fn only_the_tasks_node_receives_contents() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let channel = admin(&manager, state.path()).await;
    let mut payloads = PayloadsClient::new(channel.clone());
    let secret = vec![1; 500 << 10];
    let config = vec![2; 1000 << 10];
    let request = create_request(PayloadKind::Secret, "key", &secret);
    let created = payloads
        .create_payload(request.clone())
        .await
        .unwrap()
        .into_inner();
    let again = payloads.create_payload(request).await.unwrap().into_inner();
    assert_eq!(created.id, again.id, "a retry creates nothing");
    payloads
        .create_payload(create_request(PayloadKind::Config, "conf", &config))
        .await
        .unwrap();

    let own = manager.client(&manager.credentials).await.unwrap();
    let mut session = Session::open(own.clone()).await;
    let uses = vec![
        payload_use(PayloadKind::Config, "conf"),
        payload_use(PayloadKind::Secret, "key"),
    ];
    let mut control = ControlClient::new(channel);
    control.create_service(service(uses)).await.unwrap();
    let task = session.task().await.task.unwrap().id;
    let mut node = PayloadsClient::new(own);
    assert_eq!(fetch(&mut node, &task).await, Ok(vec![config.clone(), secret]));
    let (_, other) = join_worker(&manager, 1).await;
    let found = fetch(&mut PayloadsClient::new(other), &task).await;
    assert_eq!(found, Err(ErrorCode::NotFound));
    assert_eq!(fetch(&mut payloads, &task).await, Err(ErrorCode::Forbidden));

    let shown = payloads
        .get_payload(get(Kind::Secret, "key"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (shown.content, shown.payload.unwrap().services),
        (None, vec!["web".to_owned()])
    );
    let shown = payloads
        .get_payload(get(Kind::Config, "conf"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(shown.content, Some(config));
    let version = shown.payload.unwrap().payload.unwrap().meta.unwrap().version;
    let removal = v1::RemovePayloadRequest {
        kind: Kind::Secret.into(),
        reference: "key".to_owned(),
        request_id: String::new(),
    };
    let details = error_details(&payloads.remove_payload(removal).await.unwrap_err());
    assert_eq!(details.code(), ErrorCode::InUse);

    let update = v1::UpdatePayloadRequest {
        kind: Kind::Config.into(),
        reference: "conf".to_owned(),
        version,
        content: Some(b"new".to_vec()),
        ..v1::UpdatePayloadRequest::default()
    };
    let updated = payloads.update_payload(update).await.unwrap().into_inner();
    assert_eq!(updated.services, ["web"]);
    let until_denied = async { while fetch(&mut node, &task).await.is_ok() {} };
    timeout(TEST_TIMEOUT, until_denied).await.unwrap();
    manager.stop().await;
}

#[tokio::test]
async fn size_errors_state_the_limit() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut payloads = PayloadsClient::new(admin(&manager, state.path()).await);
    for (kind, size, expect) in [
        (
            PayloadKind::Secret,
            (500 << 10) + 1,
            "expected at most 500 KiB, found 512001 bytes",
        ),
        (
            PayloadKind::Config,
            (1000 << 10) + 1,
            "expected at most 1000 KiB, found 1024001 bytes",
        ),
        (PayloadKind::Secret, 0, "a secret cannot be empty"),
    ] {
        let error = payloads
            .create_payload(create_request(kind, "a", &vec![0; size]))
            .await
            .unwrap_err();
        let details = error_details(&error);
        assert_eq!(
            (details.message.as_str(), details.field.as_str()),
            (expect, "content")
        );
    }
    let list = |kind: Kind| v1::ListPayloadsRequest { kind: kind.into() };
    for name in ["b", "a"] {
        payloads
            .create_payload(create_request(PayloadKind::Config, name, name.as_bytes()))
            .await
            .unwrap();
    }
    let found = payloads
        .list_payloads(list(Kind::Config))
        .await
        .unwrap()
        .into_inner();
    let names = found
        .payloads
        .into_iter()
        .map(|it| it.payload.unwrap().spec.unwrap().name);
    assert_eq!(names.collect::<Vec<_>>(), ["a", "b"]);
    let found = payloads
        .list_payloads(list(Kind::Secret))
        .await
        .unwrap()
        .into_inner();
    assert!(found.payloads.is_empty());
    let error = payloads.list_payloads(list(Kind::Unspecified)).await.unwrap_err();
    assert_eq!(error_details(&error).field, "kind");
    manager.stop().await;
}
