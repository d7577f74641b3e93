//! The response of `docker inspect` for a container.

use super::{ContainerView, Phase};
use crate::{
    containers::{inspect::image_config, kernel::Kernel},
    time::rfc3339,
};
use serde_json::{Value, json};
use shoal_api::v1;

/// Node-local data that an inspection needs besides the managers' state.
#[derive(Clone, Debug, Default)]
pub(crate) struct InspectContext {
    /// The container's image, if it still exists.
    pub(crate) image: Option<v1::ImageInspectResponse>,
    pub(crate) volumes: Vec<v1::Volume>,
    pub(crate) details: v1::ContainerDetailsResponse,
    /// The container's execs that have not finished.
    pub(crate) exec_ids: Vec<String>,
    pub(crate) kernel: Kernel,
    /// The node's host name.
    pub(crate) hostname: String,
}

impl ContainerView {
    pub(crate) fn details(&self, context: &InspectContext) -> Value {
        let image = image_config(context.image.as_ref());
        let document = self.document(&image, context);
        let command = document.command();
        let (path, args) = command.split_first().unwrap_or((&"", &[]));
        let details = &context.details;
        json!({
            "Id": self.id,
            "Created": rfc3339(self.created_at),
            "Path": path,
            "Args": args,
            "State": self.state(&document.config, details),
            "Image": self.image_id_in(context),
            "ResolvConfPath": details.resolv_conf_path, "HostnamePath": details.hostname_path,
            "HostsPath": details.hosts_path, "LogPath": "",
            "Name": format!("/{}", self.name),
            "RestartCount": self.restarts,
            "Driver": "overlayfs", "Platform": "linux", "MountLabel": "", "ProcessLabel": "",
            "AppArmorProfile": self.spec.apparmor.as_deref().unwrap_or_default(),
            "ExecIDs": (!context.exec_ids.is_empty()).then_some(&context.exec_ids),
            "HostConfig": document.host,
            "GraphDriver": {"Data": null, "Name": "overlayfs"},
            "Mounts": self.mounts(&document.host, &image, context),
            "Config": document.config,
            "NetworkSettings": self.network_settings(&document.config),
        })
    }

    /// Returns the id of the container's image, or `""` if it is unknown.
    pub(super) fn image_id_in<'a>(&'a self, context: &'a InspectContext) -> &'a str {
        let found = context.image.as_ref().and_then(|image| image.image.as_ref());
        self.image_id()
            .or(found.map(|image| image.id.as_str()))
            .unwrap_or_default()
    }

    /// Returns the container's health, or `None` if it has no health check or has never run.
    pub(crate) fn health_status(&self) -> Option<&str> {
        self.health_status_with(&self.created_with)
    }

    fn health_status_with(&self, config: &Value) -> Option<&str> {
        let has_check = matches!(
            config["Healthcheck"]["Test"][0].as_str(),
            Some("CMD" | "CMD-SHELL")
        );
        match self.phase {
            Phase::Created => None,
            // As in Docker, a container that has stopped counts as unhealthy.
            Phase::Exited | Phase::Restarting => has_check.then_some("unhealthy"),
            Phase::Running | Phase::Paused if self.health.is_empty() => has_check.then_some("starting"),
            Phase::Running | Phase::Paused => Some(&self.health),
        }
    }

    /// Returns the `State` object.
    fn state(&self, config: &Value, details: &v1::ContainerDetailsResponse) -> Value {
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
            // Docker reports only why a start failed, not why a process exited.
            "Error": if self.has_run { "" } else { &self.error },
            "StartedAt": rfc3339(self.started_at),
            "FinishedAt": rfc3339(self.finished_at),
        });
        if let Some(status) = self.health_status_with(config) {
            let entry = |probe: &v1::HealthProbe| {
                json!({
                    "Start": rfc3339(probe.started_at), "End": rfc3339(probe.finished_at),
                    "ExitCode": probe.exit_code.unwrap_or(-1), "Output": probe.output,
                })
            };
            let log: Value = details.health_log.iter().map(entry).collect();
            state["Health"] = json!({"Status": status, "FailingStreak": details.failing_streak, "Log": log});
        }
        state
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
            ..InspectContext::default()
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
