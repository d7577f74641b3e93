//! `info`: describes this node and the features that its host lacks. Read-only.

use super::{LocalService, error_status};
use crate::network::{host_problems, warning_lines};
use crate::session::Contact;
use shoal_agent_runtime::{CgroupVersion, HostFacts};
use shoal_api::v1::{self, ErrorCode};
use shoal_images::image::RegistrySettings;
use shoal_overlay_net::NetStatus;
use std::collections::BTreeMap;
use std::time::SystemTime;
use tonic::Status;

impl LocalService {
    pub(super) async fn node_info(&self) -> Result<v1::InfoResponse, Status> {
        let containers = self
            .runtime
            .list()
            .await
            .map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let images = self.runtime.images().list().await;
        let images = images.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let running = containers.iter().filter(|status| status.pid.is_some()).count();
        let facts = self.runtime.facts();
        let mut response = v1::InfoResponse {
            images: count(images.len()),
            containers: count(containers.len()),
            containers_running: count(running),
            kernel: facts.kernel.clone(),
            cgroup: cgroup(facts).to_owned(),
            snapshotter: "overlayfs".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            registries: Some(registries(self.runtime.images().registry_settings())),
            ..v1::InfoResponse::default()
        };
        let mut host = host_problems(&self.runtime).await;
        let worker = self.worker.borrow().clone();
        host.extend(worker.as_ref().and_then(|worker| worker.disk.borrow().clone()));
        let network = worker.as_ref().map(|worker| worker.network.borrow().clone());
        let network = network.unwrap_or_default();
        response.warnings.extend(warning_lines(&host, &network));
        response.handshakes = handshakes(&network);
        if let Some(worker) = worker {
            let node = &worker.facts;
            response.node_id.clone_from(&node.node_id);
            response.host_gateway = worker.steps.host().to_string();
            response.cluster_id.clone_from(&node.cluster_id);
            let (version, commit) = shoal_core::model::split_version(&node.version);
            (response.version, response.commit) = (version.to_owned(), commit.to_owned());
            response.role = v1::Role::from(*node.role.borrow()).into();
            response.state_directory = node.state_dir.display().to_string();
            response.run_directory = node.run_dir.display().to_string();
            response.description = Some(worker.description.borrow().clone().into());
            if let Contact::Manager(address) = &*worker.contact.borrow() {
                response.manager_address.clone_from(address);
            }
        }
        Ok(response)
    }
}

fn registries(settings: &RegistrySettings) -> v1::RegistryInfo {
    let [http_proxy, https_proxy, no_proxy] = settings.proxies.describe();
    v1::RegistryInfo {
        insecure: settings.insecure.iter().map(ToString::to_string).collect(),
        mirrors: settings.mirrors.iter().map(ToString::to_string).collect(),
        http_proxy,
        https_proxy,
        no_proxy,
    }
}

fn handshakes(network: &NetStatus) -> BTreeMap<String, i64> {
    let handshakes = network.mesh.iter().flat_map(|mesh| &mesh.handshakes);
    let handshakes = handshakes.filter_map(|(node, at)| {
        let since = at.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some((node.to_string(), i64::try_from(since.as_nanos()).ok()?))
    });
    handshakes.collect()
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn cgroup(facts: &HostFacts) -> &'static str {
    match facts.cgroups.version {
        CgroupVersion::V1 => "v1",
        CgroupVersion::V2 => "v2",
        CgroupVersion::Hybrid => "hybrid",
    }
}
