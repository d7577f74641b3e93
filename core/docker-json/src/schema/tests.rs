//! Tests that bodies are decoded as Docker decodes them.

use super::{EXEC_START, SERVICE, normalize_container_create};
use crate::{
    Dialect, service,
    tests::{fixture, pointers, read_spec},
};
use proptest::{prelude::*, sample::Index};
use serde_json::{Value, json};

#[test]
fn drops_unknown_keys_and_nulls_and_restores_spelling() {
    let sent = json!({
        "name": "web", "image": "a:1", "Cmd": "true", "User": null, "labels": {"Key": null},
        "hostconfig": {"capadd": "KILL", "Odd": 1, "portbindings": {"80/tcp": [{"hostPort": "1", "x": 2}]}},
    });
    let expected = json!({
        "Image": "a:1", "Cmd": ["true"], "Labels": {"Key": ""},
        "HostConfig": {"CapAdd": ["KILL"], "PortBindings": {"80/tcp": [{"HostPort": "1"}]}},
    });
    assert_eq!(normalize_container_create(sent), expected);
    let twice = json!({"TTY": false, "Tty": true, "tty": false, "hijack": true});
    assert_eq!(EXEC_START.normalize(twice), json!({"Tty": true}));
}

#[test]
fn top_level_host_settings_replace_or_complete_host_config() {
    let host = |body| normalize_container_create(body)["HostConfig"].take();
    assert_eq!(
        host(json!({"Privileged": true, "Cpuset": "0"})),
        json!({"Privileged": true, "CpusetCpus": "0"})
    );
    assert_eq!(
        host(json!({"Privileged": true, "Memory": 9, "CpuShares": 2, "HostConfig": {"CpuShares": 3}})),
        json!({"Memory": 9, "CpuShares": 3})
    );
}

#[test]
fn keeps_options_that_only_docker_has_for_the_reader_to_reject() {
    let body = json!({"tasktemplate": {"Networks": [{"Target": "n", "driveropts": {"a": "b"}}], "PluginSpec": {"Name": "p"}}});
    let kept = SERVICE.normalize(body);
    assert_eq!(
        kept["TaskTemplate"]["Networks"][0]["DriverOpts"],
        json!({"a": "b"})
    );
    let error = read_spec(SERVICE.normalize(json!({"TaskTemplate": {"pluginspec": {"Name": "p"}}})));
    assert_eq!(
        error.unwrap_err().to_string(),
        "TaskTemplate.PluginSpec is not supported by Shoal"
    );
}

fn golden_body(name: &str) -> Value {
    service::spec::write(&fixture(name, "service"), "", Dialect::Engine)
}

#[test]
fn lists_every_key_that_a_service_is_read_from() {
    for name in ["full", "global", "job", "minimal"] {
        let body = golden_body(name);
        assert_eq!(
            read_spec(SERVICE.normalize(body.clone())),
            read_spec(body),
            "{name}"
        );
    }
}

proptest! {
    #[test]
    fn an_unknown_key_in_any_struct_is_dropped(position: Index) {
        let mut body = golden_body("full");
        let expected = SERVICE.normalize(body.clone());
        let mut structs = pointers(&body, "");
        structs.retain(|pointer| {
            let is_map = ["/Labels", "/Options", "/Sysctls", "/DriverOpts"].iter().any(|key| pointer.ends_with(key));
            !is_map && body.pointer(pointer).is_some_and(Value::is_object)
        });
        body.pointer_mut(position.get::<String>(&structs)).unwrap()["Unknown"] = json!({"a": [1]});
        prop_assert_eq!(&SERVICE.normalize(body), &expected);
        prop_assert_eq!(&SERVICE.normalize(expected.clone()), &expected);
    }
}
