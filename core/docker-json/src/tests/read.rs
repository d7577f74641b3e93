//! Reads service specs as Docker's clients send them.

use crate::{
    Fields, ReadError,
    container::{self, mount},
    service::spec,
};
use serde_json::{Value, json};
use shoal_core::model::{
    ContainerSpec, CpuNanos, HealthTest, Mode, MountSource, NetworkMode, STACK_LABEL, ServiceSpec,
};
use std::collections::BTreeMap;

fn read(body: Value) -> Result<ServiceSpec, ReadError> {
    let networks =
        [("id1", "back"), ("id2", "st_default")].map(|(id, name)| (id.to_owned(), name.to_owned()));
    spec::read(Fields::new("", body).unwrap(), &networks.into())
}

fn read_container(body: Value) -> ContainerSpec {
    container::read(Fields::new("ContainerSpec", body).unwrap()).unwrap()
}

#[test]
fn parses_docker_service_create() {
    let body = json!({
        "Name": "web", "Labels": {}, "TaskTemplate": {
            "ContainerSpec": {"Image": "bench:1@sha256:00", "Args": ["sh"], "Init": false, "DNSConfig": {}},
            "Resources": {"Limits": {"NanoCPUs": 500_000_000}, "Reservations": {}}, "Placement": {"Constraints": ["node.role==manager"]},
            "Networks": [{"Target": "id1"}], "ForceUpdate": 0, "RestartPolicy": {"Condition": "on-failure", "MaxAttempts": 3},
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "EndpointSpec": {"Mode": "vip", "Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]},
    });
    let spec = read(body).unwrap();
    assert_eq!(
        (spec.name.as_str(), spec.mode),
        ("web", Mode::Replicated { replicas: 2 })
    );
    assert_eq!(spec.task.container.image, "bench:1");
    assert_eq!(spec.task.container.image_digest.as_deref(), Some("sha256:00"));
    assert_eq!(spec.task.container.limits.cpu, Some(CpuNanos(500_000_000)));
    assert_eq!(spec.task.networks[0].network, "back");
    assert_eq!(spec.task.restart.max_attempts, Some(3));
    assert_eq!((spec.ports[0].target, spec.ports[0].published), (80, 8080));
}

#[test]
fn stack_service_keeps_ids_of_foreign_networks() {
    for (target, expect) in [("id1", "id1"), ("id2", "st_default"), ("other", "other")] {
        let spec = read(json!({
            "Labels": {STACK_LABEL: "st"}, "TaskTemplate": {"Networks": [{"Target": target}]},
        }));
        assert_eq!(spec.unwrap().task.networks[0].network, expect);
    }
    let host = read(json!({"TaskTemplate": {"Networks": [{"Target": "host"}]}})).unwrap();
    assert_eq!(host.task.container.network, NetworkMode::Host);
}

#[test]
fn falls_back_to_legacy_networks_field() {
    let names = |template: Value| {
        let body = json!({"TaskTemplate": template, "Networks": [{"Target": "id1"}]});
        let uses = read(body).unwrap().task.networks.into_iter();
        uses.map(|used| used.network).collect::<Vec<_>>()
    };
    assert_eq!(names(json!({})), ["back"]);
    assert_eq!(names(json!({"Networks": [{"Target": "id2"}]})), ["st_default"]);
    assert!(names(json!({"Networks": []})).is_empty());
}

#[test]
fn errors_name_the_unsupported_field() {
    for (body, expect) in [
        (
            json!({"TaskTemplate": {"PluginSpec": {"Name": "x"}}}),
            "TaskTemplate.PluginSpec is not supported by Shoal",
        ),
        (
            json!({"TaskTemplate": {"LogDriver": {"Name": "syslog"}}}),
            "TaskTemplate.LogDriver.Name \"syslog\" is not supported by Shoal",
        ),
        (
            json!({"Mode": {"Replicated": {"Replicas": "x"}}}),
            "Mode.Replicated.Replicas: ",
        ),
        (
            json!({"EndpointSpec": {"Mode": "lvs"}}),
            "EndpointSpec.Mode: expected vip, dnsrr, found \"lvs\"",
        ),
        (
            json!({"TaskTemplate": {"ContainerSpec": {"Privileges": {"CredentialSpec": {"Config": "x"}}}}}),
            "TaskTemplate.ContainerSpec.Privileges.CredentialSpec is not supported by Shoal",
        ),
    ] {
        let error = read(body).unwrap_err();
        assert!(error.to_string().starts_with(expect), "{error:?}");
    }
}

#[test]
fn parses_payloads_hosts_and_health_check() {
    let container = read_container(json!({
        "Secrets": [{"File": {"Name": "s1", "UID": "7", "GID": "0", "Mode": 292}, "SecretID": "id", "SecretName": "st_s1"}],
        "Configs": [{"File": {"Name": "c1"}, "ConfigID": "id", "ConfigName": "c1"}],
        "Hosts": ["10.0.0.1 a b"],
        "Env": ["A=b=c", "HOME"],
        "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 1_000_000_000, "Timeout": 0, "Retries": 2},
        "Ulimits": [{"Name": "nofile", "Soft": 5, "Hard": -1}],
    }));
    let targets: Vec<&str> = container
        .payloads
        .iter()
        .map(|used| used.target.as_str())
        .collect();
    assert_eq!(targets, ["/run/secrets/s1", "/c1"]);
    assert_eq!(
        (container.payloads[0].uid, container.payloads[1].mode),
        (7, 0o444)
    );
    assert_eq!(container.extra_hosts.len(), 2);
    assert_eq!(
        container.env,
        BTreeMap::from([("A".to_owned(), "b=c".to_owned())])
    );
    let health = container.health.unwrap();
    assert_eq!(health.test, Some(HealthTest::CmdShell("true".to_owned())));
    assert_eq!((health.timeout, health.retries), (None, Some(2)));
    assert_eq!(container.ulimits["nofile"].hard, u64::MAX);
}

#[test]
fn mounts_of_every_kind() {
    for (body, expect) in [
        (
            json!({"Type": "bind", "Source": "/a", "Target": "/b"}),
            MountSource::bind("/a", false),
        ),
        (
            json!({"Type": "volume", "Source": "v", "Target": "/b"}),
            MountSource::volume(Some("v".to_owned()), false),
        ),
        (
            json!({"Type": "tmpfs", "Target": "/b"}),
            MountSource::Tmpfs {
                size: None,
                mode: None,
            },
        ),
    ] {
        let mount = mount::read(Fields::new("", body).unwrap()).unwrap();
        assert_eq!((mount.source, mount.target.as_str()), (expect, "/b"));
    }
    let invalid = mount::read(Fields::new("", json!({"Type": "npipe"})).unwrap()).unwrap_err();
    assert_eq!(invalid.to_string(), "Type \"npipe\" is not supported by Shoal");
}
