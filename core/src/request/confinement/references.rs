//! Checks the networks, secrets, volumes, hosts, ports and other services that an operator's service uses.
//!
//! The patterns have no `..`, so a new field does not compile until it is classified here.

use super::{
    Confinement, Verdict, forbidden,
    options::{self, reject_any},
};
use crate::{
    data::volumes::owners::{VolumeClaim, has_prefix},
    model::{
        AutomationSpec, ContainerSpec, HttpRoute, Payload, PortGrant, PublishedPort, Revision, RoutingSpec,
        Service, ServiceId, ServiceSpec, SharedKind, StackId, TaskSpec, UserRights, project_digest,
        syntax::route::HttpUrl,
    },
    request::user_namespaces,
    routing::routes,
    store::{
        StoreView,
        user_scope::{payload_stack, stack_name},
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// An index of the services that existed before the request.
#[derive(Default)]
pub(super) struct ExistingUses<'a> {
    /// The services that join the namespaces of the service with this name.
    pub(super) sharers: BTreeMap<&'a str, Vec<&'a ServiceId>>,
    volumes: Vec<VolumeClaim>,
    /// The digests of the project files that only other stacks use.
    foreign_files: BTreeSet<&'a str>,
}

impl<'a> ExistingUses<'a> {
    pub(super) fn of(view: &'a StoreView, rights: &UserRights) -> Self {
        let mut uses = Self::default();
        let mut own_files = BTreeSet::new();
        for service in view.services() {
            uses.volumes.extend(VolumeClaim::of_service(view, service));
            if let Some(target) = service.spec.task.container.shares_with() {
                uses.sharers.entry(target).or_default().push(&service.id);
            }
            let images = view
                .revisions_of_service(&service.id)
                .flat_map(|it| it.task.container.images());
            let files = images.filter_map(|(image, _)| project_digest(image));
            if rights.has_stack(stack_name(view, service.stack.as_ref())) {
                own_files.extend(files);
            } else {
                uses.foreign_files.extend(files);
            }
        }
        uses.foreign_files.retain(|digest| !own_files.contains(digest));
        uses
    }
}

impl Confinement<'_> {
    pub(super) fn check_service(&self, view: &StoreView, service: &Service) -> Verdict {
        let ServiceSpec {
            labels,
            lifecycle,
            ports,
            depends_on,
            own,
            routing:
                RoutingSpec {
                    routes,
                    canary: _,
                    publish_from: _,
                },
            automation:
                AutomationSpec {
                    affinity,
                    schedule: _,
                    autoscale: _,
                    rebalance: _,
                },
            // The revision has it, with its references resolved.
            task: _,
            name: _,
            mode: _,
            endpoint_mode: _,
            update: _,
            rollback: _,
            docker_spec: _,
        } = &service.spec;
        reject_any([(own.is_some(), "standalone containers")])?;
        let opts_out = service.spec.task.container.user_namespace == Some(crate::model::UserNamespace::Host);
        reject_any([(
            opts_out && user_namespaces::is_required(view),
            user_namespaces::HOST_USERS,
        )])?;
        options::check_labels(labels, stack_name(view, service.stack.as_ref()))?;
        options::check_lifecycle(lifecycle)?;
        let revision = view
            .revision(&service.revision_key())
            .ok_or_else(|| forbidden("its revision is missing"))?;
        self.check_revision(view, service, revision)?;
        ports.iter().try_for_each(|port| self.check_port(port))?;
        routes
            .iter()
            .try_for_each(|route| self.check_route(view, route))?;
        for name in depends_on.iter().map(|it| &it.service).chain(affinity.services()) {
            let owner = match view.service_by_name(name) {
                Some(other) => other.stack.as_ref(),
                // The other service may have been removed since.
                None => service
                    .stack
                    .as_ref()
                    .filter(|stack| has_prefix(name, stack_name(view, Some(stack)))),
            };
            self.check_use(view, owner, SharedKind::Service, name)?;
        }
        Ok(())
    }

    pub(super) fn check_revision(&self, view: &StoreView, service: &Service, revision: &Revision) -> Verdict {
        let TaskSpec {
            container,
            // Every member of a network chooses its aliases, and the allocator rejects an address that is in use.
            networks: _,
            reservations: _,
            generic_reservations: _,
            placement: _,
            restart: _,
            force_update: _,
        } = &revision.task;
        options::check_container(container, stack_name(view, service.stack.as_ref()))?;
        self.check_container_references(view, service, container)?;
        let networks = revision
            .networks
            .iter()
            .filter_map(|used| view.network(&used.network));
        for network in networks.filter(|network| !network.spec.ingress) {
            let reaches_host = network.spec.driver.is_underlay() || network.spec.host_gateways;
            let stack = if reaches_host {
                None
            } else {
                network.stack.as_ref()
            };
            self.check_use(view, stack, SharedKind::Network, &network.spec.name)?;
        }
        for key in &revision.payloads {
            let payload = view
                .payload(&key.payload)
                .ok_or_else(|| forbidden("one of its secrets or configs was removed"))?;
            self.check_payload(view, payload)?;
        }
        for claim in VolumeClaim::all(view, service, container) {
            if !claim.is_available(self.before, &self.existing().volumes, self.rights) {
                self.check_use(view, None, SharedKind::Volume, &claim.pattern)?;
            }
        }
        Ok(())
    }

    fn check_container_references(
        &self,
        view: &StoreView,
        service: &Service,
        container: &ContainerSpec,
    ) -> Verdict {
        let mut shared = [
            &container.network_service,
            &container.pid_service,
            &container.ipc_service,
        ]
        .into_iter()
        .flatten();
        let shares_foreign = shared.any(|name| {
            view.service_by_name(name)
                .is_none_or(|other| other.stack != service.stack)
        });
        let mut digests = container
            .images()
            .flat_map(|(image, pinned)| [image.rsplit('@').next(), pinned])
            .flatten();
        let has_foreign_files = digests.any(|digest| self.existing().foreign_files.contains(digest));
        reject_any([
            (shares_foreign, "the namespaces of a service outside the stack"),
            (has_foreign_files, "the project files of another stack"),
            // The node forwards queries from its own network namespace.
            (!container.dns.servers.is_empty(), "other DNS servers"),
        ])
    }

    fn check_port(&self, port: &PublishedPort) -> Verdict {
        let PublishedPort {
            published,
            published_last,
            target: _,
            protocol: _,
            mode: _,
            host_ip: _,
        } = *port;
        reject_any([(published == 0, "dynamic ports")])?;
        let ports = PortGrant {
            first: published,
            last: published_last.max(published),
        };
        if self.rights.has_ports(ports.first, ports.last) {
            Ok(())
        } else {
            not_granted(
                &format!("port {ports} was not granted to you"),
                &format!("--port-add {ports}"),
            )
        }
    }

    fn check_route(&self, view: &StoreView, route: &HttpRoute) -> Verdict {
        let HttpRoute {
            host,
            tls: _,
            basic_auth: _,
            forward_auth,
            path: _,
            port: _,
            protocol: _,
            strip_path: _,
            sticky: _,
            redirect: _,
            basic_auth_users: _,
            auth_headers: _,
            options: _,
            timeout: _,
        } = route;
        if !self.rights.has_host(host) {
            return not_granted(
                &format!("host {host} was not granted to you"),
                &format!("--host-add '{host}'"),
            );
        }
        // `route_conflicts` rejects a missing one.
        for payload in route
            .payloads()
            .filter_map(|(kind, name)| view.payload_by_name(kind, name))
        {
            self.check_payload(view, payload)?;
        }
        let candidates =
            routes::all(view).map(|(service, route)| (service.spec.name.as_str(), route, service));
        let target = forward_auth
            .as_deref()
            .and_then(HttpUrl::parse)
            .and_then(|url| routes::auth_target(&url, candidates));
        target.map_or(Ok(()), |it| {
            self.check_use(view, it.stack.as_ref(), SharedKind::Service, &it.spec.name)
        })
    }

    fn check_payload(&self, view: &StoreView, payload: &Payload) -> Verdict {
        if self.rights.has_stack(payload_stack(view, payload)) {
            return Ok(());
        }
        self.check_use(
            view,
            payload.stack.as_ref(),
            payload.spec.kind.into(),
            &payload.spec.name,
        )
    }

    fn check_use(&self, view: &StoreView, owner: Option<&StackId>, kind: SharedKind, name: &str) -> Verdict {
        if self.rights.has_stack(stack_name(view, owner)) || self.rights.shares(kind, name) {
            return Ok(());
        }
        let kind = kind.name();
        not_granted(
            &format!("{kind} {name} does not belong to your stacks"),
            &format!("--share-add '{kind}:{name}'"),
        )
    }
}

fn not_granted(message: &str, flag: &str) -> Verdict {
    Err(forbidden(message).with_hint(format!(
        "an administrator can allow it with `shoal user update {flag} USER`"
    )))
}
