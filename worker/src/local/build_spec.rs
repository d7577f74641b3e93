//! Validates the options of a build request and converts them for the builder.

use super::{LocalService, images::parse_reference};
use shoal_agent_runtime::{Limits, Ulimit};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, image_build_context::Source};
use shoal_builder::{BuildSpec, NamedContext, Secret};
use shoal_images::image::{Credential, Reference};
use std::net::IpAddr;
use tonic::Status;

/// The smallest memory limit with which the runtime starts a container.
const MIN_MEMORY_BYTES: u64 = 6 << 20;

impl LocalService {
    /// Limits a build that shares its node with other users' tasks.
    pub(super) fn confine_build(&self, options: &mut v1::ImageBuildOptions) -> Result<(), Status> {
        let half = self.runtime.facts().memory / 2;
        let wanted = options.limits.as_ref().map_or(0, |it| it.memory_bytes);
        if !options.stack.is_empty() {
            // Other builds trust a listed key without having seen its files.
            if wanted > half
                || !options.remote.is_empty()
                || options.context.starts_with(super::context::LISTED_PREFIX)
            {
                let message = format!(
                    "an operator's build sends its own files, and gets at most {} MiB of memory",
                    half >> 20
                );
                return Err(status(Details::new(ErrorCode::Forbidden, message)));
            }
            (options.limits, options.limit_memory) = (None, true);
        }
        if options.limit_memory {
            options.limits.get_or_insert_default().memory_bytes = if wanted == 0 { half } else { wanted };
        }
        Ok(())
    }

    pub(super) fn build_spec(&self, options: v1::ImageBuildOptions) -> Result<BuildSpec, Status> {
        let names: Vec<Reference> = options
            .references
            .iter()
            .map(|name| parse_reference(name))
            .collect::<Result<_, _>>()?;
        if let Some(name) = names.iter().find(|name| name.digest().is_some()) {
            let message = format!(
                "cannot name a built image {}: use NAME[:TAG], without a digest",
                name.familiar()
            );
            return Err(status(
                Details::new(ErrorCode::Invalid, message).with_field("tag"),
            ));
        }
        if !matches!(
            options.network.as_str(),
            "" | "default" | "bridge" | "host" | "none"
        ) {
            let message = format!(
                "expected the build network default, host or none, found {}; build steps cannot join \
                 the networks of services",
                options.network
            );
            return Err(status(
                Details::new(ErrorCode::Unsupported, message).with_field("network"),
            ));
        }
        let logins = options.logins.into_iter();
        let secrets = options.secrets.into_iter();
        Ok(BuildSpec {
            file: options.file,
            dockerfile: options.dockerfile,
            arguments: options.arguments,
            target: Some(options.target).filter(|target| !target.is_empty()),
            no_cache: options.no_cache,
            is_intermediate: options.export_files && names.is_empty(),
            names,
            logins: logins
                .map(|login| (login.registry, Credential::from_json(&login.credential)))
                .collect(),
            labels: options.labels,
            network: Some(options.network)
                .filter(|name| name != "default" && name != "bridge")
                .unwrap_or_default(),
            platform: options.platform,
            pull: options.pull,
            secrets: secrets
                .map(|secret| (secret.id, Secret::from(secret.content)))
                .collect(),
            hosts: self.resolve_hosts(options.hosts)?,
            shm_bytes: options.shm_bytes,
            limits: step_limits(options.limits.unwrap_or_default())?,
            no_cache_stages: options.no_cache_stages,
            contexts: options
                .named_contexts
                .into_iter()
                .filter_map(named_context)
                .collect(),
            context_directory: options.context_directory,
            all_stages: options.all_stages,
            stack: Some(options.stack).filter(|it| !it.is_empty()),
        })
    }

    /// Resolves `--add-host` entries. `host-gateway` becomes the node's address as seen from containers.
    fn resolve_hosts(&self, hosts: Vec<v1::ImageBuildHost>) -> Result<Vec<(String, String)>, Status> {
        let gateway = self.worker.borrow();
        let gateway = gateway
            .as_ref()
            .map(|worker| crate::network::uplink::host_gateway(worker.steps.host().into()).to_string());
        let address = |host: &v1::ImageBuildHost| match (host.address.as_str(), &gateway) {
            ("host-gateway", Some(gateway)) => Some(gateway.clone()),
            (address, _) => address.parse::<IpAddr>().ok().map(|address| address.to_string()),
        };
        let hosts = hosts.into_iter();
        hosts
            .map(|host| match address(&host) {
                Some(address) => Ok((host.name, address)),
                None => {
                    let message = format!("invalid address {} for host {}", host.address, host.name);
                    Err(status(
                        Details::new(ErrorCode::Invalid, message).with_field("add-host"),
                    ))
                }
            })
            .collect()
    }
}

fn named_context(context: v1::ImageBuildContext) -> Option<(String, NamedContext)> {
    let content = match context.source? {
        Source::Image(image) => NamedContext::Image(image),
        Source::Directory(directory) => NamedContext::Directory(directory),
    };
    Some((context.name, content))
}

fn step_limits(limits: v1::ImageBuildLimits) -> Result<Limits, Status> {
    if (1..MIN_MEMORY_BYTES).contains(&limits.memory_bytes) {
        // Docker's clients match this text.
        let details = Details::new(ErrorCode::Invalid, "Minimum memory limit allowed is 6MB");
        return Err(status(details.with_field("memory")));
    }
    let ulimit = |(name, v1::Ulimit { soft, hard })| Ulimit { name, soft, hard };
    Ok(Limits {
        memory: Some(limits.memory_bytes).filter(|bytes| *bytes != 0),
        memory_swap: Some(limits.memory_swap_bytes).filter(|bytes| *bytes != 0),
        cpu_nanos: Some(limits.cpu_nanos).filter(|nanos| *nanos != 0),
        cpu_shares: Some(limits.cpu_shares).filter(|shares| *shares != 0),
        cpuset: Some(limits.cpuset).filter(|cpus| !cpus.is_empty()),
        ulimits: limits.ulimits.into_iter().map(ulimit).collect(),
        ..Limits::default()
    })
}
