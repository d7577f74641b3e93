//! Sets, removes and lists the quotas of stacks.

use super::ControlService;
use crate::access::CallScope;
use crate::services::author::Author;
use shoal_api::v1;
use shoal_core::{plan::quota::Resource, report::problems, request::Request};
use tonic::Status;

impl ControlService {
    pub(super) async fn store_quota(
        &self,
        author: &Author,
        message: v1::SetQuotaRequest,
    ) -> Result<v1::SetQuotaResponse, Status> {
        let request = Request::ChangeQuota {
            stack: message.stack.clone(),
            change: Some(message.quota.unwrap_or_default().into()),
        };
        self.propose(author, request, &message.request_id).await?;
        let problems = problems::of_quota(&self.handle.view(), &message.stack);
        Ok(v1::SetQuotaResponse {
            warnings: problems.into_iter().map(|problem| problem.cause).collect(),
        })
    }

    pub(super) async fn delete_quota(
        &self,
        author: &Author,
        message: v1::RemoveQuotaRequest,
    ) -> Result<v1::RemoveQuotaResponse, Status> {
        let request = Request::ChangeQuota {
            stack: message.stack,
            change: None,
        };
        self.propose(author, request, &message.request_id).await?;
        Ok(v1::RemoveQuotaResponse {})
    }

    pub(super) fn quotas(&self, scope: &CallScope) -> v1::ListQuotasResponse {
        let view = self.handle.view();
        let all = view
            .cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.status.quotas);
        let visible = all.filter(|(stack, _)| scope.rights().is_none_or(|rights| rights.has_stack(stack)));
        let summaries = visible.map(|(stack, quota)| v1::QuotaSummary {
            stack: stack.clone(),
            quota: Some((*quota).into()),
            used_memory_bytes: Resource::Memory.used(&view, stack),
            used_cpu_nanos: Resource::Cpu.used(&view, stack),
            used_replicas: Resource::Replicas.used(&view, stack),
        });
        v1::ListQuotasResponse {
            quotas: summaries.collect(),
        }
    }
}
