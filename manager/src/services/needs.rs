//! The `Needs` service, which reports to a node which of its volumes and images it must keep.

use crate::{access::caller_node, driver::DriverHandle, images::registries, resolver::ImageResolver};
use shoal_api::{
    convert::{Details, status},
    v1::{self, ErrorCode, needs_server::Needs},
};
use shoal_core::data::{
    needs::{self, Need},
    trash,
};
use std::{collections::BTreeMap, sync::Arc};
use tonic::{Request, Response, Status};

pub(crate) struct NeedsService {
    handle: DriverHandle,
    resolver: Arc<dyn ImageResolver>,
    is_development: bool,
}

impl NeedsService {
    pub(crate) fn new(handle: DriverHandle, resolver: Arc<dyn ImageResolver>, is_development: bool) -> Self {
        Self {
            handle,
            resolver,
            is_development,
        }
    }
}

#[tonic::async_trait]
impl Needs for NeedsService {
    async fn check(&self, request: Request<v1::NeedsRequest>) -> Result<Response<v1::NeedsResponse>, Status> {
        let node = caller_node(request.extensions()).and_then(|id| self.handle.view().node(&id).cloned());
        let node = node.ok_or_else(|| {
            status(Details::new(
                ErrorCode::Forbidden,
                "the caller is not a node of this cluster",
            ))
        })?;
        let message = request.into_inner();
        let pulled = message.pulled_images.into_iter().collect();
        let in_registry = registries::confirmed(self.resolver.as_ref(), &self.handle.view(), pulled).await;
        // The store may have changed during the registry lookups.
        let view = self.handle.view();
        let needs = needs::of(&view);
        // A restored cluster may have an outdated setting, and its users may yet need the trash.
        let period = (!view.is_on_hold()).then(|| trash::period(&view, self.is_development));
        Ok(Response::new(v1::NeedsResponse {
            trash_period_ns: period.map(|period| u64::try_from(period.as_nanos()).unwrap_or(u64::MAX)),
            volumes: to_proto(needs.volumes_on(&node, &message.volumes.into_iter().collect())),
            images: to_proto(needs.images_on(&node.id, &message.images.into_iter().collect(), &in_registry)),
        }))
    }
}

fn to_proto(needs: BTreeMap<String, Need>) -> Vec<v1::Need> {
    let convert = |(name, need): (String, Need)| v1::Need {
        name,
        user: need.user,
        blocks_removal: need.blocks_removal,
    };
    needs.into_iter().map(convert).collect()
}
