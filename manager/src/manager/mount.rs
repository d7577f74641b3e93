//! Assembles all services of a manager, each with its message size limit.
//!
//! They share the driver handle and the stream broker. The access guard handles authorization.

use super::Components;
use crate::{
    access::{AccessGuard, caller_node, guarded},
    audit::AuditLog,
    authority::CertificateAuthority,
    dashboard::TokenAuthenticator,
    images::ImageFinder,
    leader::{backup::ClusterBackups, problems::ProblemsService},
    resolver::ImageResolver,
    services::{
        addresses::AddressesService,
        alerts::AlertsService,
        automation::AutomationService,
        ca::CaService,
        cluster_backups::ClusterBackupsService,
        containers::ContainersService,
        control::{ControlService, ManagerInfo, Resolver},
        dispatcher::DispatcherService,
        history::HistoryService,
        host_paths::HostPathsService,
        images::ImagesService,
        members::MembersService,
        needs::NeedsService,
        node_changes::NodeChangesService,
        payloads::PayloadsService,
        routing::RoutingService,
        survey::Surveyor,
        usage::UsageService,
        users::UsersService,
        volumes::VolumesService,
        watch::WatchService,
    },
    streams::{ExecService, LogsService, StreamsService},
    transport::RaftService,
};
use shoal_api::{
    limits::{CHUNK_BYTES, MAX_MESSAGE_BYTES},
    v1::{
        alerts_server::AlertsServer, audit_server::AuditServer, automation_server::AutomationServer,
        backups_server::BackupsServer, ca_server::CaServer, cluster_backups_server::ClusterBackupsServer,
        containers_server::ContainersServer, control_server::ControlServer,
        dashboard_server::DashboardServer, dispatcher_server::DispatcherServer, exec_server::ExecServer,
        floating_addresses_server::FloatingAddressesServer, history_server::HistoryServer,
        host_paths_server::HostPathsServer, images_server::ImagesServer, logs_server::LogsServer,
        members_server::MembersServer, mirrors_server::MirrorsServer, needs_server::NeedsServer,
        node_changes_server::NodeChangesServer, payloads_server::PayloadsServer,
        problems_server::ProblemsServer, raft_server::RaftServer, routing_server::RoutingServer,
        streams_server::StreamsServer, usage_server::UsageServer, users_server::UsersServer,
        volumes_server::VolumesServer, watch_server::WatchServer,
    },
};
use shoal_core::model::IdGen;
use shoal_dashboard::Dashboard;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::service::Routes;

/// Maximum request size of the CA service. A token and a CSR take about two kilobytes.
const MAX_CA_BYTES: usize = 64 << 10;

macro_rules! bounded {
    ($server:expr) => {
        $server
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    };
}

/// Dependencies that only some services need.
pub(super) struct ServiceDeps {
    pub(super) audit: AuditLog,
    pub(super) authority: CertificateAuthority,
    pub(super) resolver: Arc<dyn ImageResolver>,
    pub(super) facts: ManagerInfo,
    pub(super) roster: watch::Receiver<()>,
    pub(super) backups: ClusterBackups,
}

#[expect(clippy::too_many_lines, reason = "names every service")]
pub(super) fn build_services(components: &Components, guard: &AccessGuard, deps: ServiceDeps) -> Routes {
    let handle = || components.handle.clone();
    let broker = components.broker.clone();
    let facts = deps.facts;
    let finder = ImageFinder::new(handle(), components.nodes.clone());
    let images = ImagesService::new(
        handle(),
        components.nodes.clone(),
        finder.clone(),
        components.copy_targets.clone(),
    );
    let needs = NeedsService::new(handle(), Arc::clone(&deps.resolver), facts.is_development);
    let host_paths = HostPathsService::new(handle(), components.nodes.clone());
    let resolver = Arc::new(Resolver::new(deps.resolver, finder));
    let containers = ContainersService::new(
        handle(),
        Arc::clone(&resolver),
        components.nodes.clone(),
        facts.node.clone(),
    );
    let mirrors = crate::leader::mirrors::MirrorRunner {
        handle: handle(),
        nodes: components.nodes.clone(),
    };
    tokio::spawn(
        components
            .streams_shutdown
            .clone()
            .run_until_cancelled_owned(crate::leader::supervise(&components.handle, mirrors.clone())),
    );
    let volumes = VolumesService::new(
        handle(),
        components.volumes.clone(),
        mirrors,
        facts.node.clone(),
        Arc::clone(&deps.backups.store_lock),
    );
    let ca = CaService::new(
        handle(),
        deps.authority,
        facts.node.clone(),
        IdGen::new(rand::random()),
    );
    let membership = components.membership.clone();
    let nodes = components.nodes.clone();
    let payloads = PayloadsService::new(Surveyor {
        handle: handle(),
        images: Arc::clone(&resolver),
        nodes: nodes.clone(),
    });
    let control = ControlService::new(handle(), resolver, facts, membership, nodes);
    let watch = WatchService::new(handle(), components.streams_shutdown.clone());
    let streaming = components.streams_shutdown.clone();
    let backups = ClusterBackupsService::new(
        deps.backups,
        components.nodes.clone(),
        volumes.clone(),
        streaming.clone(),
    );
    let changes = NodeChangesService::new(handle(), streaming.clone());
    let routing = RoutingService::new(handle(), components.nodes.clone(), streaming.clone());
    let automation = AutomationService::new(handle(), components.nodes.clone(), streaming.clone());
    let logs = LogsService::new(handle(), broker.clone(), components.nodes.clone());
    let exec = ExecService::new(handle(), broker.clone());
    let dispatcher = DispatcherService::new(
        handle(),
        broker.clone(),
        components.nodes.clone(),
        caller_node,
        deps.roster,
        streaming,
    );
    let raft = RaftService {
        cluster: components.cluster.clone(),
        handle: handle(),
        guard: guard.clone(),
        addresses: components.addresses.clone(),
        shutdown: components.peers_shutdown.clone(),
    };
    let members = MembersService::new(
        handle(),
        broker.clone(),
        components.raft_id,
        components.addresses.clone(),
    );
    Routes::new(bounded!(ControlServer::new(control)))
        .add_service(bounded!(ClusterBackupsServer::new(backups)))
        .add_service(bounded!(ContainersServer::new(containers)))
        .add_service(bounded!(WatchServer::new(watch)))
        .add_service(bounded!(DispatcherServer::new(dispatcher)))
        .add_service(bounded!(NodeChangesServer::new(changes)))
        .add_service(bounded!(ProblemsServer::new(ProblemsService(handle()))))
        .add_service(bounded!(AlertsServer::new(AlertsService(handle()))))
        .add_service(bounded!(FloatingAddressesServer::new(AddressesService::new(
            handle(),
            components.nodes.clone()
        ))))
        .add_service(bounded!(MirrorsServer::new(volumes.clone())))
        .add_service(bounded!(NeedsServer::new(needs)))
        .add_service(bounded!(ImagesServer::new(images)))
        .add_service(bounded!(HostPathsServer::new(host_paths)))
        .add_service(bounded!(PayloadsServer::new(payloads)))
        .add_service(bounded!(UsersServer::new(UsersService::new(
            handle(),
            deps.audit.clone()
        ))))
        .add_service(bounded!(UsageServer::new(UsageService::new(
            handle(),
            components.nodes.clone()
        ))))
        .add_service(bounded!(HistoryServer::new(HistoryService {
            handle: handle(),
            nodes: components.nodes.clone(),
            audit: deps.audit.clone(),
        })))
        .add_service(bounded!(BackupsServer::new(volumes.clone())))
        .add_service(bounded!(VolumesServer::new(volumes)))
        // Callable without a certificate, hence the lower limit.
        .add_service(
            CaServer::new(ca)
                .max_decoding_message_size(MAX_CA_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(bounded!(AuditServer::new(deps.audit)))
        .add_service(bounded!(RaftServer::new(raft)))
        .add_service(bounded!(MembersServer::new(members)))
        .add_service(bounded!(RoutingServer::new(routing)))
        .add_service(bounded!(AutomationServer::new(automation)))
        .add_service(bounded!(LogsServer::new(logs)))
        .add_service(bounded!(ExecServer::new(exec)))
        .add_service(bounded!(StreamsServer::new(StreamsService::new(
            broker,
            caller_node
        ))))
}

/// Adds the dashboard's tunnel to the services, and puts them behind the guard. The dashboard calls a guarded copy
/// without the tunnel, so tunnels cannot be nested.
pub(super) fn guard_with_dashboard(
    components: &Components,
    guard: &Arc<AccessGuard>,
    services: Routes,
) -> (Routes, Dashboard) {
    let router = components.router(guard, services.clone());
    let protect = |routes| guarded(routes, Arc::clone(guard), router.clone());
    let authenticator = Arc::new(TokenAuthenticator {
        guard: Arc::clone(guard),
        handle: components.handle.clone(),
    });
    let dashboard = Dashboard::new(
        protect(services.clone()),
        authenticator,
        components.streams_shutdown.clone(),
    );
    let tunnel = DashboardServer::new(dashboard.clone()).max_decoding_message_size(2 * CHUNK_BYTES);
    (protect(services.add_service(tunnel)), dashboard)
}
