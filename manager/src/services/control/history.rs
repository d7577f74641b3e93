//! Revisions of services and stacks: history, rollback, and pausing an update.
//!
//! A rollback resolves no tag, because a revision records the digest that its tasks ran.

use super::{ControlService, deploy::StackWrite, refusal_status, write::unexpected_response};
use crate::{
    access::CallScope,
    services::{
        author::{Author, dry_run},
        survey::SurveyOptions,
    },
};
use shoal_api::v1;
use shoal_core::{
    model::{Revision, Version},
    plan::dispatcher::Position,
    report::differences,
    request::{Request, Response, UpdateTarget},
    store::{resolve, stack_history},
};
use std::sync::Arc;
use tonic::Status;

impl ControlService {
    pub(super) async fn roll_back(
        &self,
        author: &Author,
        message: v1::RollbackServiceRequest,
    ) -> Result<v1::RollbackServiceResponse, Status> {
        let reference = message.reference;
        let version = Version(message.version);
        let to = message.to;
        let request = if message.previous_spec {
            Request::RestorePreviousSpec { reference, version }
        } else {
            Request::RollbackService {
                reference,
                version,
                to,
            }
        };
        self.check_rollback_images(&author.scope.write(request.clone()))
            .await?;
        let written = self.surveyor.write(author, request, &message.request_id).await?;
        let id = match &written.response {
            Response::Service { id } => id.to_string(),
            // A retried request that had already taken effect.
            Response::Done => String::new(),
            other => return Err(unexpected_response(other)),
        };
        Ok(v1::RollbackServiceResponse {
            position: self.position(),
            id,
            warnings: written.warnings(),
        })
    }

    /// Refuses a rollback whose images are unavailable, before it stops any task.
    async fn check_rollback_images(&self, request: &Request) -> Result<(), Status> {
        match dry_run(&self.handle.view(), request.clone()) {
            Ok(plan) => self.images.check_rollback(&plan.changes).await,
            // The proposal reports the rejection, unless it is the retry of a request that took effect.
            Err(_) => Ok(()),
        }
    }

    pub(super) fn service_revisions(
        &self,
        scope: &CallScope,
        reference: &str,
    ) -> Result<v1::ServiceHistoryResponse, Status> {
        let view = self.handle.view();
        let service = scope.service(&view, reference).map_err(refusal_status)?;
        let revisions: Vec<_> = view.revisions_of_service(&service.id).collect();
        let before = std::iter::once(None).chain(revisions.iter().copied().map(Some));
        let summaries = before
            .zip(&revisions)
            .map(|(before, it)| revision_summary(before, it));
        Ok(v1::ServiceHistoryResponse {
            id: service.id.to_string(),
            name: service.spec.name.clone(),
            current: service.revision,
            previous: service.previous_revision,
            revisions: summaries.collect(),
            position: Some(Position::of(&view).into()),
        })
    }

    pub(super) async fn roll_back_stack(
        &self,
        author: &Author,
        message: v1::RollbackStackRequest,
    ) -> Result<v1::DeployStackResponse, Status> {
        let request = author.scope.write(Request::RollbackStack {
            reference: message.reference.clone(),
            to: message.to,
            prune: message.prune,
        });
        self.check_rollback_images(&request).await?;
        let write = StackWrite {
            request,
            reference: message.reference,
            request_id: message.request_id,
            author: author.with_gate(message.gate.unwrap_or_default().try_into()?),
            survey: SurveyOptions {
                is_plan: message.plan,
                ..SurveyOptions::default()
            },
        };
        Box::pin(self.change_stack(write)).await
    }

    pub(super) fn stack_revisions(
        &self,
        scope: &CallScope,
        reference: &str,
    ) -> Result<v1::StackHistoryResponse, Status> {
        let view = self.handle.view();
        // The differences name variables without their values, so they come from the unredacted stack.
        let id = resolve::stack(&scope.view(view.clone()), reference)
            .map_err(refusal_status)?
            .id
            .clone();
        let stack = resolve::stack(&view, id.as_str()).map_err(refusal_status)?;
        let revisions = stack_history::revisions(&view, stack);
        let before = std::iter::once(None).chain(revisions.iter().map(Some));
        let summaries = before
            .zip(&revisions)
            .map(|(before, it)| v1::StackRevisionSummary {
                number: it.number,
                deployed_at: it.deployed_at.0,
                failed: it.failed,
                changes: before.map_or_else(Vec::new, |before| differences::between_stacks(before, it)),
            });
        Ok(v1::StackHistoryResponse {
            revisions: summaries.collect(),
            position: Some(Position::of(&view).into()),
        })
    }

    pub(super) async fn pause(
        &self,
        author: &Author,
        scope: &CallScope,
        message: v1::PauseUpdateRequest,
    ) -> Result<v1::PauseUpdateResponse, Status> {
        let target = if message.stack {
            UpdateTarget::Stack(message.reference)
        } else {
            UpdateTarget::Service(message.reference)
        };
        let request = scope.write(Request::PauseUpdate {
            target: target.clone(),
            resume: message.resume,
        });
        self.check_rollback_images(&request).await?;
        self.propose(author, request, &message.request_id).await?;
        let view = scope.view(self.handle.view());
        let services = target.services(&view).map_err(refusal_status)?;
        Ok(v1::PauseUpdateResponse {
            position: self.position(),
            service_ids: services.iter().map(|service| service.id.to_string()).collect(),
        })
    }
}

fn revision_summary(before: Option<&Arc<Revision>>, revision: &Revision) -> v1::RevisionSummary {
    let container = &revision.task.container;
    v1::RevisionSummary {
        number: revision.key.number,
        meta: Some(revision.meta.into()),
        outcome: v1::Outcome::from(revision.outcome).into(),
        image: container.image.clone(),
        image_digest: container.image_digest.clone(),
        changes: before.map_or_else(Vec::new, |before| {
            differences::between_revisions(before, revision)
        }),
    }
}
