//! Every service of a manager, each with the bound of its messages.
//!
//! They share the driver's handle and the broker of streams; who may call them is the guard's business.

use super::Parts;
use crate::{
    access::{Guard, caller_node},
    authority::Authority,
    images::ImageFinder,
    resolver::ImageResolver,
    services::{
        ca::CaService,
        containers::ContainersService,
        control::{ControlService, Facts, Resolver},
        dispatcher::{DispatcherService, Roster},
        host_paths::HostPathsService,
        images::ImagesService,
        members::MembersService,
        payloads::PayloadsService,
        users::UsersService,
        watch::WatchService,
    },
    streams::{ExecService, LogsService, StreamsService},
    transport::RaftService,
};
use shoal_api::{
    limits::MAX_MESSAGE_BYTES,
    v1::{
        ca_server::CaServer, containers_server::ContainersServer, control_server::ControlServer,
        dispatcher_server::DispatcherServer, exec_server::ExecServer, host_paths_server::HostPathsServer,
        images_server::ImagesServer, logs_server::LogsServer, members_server::MembersServer,
        payloads_server::PayloadsServer, raft_server::RaftServer, streams_server::StreamsServer,
        users_server::UsersServer, watch_server::WatchServer,
    },
};
use shoal_core::model::IdGen;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::service::Routes;

/// A token and a certificate request: two kilobytes.
const MAX_CA_BYTES: usize = 64 << 10;

macro_rules! bounded {
    ($server:expr) => {
        $server
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    };
}

/// What only some services need.
pub(super) struct Mounted {
    pub(super) authority: Authority,
    pub(super) resolver: Arc<dyn ImageResolver>,
    pub(super) facts: Facts,
    pub(super) roster: watch::Receiver<Roster>,
}

pub(super) fn services(parts: &Parts, guard: &Guard, mounted: Mounted) -> Routes {
    let handle = || parts.handle.clone();
    let broker = parts.broker.clone();
    let Mounted {
        authority,
        resolver,
        facts,
        roster,
    } = mounted;
    let finder = ImageFinder::new(handle(), parts.nodes.clone());
    let images = ImagesService::new(handle(), parts.nodes.clone(), finder.clone());
    let host_paths = HostPathsService::new(handle(), parts.nodes.clone());
    let resolver = Arc::new(Resolver::new(resolver, finder));
    let containers = ContainersService::new(handle(), Arc::clone(&resolver), facts.node.clone());
    let ca = CaService::new(
        handle(),
        authority,
        facts.node.clone(),
        IdGen::new(rand::random()),
    );
    let control = ControlService::new(handle(), resolver, facts, parts.membership.clone());
    let watch = WatchService::new(handle(), parts.streaming.clone());
    let streaming = parts.streaming.clone();
    let dispatcher = DispatcherService::new(handle(), broker.clone(), caller_node, roster, streaming);
    let raft = RaftService {
        cluster: parts.cluster.clone(),
        handle: handle(),
        guard: guard.clone(),
        addresses: parts.addresses.clone(),
        shutdown: parts.members_gone.clone(),
    };
    let members = MembersService::new(handle(), broker.clone(), parts.raft_id, parts.addresses.clone());
    Routes::new(bounded!(ControlServer::new(control)))
        .add_service(bounded!(ContainersServer::new(containers)))
        .add_service(bounded!(WatchServer::new(watch)))
        .add_service(bounded!(DispatcherServer::new(dispatcher)))
        .add_service(bounded!(ImagesServer::new(images)))
        .add_service(bounded!(HostPathsServer::new(host_paths)))
        .add_service(bounded!(PayloadsServer::new(PayloadsService::new(handle()))))
        .add_service(bounded!(UsersServer::new(UsersService::new(handle()))))
        // Anyone may ask it, without a certificate.
        .add_service(
            CaServer::new(ca)
                .max_decoding_message_size(MAX_CA_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(bounded!(RaftServer::new(raft)))
        .add_service(bounded!(MembersServer::new(members)))
        .add_service(bounded!(LogsServer::new(LogsService::new(
            handle(),
            broker.clone()
        ))))
        .add_service(bounded!(ExecServer::new(ExecService::new(
            handle(),
            broker.clone()
        ))))
        .add_service(bounded!(StreamsServer::new(StreamsService::new(
            broker,
            caller_node
        ))))
}
