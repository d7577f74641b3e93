//! Tests of the translation from a plugin's configuration to a service.

use super::{config::PluginConfig, spec};
use anyhow::Result;
use proptest::prelude::*;
use serde_json::{Value, json};
use shoal_core::model::ServiceSpec;

const MANIFEST: &[u8] = br#"{"config": {"mediaType": "application/vnd.docker.plugin.v1+json"}}"#;

fn example() -> Value {
    json!({
        "Entrypoint": ["/serve"], "WorkDir": "", "propagatedMount": "/mnt", "PidHost": true, "User": {},
        "Interface": {"Socket": "files.sock", "Types": ["docker.volumedriver/1.0"]},
        "Args": {"Name": "args", "Settable": ["value"], "Value": null},
        "Env": [
            {"Name": "DEBUG", "Settable": ["value"], "Value": "0"},
            {"Name": "FIXED", "Settable": null, "Value": "{{text}}"},
            {"Name": "UNSET", "Value": null},
        ],
        "Linux": {"Capabilities": ["CAP_SYS_ADMIN"], "Devices": [{"Name": "", "Path": "/dev/fuse"}]},
        "Mounts": [{"Name": "keys", "Settable": ["source"], "Source": "", "Destination": "/keys", "Options": ["rbind", "ro"]}],
        "Network": {"Type": "host"},
    })
}

fn configure(service: &mut ServiceSpec, config: &Value, settings: &[&str]) -> Result<()> {
    let config = PluginConfig::parse(MANIFEST, config.to_string().as_bytes())?;
    let settings: Vec<String> = settings.iter().map(|setting| (*setting).to_owned()).collect();
    spec::configure(service, "files:1".to_owned(), config, &settings)
}

#[test]
fn settings_accumulate_and_show_in_the_privileges() {
    let mut service = spec::new_service("files").unwrap();
    configure(&mut service, &example(), &["DEBUG=1", "args=-v -x"]).unwrap();
    assert_eq!(service.task.container.mounts, []);
    configure(&mut service, &example(), &["DEBUG=a=b", "keys.source=/etc/keys"]).unwrap();
    assert_eq!(
        spec::settings(&service),
        ["args=-v -x", "DEBUG=a=b", "keys.source=/etc/keys"]
    );
    let container = &service.task.container;
    assert_eq!(json!(container.command), json!(["/serve", "-v", "-x"]));
    assert_eq!(json!(container.env), json!({"DEBUG": "a=b", "FIXED": "{{text}}"}));
    assert!(container.literal && container.mounts[0].read_only);
    let expected = json!([
        ["network", ["host"]],
        ["host pid namespace", ["true"]],
        ["mount", ["/etc/keys"]],
        ["device", ["/dev/fuse"]],
        ["capabilities", ["CAP_SYS_ADMIN"]],
        ["unconfined", ["seccomp, apparmor"]],
    ]);
    assert_eq!(json!(spec::privileges(container)), expected);
}

#[test]
fn rejects_other_plugins_and_unknown_settings() {
    for (pointer, value, setting, expected) in [
        (
            "/Interface/Types/0",
            json!("docker.logdriver/1.0"),
            "DEBUG=1",
            "found [\"docker.logdriver/1.0\"]",
        ),
        (
            "/Interface/Socket",
            json!("../a"),
            "DEBUG=1",
            "expected a file name",
        ),
        ("/Entrypoint", json!(null), "DEBUG=1", "no entrypoint"),
        ("/Env", json!(7), "DEBUG=1", "configuration is invalid"),
        (
            "/Mounts/0/Options",
            json!([]),
            "keys=/a",
            "expected the type bind",
        ),
        (
            "/User",
            json!({}),
            "FIXED=1",
            "expected one of [\"DEBUG\", \"keys\", \"args\"]",
        ),
        (
            "/User",
            json!({}),
            "keys.destination=/a",
            "no setting \"keys.destination\"",
        ),
    ] {
        let mut config = example();
        *config.pointer_mut(pointer).unwrap() = value;
        let error = configure(&mut ServiceSpec::default(), &config, &[setting]).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

proptest! {
    #[test]
    fn plugin_names_yield_valid_and_distinct_service_names(name in "[a-z][a-z0-9_./:-]{5,80}") {
        let service = spec::new_service(&name).unwrap().name;
        prop_assert!(service.len() <= 63 && service.ends_with(char::is_alphanumeric), "{}", service);
        prop_assert_ne!(service, spec::new_service(&format!("{name}.")).unwrap().name);
    }

    #[test]
    fn only_declared_settings_are_accepted(setting in "(DEBUG|FIXED|keys|args)?(\\.value|\\.source)?=?\\PC{0,5}") {
        let key = setting.split('=').next().unwrap();
        let is_declared = ["DEBUG", "DEBUG.value", "keys", "keys.source", "args", "args.value"].contains(&key);
        prop_assert_eq!(configure(&mut ServiceSpec::default(), &example(), &[&setting]).is_ok(), is_declared);
    }
}
