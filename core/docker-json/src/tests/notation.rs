//! A service spec comes back as the client sent it, and stays correct when the spec changes.

use super::{fixture, read_spec};
use crate::{
    Dialect,
    service::{self, notation, spec},
};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use shoal_core::model::{Mode, Service, ServiceSpec};
use std::collections::BTreeMap;

fn shown(spec: &ServiceSpec) -> Value {
    spec::write_resolved(spec, (&[], &[]), "", Dialect::Engine)
}

fn sent(body: Value) -> ServiceSpec {
    notation::read(body, &BTreeMap::new()).unwrap()
}

/// Generates an object with the `required` keys and some of the `optional` ones.
fn object(required: Value, optional: Vec<(&'static str, BoxedStrategy<Value>)>) -> BoxedStrategy<Value> {
    let entries: Vec<_> = optional
        .into_iter()
        .map(|(key, value)| (Just(key), proptest::option::of(value)))
        .collect();
    let build = move |entries: Vec<(&str, Option<Value>)>| {
        let mut object = required.clone();
        for (key, value) in entries {
            if let Some(value) = value {
                object[key] = value;
            }
        }
        object
    };
    entries.prop_map(build).boxed()
}

fn one_of(choices: &Value) -> BoxedStrategy<Value> {
    select(choices.as_array().unwrap().clone()).boxed()
}

/// Generates a non-empty list of the choices, in any order and with repetitions.
fn list_of(choices: &Value) -> BoxedStrategy<Value> {
    vec(one_of(choices), 1..5).prop_map(Value::from).boxed()
}

fn container() -> BoxedStrategy<Value> {
    let file = |name: &str, mode: u32| json!({"Name": name, "UID": "0", "GID": "07", "Mode": mode});
    let secret = |name: &str, file| json!({"SecretID": name, "SecretName": name, "File": file});
    let privileges = json!({"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false});
    let optional = vec![
        ("Image", one_of(&json!(["a", "a:1@sha256:00", "a@sha256:00"]))),
        ("Env", list_of(&json!(["Z=1", "A=", "A=2", "BARE"]))),
        ("Hosts", list_of(&json!(["10.0.0.1  a b", "::1 c"]))),
        ("CapabilityAdd", list_of(&json!(["sys_time", "CAP_CHOWN"]))),
        ("Labels", one_of(&json!([{"a": ""}, {"Type": "UPPER", "b": "0"}]))),
        ("Init", one_of(&json!([true, false]))),
        ("StopGracePeriod", one_of(&json!([0, 10_000_000_000_u64]))),
        ("DNSConfig", one_of(&json!([{}, {"Options": ["ndots:2"]}]))),
        (
            "Healthcheck",
            one_of(&json!([{}, {"Test": ["NONE"]}, {"Test": ["CMD-SHELL", "a", "b"], "Retries": 1}])),
        ),
        ("Privileges", one_of(&json!([privileges]))),
        (
            "Ulimits",
            list_of(
                &json!([{"Name": "nproc", "Soft": 0, "Hard": -1}, {"Name": "core", "Soft": 1, "Hard": 2}]),
            ),
        ),
        (
            "Secrets",
            list_of(&json!([
                secret("s", file("/run/secrets/s", 0)),
                secret("s", file("t", 0o600))
            ])),
        ),
        (
            "Mounts",
            list_of(&json!([
                {"Type": "bind", "Source": "/a/", "Target": "/a", "BindOptions": {"Propagation": "slave"}},
                {"Type": "bind", "Source": "/a/", "Target": "/a", "BindOptions": {"Propagation": "rprivate"}},
                {"Type": "volume", "Source": "v", "Target": "/a", "VolumeOptions": {}},
                {"Type": "tmpfs", "Source": "x", "Target": "/t", "TmpfsOptions": {"Mode": 448}},
            ])),
        ),
    ];
    object(json!({"Image": "a:1", "Isolation": "default"}), optional)
}

/// Generates specs in the form in which Docker returns them.
fn docker_spec() -> impl Strategy<Value = Value> {
    let networks = || list_of(&json!([{"Target": "b"}, {"Target": "a", "Aliases": ["y", "x"]}]));
    let task = vec![
        ("ContainerSpec", container()),
        ("ForceUpdate", one_of(&json!([1, u64::MAX]))),
        ("Networks", networks()),
        (
            "Resources",
            one_of(&json!([{}, {"Limits": {}, "Reservations": {}}, {"Limits": {"Pids": 3}}])),
        ),
        (
            "RestartPolicy",
            one_of(&json!([
                {"Condition": "any", "MaxAttempts": 0},
                {"Condition": "none", "MaxAttempts": 2, "Delay": 0, "Window": 0},
            ])),
        ),
        ("Placement", one_of(&json!([{}, {"Constraints": ["a != b"]}]))),
        (
            "LogDriver",
            one_of(&json!([{}, {"Name": "none"}, {"Name": "local", "Options": {"max-size": "1m"}}])),
        ),
    ];
    let base = json!({"ContainerSpec": {"Image": "a:1", "Isolation": "default"}, "ForceUpdate": 0, "Runtime": "container"});
    let update = || {
        let base =
            json!({"Parallelism": 1, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"});
        object(
            base,
            vec![
                ("Parallelism", one_of(&json!([0, 2]))),
                ("Monitor", one_of(&json!([5_000_000_000_u64, 7]))),
                ("MaxFailureRatio", one_of(&json!([0.2, 0.1234]))),
            ],
        )
    };
    let ports = list_of(&json!([
        {"Protocol": "udp", "TargetPort": 53, "PublishMode": "host"},
        {"Name": "http", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"},
    ]));
    let required =
        json!({"Name": "web", "Labels": {}, "Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": base});
    object(
        required,
        vec![
            ("TaskTemplate", object(base, task)),
            ("Labels", one_of(&json!([{"a": ""}, {"b": "c"}]))),
            (
                "Mode",
                one_of(&json!([{"Global": {}}, {"Replicated": {"Replicas": 3}}])),
            ),
            ("UpdateConfig", update()),
            ("RollbackConfig", update()),
            (
                "EndpointSpec",
                object(json!({"Mode": "vip"}), vec![("Ports", ports)]),
            ),
            ("Networks", networks()),
        ],
    )
}

proptest! {
    #[test]
    fn a_spec_comes_back_as_sent(body in docker_spec()) {
        let mut spec = sent(body.clone());
        spec.task.container.image_digest.get_or_insert("sha256:11".to_owned());
        prop_assert_eq!(shown(&spec), body);
    }

    /// Whatever has changed since the request, the JSON describes the current spec.
    #[test]
    fn a_changed_spec_is_shown_correctly(first in docker_spec(), second in docker_spec()) {
        let current = ServiceSpec { docker_spec: sent(first).docker_spec, ..sent(second) };
        let mut found = read_spec(shown(&current)).unwrap();
        found.docker_spec.clone_from(&current.docker_spec);
        // Both notations are equivalent to the image's health check and the digest that the tag had.
        let container = &mut found.task.container;
        let expected = &current.task.container;
        if container.health.clone().unwrap_or_default() == expected.health.clone().unwrap_or_default() {
            container.health.clone_from(&expected.health);
        }
        if container.image_digest.is_none() {
            container.image_digest.clone_from(&expected.image_digest);
        }
        prop_assert_eq!(found, current);
    }
}

#[test]
fn zero_values_are_omitted_and_enums_spelled_out() {
    let body = json!({
        "Name": "web", "Labels": null, "UpdateConfig": {"Delay": 0}, "EndpointSpec": {"Ports": [{"TargetPort": 1, "Protocol": "UDP"}]},
        "TaskTemplate": {"RestartPolicy": {}, "Networks": [{"Target": "back", "Aliases": []}], "ContainerSpec": {
            "Image": "a", "Args": [], "Labels": {}, "TTY": false, "User": "",
            "Mounts": [{"Source": "/a", "Target": "/b", "Consistency": "cached", "BindOptions": {"NonRecursive": false}}],
        }},
    });
    let names = BTreeMap::from([("id1".to_owned(), "back".to_owned())]);
    let spec = notation::read(body, &names).unwrap();
    assert_eq!(
        (spec.update.parallelism, spec.task.networks[0].network.as_str()),
        (0, "back")
    );
    let expected = json!({
        "Name": "web", "Labels": {}, "Mode": {"Replicated": {"Replicas": 1}},
        "UpdateConfig": {"Parallelism": 0, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"},
        "EndpointSpec": {"Mode": "vip", "Ports": [{"TargetPort": 1, "Protocol": "udp", "PublishMode": "ingress"}]},
        "TaskTemplate": {
            "RestartPolicy": {"Condition": "any", "MaxAttempts": 0}, "Networks": [{"Target": "id1"}],
            "ForceUpdate": 0, "Runtime": "container",
            "ContainerSpec": {"Image": "a", "Isolation": "default", "Mounts": [{"Type": "bind", "Source": "/a", "Target": "/b"}]},
        },
    });
    assert_eq!(
        serde_json::from_str::<Value>(&spec.docker_spec).unwrap(),
        expected
    );
}

#[test]
fn a_change_keeps_the_notation_of_the_rest() {
    let platforms = json!([{"Architecture": "arm64", "OS": "linux"}]);
    let mut spec = sent(json!({"Name": "web", "TaskTemplate": {
        "ContainerSpec": {"Image": "a", "Env": ["Z=1", "B=2", "A=3"], "Init": false},
        "Placement": {"Constraints": ["a==b"], "Platforms": platforms},
    }}));
    assert_eq!(spec.task.placement.selected_platforms[0].arch, "arm64");
    let mut expected = shown(&spec);
    spec.mode = Mode::Replicated { replicas: 4 };
    spec.task.container.env.insert("B".to_owned(), "9".to_owned());
    spec.task.placement.constraints.clear();
    expected["Mode"]["Replicated"]["Replicas"] = 4.into();
    expected["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["Z=1", "A=3", "B=9"]);
    expected["TaskTemplate"]["Placement"] = json!({"Platforms": platforms});
    let service = Service {
        spec,
        ..fixture("minimal", "service")
    };
    assert_eq!(service::write(&service, "", Dialect::Engine)["Spec"], expected);
}
