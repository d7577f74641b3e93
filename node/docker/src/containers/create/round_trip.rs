//! Tests that an inspection returns what was sent, and that what Docker rejects is rejected.

use super::{
    super::view::{ContainerView, InspectContext},
    Kernel, parse,
};
use proptest::{collection::vec, prop_assert, prop_assert_eq, proptest, sample::select, strategy::Strategy};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::{model::ServiceSpec, request::validate};

/// Keys of `Config`, each with values that do not conflict with other keys.
fn config_choices() -> Value {
    json!({
        "Hostname": ["web"], "Domainname": ["example.org"], "User": ["7:8", "root"], "WorkingDir": ["/srv"],
        "AttachStdin": [true], "AttachStderr": [true, false], "Tty": [true], "OpenStdin": [true], "StdinOnce": [true],
        "Env": [["B=2", "A={{.Task.ID}}", "PATH"], ["PATH=/x"]], "Cmd": [["a b", ""]], "Entrypoint": [["sh"], []],
        "ExposedPorts": [{"80/tcp": {}, "53/udp": {}}], "Volumes": [{"/data": {}}], "Labels": [{"k": "", "image": "own"}],
        "StopSignal": ["9", "SIGHUP"], "StopTimeout": [-1, 0, 7200], "Shell": [["/bin/bash", "-c"]],
        "Healthcheck": [{"Test": ["CMD-SHELL", "true"], "Interval": 2_003_004_000_u64}, {"Test": ["NONE"]}],
    })
}

/// Keys of `HostConfig`, likewise.
fn host_choices() -> Value {
    json!({
        "Binds": [["/a:/a:ro,Z,rslave", "vol:/v:nocopy,cached", "/anonymous"], []],
        "Mounts": [[{"Type": "tmpfs", "Target": "/m", "TmpfsOptions": {"Mode": 448}}], [{"Type": "volume", "Target": "/m/"}]],
        "Tmpfs": [{"/t": "rw,exec,uid=7,size=65536k"}, {"/t": ""}], "ReadonlyRootfs": [true], "ShmSize": [1_000_000],
        "PortBindings": [{"80/tcp": [{"HostIp": "", "HostPort": ""}, {"HostIp": "::1", "HostPort": "81"}]}, {}],
        "LogConfig": [{"Type": "local", "Config": {"tag": "t", "mode": "non-blocking", "max-file": "3"}}, {"Type": "none", "Config": {}}],
        "NetworkMode": ["bridge", "host", "front"], "PublishAllPorts": [true], "ExtraHosts": [["db:10.0.0.1", "v6:::1"]],
        "Dns": [["10.0.0.2"], []], "DnsSearch": [["example.org"]], "Init": [true, false], "ConsoleSize": [[24, 80]],
        "CapAdd": [["sys_time"]], "CapDrop": [["ALL"]], "GroupAdd": [["7"]], "Annotations": [{"a": "b"}],
        "CgroupnsMode": ["host", "private"], "IpcMode": ["none", "shareable"], "UsernsMode": ["host"], "Runtime": ["runc"],
        "SecurityOpt": [["no-new-privileges:true", "label:level:s0"]], "Sysctls": [{"net.core.somaxconn": "9"}],
        "MaskedPaths": [[], ["/proc/kcore"]], "ReadonlyPaths": [[], ["/proc/bus"]],
        "CpuShares": [512], "CpuPeriod": [50_000], "CpuQuota": [-1, 20_000], "CpusetCpus": ["0"], "CpusetMems": ["0"],
        "Memory": [64 << 20], "MemorySwap": [-1], "MemoryReservation": [8 << 20], "MemorySwappiness": [0, 60],
        "OomKillDisable": [true, false], "OomScoreAdj": [-5], "PidsLimit": [32], "BlkioWeight": [300],
        "Ulimits": [[{"Name": "nofile", "Soft": 9, "Hard": -1}]], "DeviceCgroupRules": [["c 42:* rmw"]],
        "Devices": [[{"PathOnHost": "/dev/fuse", "PathInContainer": "", "CgroupPermissions": ""}]],
    })
}

/// Generates an object with some of the keys, each with one of its values.
fn subset(choices: &Value) -> impl Strategy<Value = Value> + use<> {
    let entries = choices.as_object().unwrap().iter();
    let entries = entries.flat_map(|(key, values)| {
        values
            .as_array()
            .unwrap()
            .iter()
            .map(|value| (key.clone(), value.clone()))
    });
    vec(select(entries.collect::<Vec<_>>()), 0..30)
        .prop_map(|entries| Value::Object(entries.into_iter().collect()))
}

/// Creates a container and returns its spec and its inspection.
fn create(mut body: Value, host: Value) -> (ServiceSpec, Value) {
    let config = json!({"Cmd": ["serve"], "Env": ["PATH=/bin"], "Labels": {"image": "1"}, "ExposedPorts": {"80/tcp": {}}});
    let image = v1::Image {
        id: "sha256:1d".to_owned(),
        digest: format!("sha256:{}", "0".repeat(64)),
        ..v1::Image::default()
    };
    body["Image"] = "img".into();
    body["HostConfig"] = host;
    let mut parsed = parse("web", body).unwrap();
    let stored = parsed
        .complete(&image, &config, Vec::new(), &Kernel::default())
        .unwrap();
    let view = ContainerView {
        id: "0123456789abcdef".to_owned(),
        spec: parsed.spec.task.container.clone(),
        created_with: stored,
        restart: json!({"Name": "no", "MaximumRetryCount": 0}),
        ..ContainerView::default()
    };
    (parsed.spec, view.details(&InspectContext::default()))
}

/// Returns whether `found` is `sent`, followed or extended by what the image adds.
fn extends(found: &Value, sent: &Value) -> bool {
    match (found, sent) {
        (Value::Array(found), Value::Array(sent)) => found.starts_with(sent),
        (Value::Object(found), Value::Object(sent)) => {
            sent.iter().all(|(key, value)| found.get(key) == Some(value))
        }
        _ => found == sent,
    }
}

proptest! {
    #[test]
    fn inspection_returns_the_request(config in subset(&config_choices()), host in subset(&host_choices())) {
        let (mut spec, inspection) = create(config.clone(), host.clone());
        for (key, sent) in config.as_object().unwrap() {
            prop_assert!(extends(&inspection["Config"][key], sent), "{}: {}", key, inspection["Config"][key]);
        }
        for (key, sent) in host.as_object().unwrap() {
            prop_assert_eq!(&inspection["HostConfig"][key], sent, "{}", key);
        }
        // Only standalone containers may take longer than an hour to stop.
        spec.task.container.stop_grace = None;
        prop_assert_eq!(validate::service(&spec), Vec::new());
    }

    #[test]
    fn an_inspection_recreates_the_container(config in subset(&config_choices()), host in subset(&host_choices())) {
        let (_, first) = create(config, host);
        let (_, second) = create(first["Config"].clone(), first["HostConfig"].clone());
        prop_assert_eq!(&first["Config"], &second["Config"]);
        prop_assert_eq!(&first["HostConfig"], &second["HostConfig"]);
    }
}

#[test]
fn fills_in_the_image_and_the_defaults() {
    let host = json!({"Memory": 8 << 20, "Binds": ["/s/../a:/a/:cached", "vol:/v"], "Tmpfs": {"/t": "exec"}, "PidMode": "host"});
    let (_, inspection) = create(
        json!({"Env": ["A=1"], "WorkingDir": "/tmp/", "Volumes": {"/t": {}}}),
        host,
    );
    for (pointer, expect) in [
        ("/Path", json!("serve")),
        ("/Image", json!("sha256:1d")),
        ("/Config/Hostname", json!("0123456789ab")),
        ("/Config/Env", json!(["A=1", "PATH=/bin"])),
        ("/Config/WorkingDir", json!("/tmp")),
        ("/Config/Labels", json!({"image": "1"})),
        ("/HostConfig/MemorySwap", json!(16 << 20)),
        ("/HostConfig/NetworkMode", json!("bridge")),
        ("/HostConfig/SecurityOpt", json!(["label=disable"])),
        ("/HostConfig/PidsLimit", Value::Null),
        (
            "/Mounts",
            json!([
                {"Type": "bind", "Source": "/a", "Destination": "/a", "Mode": "cached", "RW": true, "Propagation": "rprivate"},
                {"Type": "volume", "Name": "vol", "Driver": "local", "Source": "", "Destination": "/v", "Mode": "z", "RW": true, "Propagation": ""},
            ]),
        ),
    ] {
        assert_eq!(inspection.pointer(pointer), Some(&expect), "{pointer}");
    }
}

#[test]
fn rejects_what_docker_rejects() {
    let bodies = json!({
        "invalid environment variable: =a": {"Env": ["=a"]},
        "it needs to be an absolute path": {"WorkingDir": "a"},
        "invalid signal: NOPE": {"StopSignal": "NOPE"},
        "Timeout in Healthcheck cannot be less than 1ms": {"Healthcheck": {"Timeout": -1}},
        "invalid JSON: Tty": {"Tty": "yes"},
        "hostname and the network mode": {"Hostname": "a", "HostConfig": {"NetworkMode": "container:b"}},
        "invalid mode: ro,rw": {"HostConfig": {"Binds": ["a:/b:ro,rw"]}},
        "invalid volume specification: '/b:ro'": {"HostConfig": {"Binds": ["/b:ro"]}},
        "field BindOptions must not be specified": {"HostConfig": {"Binds": ["a:/b:shared"]}},
        "Duplicate mount point: /b": {"HostConfig": {"Binds": ["a:/b/"], "Tmpfs": {"/b": ""}}},
        "destination can't be '/'": {"HostConfig": {"Tmpfs": {"//": ""}}},
        "field Source must not be empty": {"HostConfig": {"Mounts": [{"Type": "bind", "Target": "/b"}]}},
        "invalid PID mode: container": {"HostConfig": {"PidMode": "container"}},
        "unknown capability: \"CAP_X\"": {"HostConfig": {"CapAdd": ["x"]}},
        "unknown log opt 'x'": {"HostConfig": {"LogConfig": {"Config": {"x": "1"}}}},
        "Minimum memory limit allowed is 6MB": {"HostConfig": {"Memory": 1}},
        "Requested CPUs are not available": {"HostConfig": {"CpusetCpus": "0-1"}},
        "can't create 'AutoRemove'": {"HostConfig": {"AutoRemove": true, "RestartPolicy": {"Name": "always"}}},
    });
    for (phrase, body) in bodies.as_object().unwrap() {
        let mut body = body.clone();
        body["Image"] = "img".into();
        let message = parse("web", body).unwrap_err().message;
        assert!(message.contains(phrase), "{phrase}: {message}");
    }
}
