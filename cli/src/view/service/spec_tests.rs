//! Checks how the flags of `service create` appear in the output of `inspect`.

use super::tests::summary;
use crate::commands::parse_spec;
use serde_json::{Value, json};
use shoal_core::model::{Hook, IdGen, PayloadId, PayloadKey, ServiceSpec};

fn spec_json(spec: &ServiceSpec, payloads: &[PayloadKey]) -> Value {
    let mut summary = summary();
    summary.service.spec = spec.clone();
    summary.service.payloads = payloads.to_vec();
    super::json(&summary)["Spec"].take()
}

#[test]
fn hooks_use_docker_exec_keys() {
    let mut spec = parse_spec("img").unwrap();
    spec.task.container.post_start = vec![Hook {
        command: vec!["/bin/notify".to_owned(), "up".to_owned()],
        user: Some("root".to_owned()),
        privileged: true,
        workdir: Some("/srv".to_owned()),
        env: [("A".to_owned(), "1".to_owned())].into(),
    }];
    let shown = spec_json(&spec, &[]);
    let container = &shown["TaskTemplate"]["ContainerSpec"];
    let expect = json!([{
        "Cmd": ["/bin/notify", "up"], "User": "root", "Privileged": true, "WorkingDir": "/srv", "Env": ["A=1"],
    }]);
    assert_eq!(
        (&container["PostStart"], &container["PreStop"]),
        (&expect, &Value::Null)
    );
}

#[test]
fn container_json_uses_docker_keys() {
    let file = |name: &str, uid: &str, mode: u32| json!({"Name": name, "UID": uid, "GID": "0", "Mode": mode});
    for (flags, key, expect) in [
        (
            "--secret token --secret source=key,target=/etc/key,uid=7,mode=0400",
            "Secrets",
            json!([
                {"File": file("token", "0", 0o444), "SecretName": "token"},
                {"File": file("/etc/key", "7", 0o400), "SecretName": "key"},
            ]),
        ),
        (
            "--config app.yaml",
            "Configs",
            json!([{"File": file("app.yaml", "0", 0o444), "ConfigName": "app.yaml"}]),
        ),
        (
            "--security-opt no-new-privileges --security-opt seccomp=unconfined",
            "Privileges",
            json!({"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}}),
        ),
        ("--privileged", "Privileged", json!(true)),
        (
            "--device /dev/fuse:r",
            "Devices",
            json!([{"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/fuse", "CgroupPermissions": "r"}]),
        ),
        (
            "--device vendor.com/class=a --gpus 2",
            "DeviceRequests",
            json!([
                {"Driver": "cdi", "DeviceIDs": ["vendor.com/class=a"]},
                {"Count": 2, "Capabilities": [["gpu"]]},
            ]),
        ),
        ("--pid host", "PidMode", json!("host")),
        ("--ipc host", "IpcMode", json!("host")),
        ("--ipc private", "IpcMode", Value::Null),
        ("--cpuset-cpus 0-1", "CpusetCpus", json!("0-1")),
        ("--cpu-shares 512", "CpuShares", json!(512)),
        (
            "--mount type=bind,src=/a,dst=/b,bind-propagation=rslave",
            "Mounts",
            json!([{"Type": "bind", "Source": "/a", "Target": "/b", "BindOptions": {"Propagation": "rslave"}}]),
        ),
        (
            "--mount src=a,dst=/b,volume-label=x=y,volume-subpath=c,volume-opt=type=tmpfs",
            "Mounts",
            json!([{"Type": "volume", "Source": "a", "Target": "/b", "VolumeOptions": {
                "Labels": {"x": "y"}, "Subpath": "c", "DriverConfig": {"Options": {"type": "tmpfs"}},
            }}]),
        ),
        ("--name x", "Secrets", Value::Null),
    ] {
        let spec = parse_spec(&format!("{flags} img")).unwrap();
        let shown = spec_json(&spec, &[]);
        assert_eq!(shown["TaskTemplate"]["ContainerSpec"][key], expect, "{flags}");
    }
}

#[test]
fn payloads_include_resolved_ids() {
    let mut ids = IdGen::from_number(1);
    let keys = [1, 2].map(|number| PayloadKey {
        payload: PayloadId::mint(&mut ids),
        number,
    });
    let spec = parse_spec("--secret token --config app.yaml img").unwrap();
    let shown = spec_json(&spec, &keys);
    let container = &shown["TaskTemplate"]["ContainerSpec"];
    let found = (
        &container["Secrets"][0]["SecretID"],
        &container["Configs"][0]["ConfigID"],
    );
    assert_eq!(
        found,
        (&json!(keys[0].payload.as_str()), &json!(keys[1].payload.as_str()))
    );
}
