//! `docker inspect`: everything that is known of a container, under Docker's keys.
//!
//! Defaults come first, then what its spec says, then what the client itself had said.

use super::{DEFAULT_NETWORK, Phase, View, mounted};
use crate::containers::{create::HOST_NAME, mounts};
use crate::{fields::says_something, images, services, time::rfc3339};
use serde_json::{Map, Value, json};
use shoal_api::v1;
use shoal_core::model::{MountSource, PublishedPort};

/// What the node knows beside the managers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Surroundings {
    /// Of its image, as long as that is there.
    pub(crate) image: Option<v1::ImageInspectResponse>,
    pub(crate) volumes: Vec<v1::Volume>,
}

impl View {
    pub(crate) fn details(&self, around: &Surroundings) -> Value {
        let config = self.config(around);
        let check = config["Healthcheck"]["Test"].as_array();
        let has_check = check.is_some_and(|test| test.first().is_some_and(|kind| kind != "NONE"));
        let words = |key: &str| config[key].as_array().cloned().unwrap_or_default();
        let mut program = [words("Entrypoint"), words("Cmd")].concat().into_iter();
        let image = around.image.as_ref().and_then(|image| image.image.as_ref());
        let networks: Map<String, Value> = self
            .places
            .iter()
            .map(|place| (place.network.clone(), place.json()))
            .collect();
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
            "HostConfig": self.host_config(),
            "GraphDriver": {"Data": null, "Name": "overlayfs"},
            "Mounts": self.mounts(around),
            "Config": config,
            "NetworkSettings": self.network_settings(networks),
        })
    }

    /// `has_check` is whether its health is checked.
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
            // Nothing was said of it yet.
            "" if has_check && is_up => "starting",
            health => health,
        };
        if !health.is_empty() {
            state["Health"] = json!({"Status": health, "FailingStreak": 0, "Log": []});
        }
        state
    }

    /// What its program is run with, the image's part included.
    fn config(&self, around: &Surroundings) -> Value {
        let stored = around
            .image
            .as_ref()
            .map(|image| serde_json::from_slice::<Value>(&image.config_json));
        let stored = stored.and_then(Result::ok).unwrap_or_default();
        let of_image = &stored["config"];
        let mut config = images::config(of_image);
        let spec = &self.spec;
        let mut put = |key: &str, value: Value| config[key] = value;
        put("Image", spec.image.clone().into());
        put("Tty", spec.tty.into());
        put("OpenStdin", spec.stdin_open.into());
        for key in ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"] {
            put(key, (self.created_with[key] == true).into());
        }
        let hostname = spec
            .hostname
            .clone()
            .filter(|name| name != HOST_NAME)
            .unwrap_or_else(|| self.id.get(..12).unwrap_or_default().to_owned());
        put("Hostname", hostname.into());
        put("Domainname", spec.domainname.clone().unwrap_or_default().into());
        if let Some(address) = &spec.mac_address {
            put("MacAddress", address.to_string().into());
        }
        if spec.command.is_some() {
            // The image's arguments are for the image's program.
            put("Entrypoint", json!(spec.command));
            put("Cmd", Value::Null);
        }
        if spec.args.is_some() {
            put("Cmd", json!(spec.args));
        }
        for (key, value) in [
            ("User", &spec.user),
            ("WorkingDir", &spec.workdir),
            ("StopSignal", &spec.stop_signal),
        ] {
            if let Some(value) = value {
                put(key, value.clone().into());
            }
        }
        if let Some(grace) = spec.stop_grace {
            put("StopTimeout", grace.as_secs().into());
        }
        if let Some(health) = &spec.health {
            put("Healthcheck", services::health(health));
        }
        put("Env", self.environment(&of_image["Env"]));
        put("Labels", self.all_labels(&of_image["Labels"]));
        let exposed = self.created_with["ExposedPorts"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        if !exposed.is_empty() {
            let mut all = of_image["ExposedPorts"].as_object().cloned().unwrap_or_default();
            all.extend(exposed);
            put("ExposedPorts", all.into());
        }
        config
    }

    /// The image's variables, then the container's own.
    fn environment(&self, of_image: &Value) -> Value {
        let own = &self.spec.env;
        let inherited = of_image
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let inherited = inherited.filter(|pair| !own.contains_key(pair.split('=').next().unwrap_or(pair)));
        let own = own.iter().map(|(name, value)| format!("{name}={value}"));
        // Those that it shall not have stand there without a value.
        let without = self.created_with["Env"].as_array().into_iter().flatten();
        let without = without
            .filter_map(Value::as_str)
            .filter(|name| !name.contains('='));
        let own = own.chain(without.map(str::to_owned));
        own.chain(inherited.map(str::to_owned)).map(Value::from).collect()
    }

    fn all_labels(&self, of_image: &Value) -> Value {
        let mut labels = of_image.as_object().cloned().unwrap_or_default();
        labels.extend(
            self.labels
                .iter()
                .map(|(key, value)| (key.clone(), value.clone().into())),
        );
        labels.into()
    }

    fn host_config(&self) -> Value {
        let spec = &self.spec;
        let mut config = json!({
            "Binds": null, "ContainerIDFile": "", "LogConfig": {"Type": "json-file", "Config": {}}, "PortBindings": {},
            "AutoRemove": false, "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [0, 0], "CapAdd": null,
            "CapDrop": null, "CgroupnsMode": "private", "Dns": [], "DnsOptions": [], "DnsSearch": [], "ExtraHosts": null,
            "GroupAdd": null, "IpcMode": "private", "Cgroup": "", "Links": null, "OomScoreAdj": spec.oom_score_adj, "PidMode": "",
            "Privileged": spec.privileged, "PublishAllPorts": false, "ReadonlyRootfs": spec.read_only,
            "SecurityOpt": spec.seccomp_profile.as_ref().map(|profile| [format!("seccomp={profile}")]),
            "UTSMode": "", "UsernsMode": "", "Runtime": "shoal", "Isolation": "", "CgroupParent": "", "BlkioWeight": 0,
            "CpuPeriod": 0, "CpuQuota": 0, "CpusetMems": "", "Devices": [], "DeviceCgroupRules": null, "DeviceRequests": null,
            "MemoryReservation": 0, "MemorySwappiness": null, "OomKillDisable": false, "Ulimits": [], "MaskedPaths": null,
            "ReadonlyPaths": null,
            "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
            "BlkioDeviceWriteIOps": [], "CpuCount": 0, "CpuPercent": 0, "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0,
            "IOMaximumBandwidth": 0, "IOMaximumIOps": 0,
        });
        let said = self.created_with["HostConfig"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        if let Value::Object(config) = &mut config {
            config.extend(said.into_iter().filter(|(_, value)| says_something(value)));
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
        // These may have changed since.
        put("NetworkMode", self.network_mode().into());
        put("RestartPolicy", self.restart.clone());
        put("Memory", spec.limits.memory.map_or(0, |memory| memory.0).into());
        put("NanoCpus", spec.limits.cpu.map_or(0, |cpu| cpu.0).into());
        put("PidsLimit", json!(spec.limits.pids));
        put("CpuShares", spec.cpu_shares.unwrap_or(0).into());
        put("CpusetCpus", spec.cpuset.clone().unwrap_or_default().into());
        put("MemorySwap", spec.memory_swap.unwrap_or(0).into());
        put("ShmSize", spec.shm_size.map_or(64 << 20, |size| size.0).into());
        if self.created_with.is_null() {
            put("PortBindings", self.bindings());
        }
        config
    }

    /// Each port with the addresses that it is published on.
    fn bindings(&self) -> Value {
        let mut bindings = Map::new();
        let place =
            |port: &PublishedPort, ip: String| json!({"HostIp": ip, "HostPort": port.published.to_string()});
        for port in &self.ports {
            let places = match port.host_ip {
                Some(ip) => vec![place(port, ip.to_string())],
                None => vec![place(port, "0.0.0.0".to_owned()), place(port, "::".to_owned())],
            };
            bindings.insert(format!("{}/{}", port.target, port.protocol.name()), places.into());
        }
        bindings.into()
    }

    fn network_settings(&self, networks: Map<String, Value>) -> Value {
        let is_up = self.is_up();
        let mut settings = json!({
            "Bridge": "", "SandboxID": "", "SandboxKey": "", "Ports": if is_up { self.bindings() } else { json!({}) },
            "HairpinMode": false, "LinkLocalIPv6Address": "", "LinkLocalIPv6PrefixLen": 0, "SecondaryIPAddresses": null,
            "SecondaryIPv6Addresses": null,
        });
        // The default network's stand here, too.
        let default = networks
            .get(DEFAULT_NETWORK)
            .cloned()
            .unwrap_or_else(|| super::Place::default().json());
        for key in [
            "EndpointID",
            "Gateway",
            "GlobalIPv6Address",
            "GlobalIPv6PrefixLen",
            "IPAddress",
            "IPPrefixLen",
            "IPv6Gateway",
            "MacAddress",
        ] {
            settings[key] = default[key].clone();
        }
        settings["Networks"] = networks.into();
        settings
    }

    fn mounts(&self, around: &Surroundings) -> Value {
        let source = |name: &Option<String>| {
            let is_it = |volume: &&v1::Volume| name.as_deref() == Some(&volume.name);
            let found = around.volumes.iter().find(is_it);
            found.map(|volume| volume.path.clone()).unwrap_or_default()
        };
        let image = around
            .image
            .as_ref()
            .map(|image| serde_json::from_slice(&image.config_json));
        let image: Value = image.and_then(Result::ok).unwrap_or_default();
        let all = mounts::all(&self.id, &self.spec, &image);
        let mounts = all.iter().map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => mounted(mount, &source(name)),
            _ => mounted(mount, ""),
        });
        mounts.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::ContainerSpec;

    #[test]
    fn the_images_part_is_shown_beside_the_containers_own() {
        let stored = json!({"config": {"Entrypoint": ["/init"], "Cmd": ["serve"], "Env": ["PATH=/bin", "A=image"], "Labels": {"i": "1"}}});
        let around = Surroundings {
            image: Some(v1::ImageInspectResponse {
                config_json: stored.to_string().into_bytes(),
                ..v1::ImageInspectResponse::default()
            }),
            volumes: Vec::new(),
        };
        let mut view = View {
            spec: ContainerSpec {
                image: "img:1".to_owned(),
                env: [("A".to_owned(), "own".to_owned())].into(),
                ..ContainerSpec::default()
            },
            labels: [("o".to_owned(), "2".to_owned())].into(),
            created_with: json!({"HostConfig": {"Binds": ["/a:/b"], "AutoRemove": true}}),
            ..View::default()
        };
        let shown = view.details(&around);
        assert_eq!(
            (&shown["Path"], &shown["Args"]),
            (&json!("/init"), &json!(["serve"]))
        );
        assert_eq!(shown["Config"]["Env"], json!(["A=own", "PATH=/bin"]));
        assert_eq!(shown["Config"]["Labels"], json!({"i": "1", "o": "2"}));
        assert_eq!(shown["HostConfig"]["Binds"], json!(["/a:/b"]));
        assert_eq!(shown["HostConfig"]["AutoRemove"], true);
        assert_eq!(shown["State"]["Status"], "created");
        view.spec.command = Some(vec!["sh".to_owned()]);
        assert_eq!(view.details(&around)["Args"], json!([]));
    }
}
