//! Writes service specs and reads them back, as a Docker client's update does.

use super::{fixture, read_spec};
use crate::{Dialect, service};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_core::model::Service;

/// A spec is unchanged after a client reads it and sends it back.
#[test]
fn spec_round_trips() {
    let body = json!({
        "Name": "web", "Labels": {"a": "b"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "bench:1@sha256:00", "Command": ["sh"], "Args": ["-c", "true"], "Env": ["A=b"], "Dir": "/srv",
                "User": "7", "Groups": ["8"], "Hostname": "h", "Labels": {"x": "y"}, "Init": true, "TTY": true, "OpenStdin": true,
                "ReadOnly": true, "StopSignal": "SIGINT", "StopGracePeriod": 5, "Hosts": ["10.0.0.1 a"],
                "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}, "AppArmor": {"Mode": "disabled"}},
                "DNSConfig": {"Nameservers": ["1.1.1.1"], "Search": ["x"], "Options": ["ndots:2"]},
                "Sysctls": {"net.core.somaxconn": "9"}, "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN"],
                "Ulimits": [{"Name": "nofile", "Soft": 5, "Hard": -1}], "OomScoreAdj": -5,
                "Healthcheck": {"Test": ["CMD", "true"], "Interval": 7, "Retries": 3},
                "Secrets": [{"File": {"Name": "s1", "UID": "0", "GID": "0", "Mode": 292}, "SecretID": "s1", "SecretName": "s1"}],
                "Mounts": [
                    {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true, "BindOptions": {"Propagation": "rslave"}},
                    {"Type": "volume", "Source": "v", "Target": "/c", "VolumeOptions": {"NoCopy": true, "Labels": {"l": "m"}}},
                    {"Type": "tmpfs", "Target": "/d", "TmpfsOptions": {"SizeBytes": 9, "Mode": 448}},
                ],
            },
            "Resources": {
                "Limits": {"NanoCPUs": 1, "MemoryBytes": 2, "Pids": 3},
                "Reservations": {"NanoCPUs": 4, "MemoryBytes": 5, "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]},
            },
            "RestartPolicy": {"Condition": "on-failure", "Delay": 6, "MaxAttempts": 7, "Window": 8},
            "Placement": {"Constraints": ["a==b"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.z"}}], "MaxReplicas": 2},
            "Networks": [{"Target": "back", "Aliases": ["w"]}],
            "LogDriver": {"Name": "json-file", "Options": {"max-file": "3", "max-size": "10"}},
            "ForceUpdate": 2,
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "UpdateConfig": {"Parallelism": 2, "Delay": 1, "FailureAction": "rollback", "Monitor": 3, "MaxFailureRatio": 0.25, "Order": "start-first"},
        "EndpointSpec": {"Mode": "dnsrr", "Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"}]},
    });
    let spec = read_spec(body).unwrap();
    let service = Service {
        spec: spec.clone(),
        ..fixture("minimal", "service")
    };
    let rendered = service::write(&service, "", Dialect::Engine)["Spec"].clone();
    assert_eq!(read_spec(rendered), Ok(spec));
}

#[test]
fn seccomp_and_recursive_bind_options_round_trip() {
    let read = |container: &Value| {
        let body = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}});
        read_spec(body)
    };
    let with = |seccomp: &Value, options: Value| {
        json!({"Image": "x", "Privileges": {"Seccomp": seccomp}, "Mounts": [
            {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true, "BindOptions": options},
        ]})
    };
    let custom = json!({"Mode": "custom", "Profile": STANDARD.encode(r#"{"defaultAction":"SCMP_ACT_LOG"}"#)});
    for option in ["NonRecursive", "ReadOnlyNonRecursive", "ReadOnlyForceRecursive"] {
        let spec = read(&with(&custom, json!({option: true}))).unwrap();
        let rendered = service::write(
            &Service {
                spec,
                ..fixture("minimal", "service")
            },
            "",
            Dialect::Engine,
        );
        let rendered = &rendered["Spec"]["TaskTemplate"]["ContainerSpec"];
        assert_eq!(rendered["Privileges"]["Seccomp"], custom);
        assert_eq!(rendered["Mounts"][0]["BindOptions"][option], true, "{option}");
    }
    for wrong in [
        with(&json!({"Mode": "custom"}), json!({})),
        with(&json!({"Mode": "custom", "Profile": "?"}), json!({})),
        with(
            &json!({"Mode": "custom", "Profile": STANDARD.encode("{}")}),
            json!({}),
        ),
        with(
            &json!({"Mode": "default", "Profile": custom["Profile"]}),
            json!({}),
        ),
        with(
            &custom,
            json!({"ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": true}),
        ),
    ] {
        assert!(read(&wrong).is_err(), "{wrong}");
    }
}

#[test]
fn stack_member_has_stack_label() {
    let rendered = service::write(&fixture("minimal", "service"), "st", Dialect::Engine);
    assert_eq!(
        rendered["Spec"]["Labels"],
        json!({shoal_core::model::STACK_LABEL: "st"})
    );
    assert_eq!(rendered["Spec"]["TaskTemplate"]["Runtime"], "container");
    assert_eq!(rendered.get("UpdateStatus"), None);
}
