//! The response of `docker inspect` for a container.
//!
//! Defaults are overridden by the spec, and then by the original create request.

use super::{ContainerView, Phase, mount_json, spec::SpecKeys};
use crate::{containers::mounts, images, time::rfc3339};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::MountSource;
use shoal_docker_json::{extend, is_non_zero};

/// Node-local data that an inspection needs besides the managers' state.
#[derive(Clone, Debug, Default)]
pub(crate) struct InspectContext {
    /// The container's image, if it still exists.
    pub(crate) image: Option<v1::ImageInspectResponse>,
    pub(crate) volumes: Vec<v1::Volume>,
}

impl ContainerView {
    pub(crate) fn details(&self, context: &InspectContext) -> Value {
        let keys = SpecKeys::new(&self.spec, &self.id);
        let config = self.config(keys.config, context);
        let check = config["Healthcheck"]["Test"].as_array();
        let has_check = check.is_some_and(|test| test.first().is_some_and(|kind| kind != "NONE"));
        let words = |key: &str| config[key].as_array().cloned().unwrap_or_default();
        let mut program = [words("Entrypoint"), words("Cmd")].concat().into_iter();
        let image = context.image.as_ref().and_then(|image| image.image.as_ref());
        json!({
            "Id": self.id,
            "Created": rfc3339(self.created_at),
            "Path": program.next().unwrap_or_default().as_str().unwrap_or_default(),
            "Args": program.collect::<Vec<_>>(),
            "State": self.state(has_check),
            "Image": image.map(|image| image.id.clone()).unwrap_or_default(),
            "ResolvConfPath": "", "HostnamePath": "", "HostsPath": "", "LogPath": "",
            "Name": format!("/{}", self.name),
            "RestartCount": self.restarts,
            "Driver": "overlayfs", "Platform": "linux", "MountLabel": "", "ProcessLabel": "", "AppArmorProfile": "",
            "ExecIDs": null,
            "HostConfig": self.host_config(keys.host_initial, keys.host_current),
            "GraphDriver": {"Data": null, "Name": "overlayfs"},
            "Mounts": self.mounts(context),
            "Config": config,
            "NetworkSettings": self.network_settings(&config),
        })
    }

    /// Returns the `State` object. `has_check` is whether a health check is configured.
    fn state(&self, has_check: bool) -> Value {
        let is_up = self.is_up();
        let mut state = json!({
            "Status": self.phase.name(),
            "Running": is_up || self.phase == Phase::Restarting,
            "Paused": self.phase == Phase::Paused,
            "Restarting": self.phase == Phase::Restarting,
            "OOMKilled": self.out_of_memory,
            "Dead": false,
            "Pid": if is_up { self.pid } else { 0 },
            "ExitCode": if is_up { 0 } else { self.exit_code },
            "Error": self.error,
            "StartedAt": rfc3339(self.started_at),
            "FinishedAt": rfc3339(self.finished_at),
        });
        let health = match self.health.as_str() {
            // No health result has been reported yet.
            "" if has_check && is_up => "starting",
            health => health,
        };
        if !health.is_empty() {
            state["Health"] = json!({"Status": health, "FailingStreak": 0, "Log": []});
        }
        state
    }

    /// Returns the `Config` object: the image's configuration overlaid with the container's.
    fn config(&self, from_spec: Value, context: &InspectContext) -> Value {
        let stored = context
            .image
            .as_ref()
            .map(|image| serde_json::from_slice::<Value>(&image.config_json));
        let stored = stored.and_then(Result::ok).unwrap_or_default();
        let image_config = &stored["config"];
        let env = self.environment(&from_spec["Env"], &image_config["Env"]);
        let mut config = extend(images::config(image_config), from_spec);
        let mut put = |key: &str, value: Value| config[key] = value;
        for key in ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"] {
            put(key, (self.created_with[key] == true).into());
        }
        put("Env", env);
        put("Labels", self.all_labels(&image_config["Labels"]));
        let exposed = self.created_with["ExposedPorts"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        if !exposed.is_empty() {
            let mut all = image_config["ExposedPorts"]
                .as_object()
                .cloned()
                .unwrap_or_default();
            all.extend(exposed);
            put("ExposedPorts", all.into());
        }
        config
    }

    /// Returns the container's variables, followed by the image's that it does not override.
    fn environment(&self, spec_env: &Value, image_env: &Value) -> Value {
        fn entries(env: &Value) -> impl Iterator<Item = &str> {
            env.as_array().into_iter().flatten().filter_map(Value::as_str)
        }
        // Unset variables are listed without a value.
        let unset = entries(&self.created_with["Env"]).filter(|name| !name.contains('='));
        let inherited = entries(image_env)
            .filter(|pair| !self.spec.env.contains_key(pair.split('=').next().unwrap_or(pair)));
        entries(spec_env).chain(unset).chain(inherited).collect()
    }

    fn all_labels(&self, image_labels: &Value) -> Value {
        let mut labels = image_labels.as_object().cloned().unwrap_or_default();
        labels.extend(
            self.labels
                .iter()
                .map(|(key, value)| (key.clone(), value.clone().into())),
        );
        labels.into()
    }

    /// Returns the `HostConfig` object. `initial` and `current` are described in [`SpecKeys`].
    fn host_config(&self, initial: Value, current: Value) -> Value {
        let defaults = json!({
            "Binds": null, "ContainerIDFile": "", "LogConfig": {"Type": "json-file", "Config": {}}, "PortBindings": {},
            "AutoRemove": false, "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [0, 0], "CapAdd": null,
            "CapDrop": null, "CgroupnsMode": "private", "Dns": [], "DnsOptions": [], "DnsSearch": [], "ExtraHosts": null,
            "GroupAdd": null, "IpcMode": "private", "Cgroup": "", "Links": null, "PidMode": "", "PublishAllPorts": false,
            "UTSMode": "", "UsernsMode": "", "Runtime": "shoal", "Isolation": "", "CgroupParent": "", "BlkioWeight": 0,
            "CpuPeriod": 0, "CpuQuota": 0, "CpusetMems": "", "Devices": [], "DeviceCgroupRules": null, "DeviceRequests": null,
            "MemoryReservation": 0, "MemorySwappiness": null, "OomKillDisable": false, "Ulimits": [], "MaskedPaths": null,
            "ReadonlyPaths": null,
            "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
            "BlkioDeviceWriteIOps": [], "CpuCount": 0, "CpuPercent": 0, "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0,
            "IOMaximumBandwidth": 0, "IOMaximumIOps": 0,
        });
        let mut config = extend(defaults, initial);
        let requested = self.created_with["HostConfig"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        if let Value::Object(config) = &mut config {
            config.extend(requested.into_iter().filter(|(_, value)| is_non_zero(value)));
        }
        if let Value::String(driver) = &config["LogConfig"]["Type"]
            && driver.is_empty()
        {
            config["LogConfig"]["Type"] = "json-file".into();
        }
        let mut put = |key: &str, value: Value| config[key] = value;
        if let Some(runtime) = self.created_with["Runtime"]
            .as_str()
            .filter(|name| !name.is_empty())
        {
            put("Runtime", runtime.into());
        }
        // These may have changed since the container was created.
        put("NetworkMode", self.network_mode().into());
        put("Links", self.host_links());
        put("RestartPolicy", self.restart.clone());
        if self.created_with.is_null() {
            put("PortBindings", self.bindings());
        }
        extend(config, current)
    }

    fn mounts(&self, context: &InspectContext) -> Value {
        let source = |name: &Option<String>| {
            let is_match = |volume: &&v1::Volume| name.as_deref() == Some(&volume.name);
            let found = context.volumes.iter().find(is_match);
            found.map(|volume| volume.path.clone()).unwrap_or_default()
        };
        let image = context
            .image
            .as_ref()
            .map(|image| serde_json::from_slice(&image.config_json));
        let image: Value = image.and_then(Result::ok).unwrap_or_default();
        let all = mounts::all(&self.id, &self.spec, &image);
        let mounts = all.iter().map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => mount_json(mount, &source(name)),
            _ => mount_json(mount, ""),
        });
        mounts.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::ContainerSpec;

    #[test]
    fn merges_image_and_container_config() {
        let stored = json!({"config": {"Entrypoint": ["/init"], "Cmd": ["serve"], "Env": ["PATH=/bin", "A=image"], "Labels": {"i": "1"}}});
        let context = InspectContext {
            image: Some(v1::ImageInspectResponse {
                config_json: stored.to_string().into_bytes(),
                ..v1::ImageInspectResponse::default()
            }),
            volumes: Vec::new(),
        };
        let mut view = ContainerView {
            spec: ContainerSpec {
                image: "img:1".to_owned(),
                env: [("A".to_owned(), "own".to_owned())].into(),
                ..ContainerSpec::default()
            },
            labels: [("o".to_owned(), "2".to_owned())].into(),
            created_with: json!({"HostConfig": {"Binds": ["/a:/b"], "AutoRemove": true}}),
            ..ContainerView::default()
        };
        let inspection = view.details(&context);
        assert_eq!(
            (&inspection["Path"], &inspection["Args"]),
            (&json!("/init"), &json!(["serve"]))
        );
        assert_eq!(inspection["Config"]["Env"], json!(["A=own", "PATH=/bin"]));
        assert_eq!(inspection["Config"]["Labels"], json!({"i": "1", "o": "2"}));
        assert_eq!(inspection["HostConfig"]["Binds"], json!(["/a:/b"]));
        assert_eq!(inspection["HostConfig"]["AutoRemove"], true);
        assert_eq!(inspection["State"]["Status"], "created");
        view.spec.command = Some(vec!["sh".to_owned()]);
        assert_eq!(view.details(&context)["Args"], json!([]));
    }
}
