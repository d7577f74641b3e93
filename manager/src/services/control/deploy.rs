//! Deploys and rolls back stacks: plans the request, completes its review with facts from the nodes, and then proposes it.

use super::{
    ControlService, images, refusal_status,
    write::{parse_spec, unexpected_response},
};
use crate::{
    access::CallScope,
    leader::mirrors::MirrorRunner,
    services::{
        author::{Author, Written},
        survey::SurveyOptions,
    },
};
use shoal_api::{identity::new_secret, v1};
use shoal_core::{
    data::volumes::policy,
    model::{IdGen, StackSpec},
    request::{self, DeployOptions, Request, Response, ServiceSource},
    review::{Finding, FindingCode, Gate},
    store::{resolve, stack_history},
};
use std::{collections::BTreeMap, time::Duration};
use tonic::Status;

/// A deploy or rollback, with the options of its call.
pub(super) struct StackWrite {
    pub(super) author: Author,
    pub(super) request: Request,
    /// The stack's name or id.
    pub(super) reference: String,
    pub(super) request_id: String,
    pub(super) survey: SurveyOptions,
}

/// Maximum number of the services, volumes or secrets that a request lists. It is more than a stack can have.
const MAX_NAMES: usize = 10_000;

/// Maximum length of the identifier of a build context, which is stored with its service.
const MAX_CONTEXT_CHARS: usize = 64;

pub(super) fn check_count(count: usize, names: &str) -> Result<(), Status> {
    if count > MAX_NAMES {
        return Err(Status::invalid_argument(format!(
            "expected at most {MAX_NAMES} {names}"
        )));
    }
    Ok(())
}

/// Reads the options of a deploy, and generates the contents of its secrets.
fn deploy_options(message: &v1::DeployStackRequest) -> Result<DeployOptions, Status> {
    let count = message
        .skipped_services
        .len()
        .max(message.generated_secrets.len());
    check_count(count, "skipped services and generated secrets")?;
    check_count(message.sources.len(), "sources of services")?;
    let source = |(name, source): (&String, &v1::ServiceSource)| {
        let source = ServiceSource {
            build_context: source.build_context.chars().take(MAX_CONTEXT_CHARS).collect(),
            sets_failure_action: source.sets_failure_action,
        };
        (name.clone(), source)
    };
    let generate = |name: &String| {
        (
            name.clone(),
            new_secret(&mut IdGen::new(rand::random())).into_bytes().into(),
        )
    };
    Ok(DeployOptions {
        prune: message.prune,
        skipped: message.skipped_services.iter().cloned().collect(),
        ignores_dependencies: message.ignore_dependencies,
        starts_ended: message.start_ended,
        stop_grace: message.stop_grace_ns.map(Duration::from_nanos),
        generated: message.generated_secrets.iter().map(generate).collect(),
        project: message.project.clone().map(TryInto::try_into).transpose()?,
        sources: message.sources.iter().map(source).collect(),
        is_rollback: false,
    })
}

impl ControlService {
    pub(super) async fn deploy(
        &self,
        author: &Author,
        mut message: v1::DeployStackRequest,
    ) -> Result<v1::DeployStackResponse, Status> {
        let scope = &author.scope;
        let mut spec: StackSpec = parse_spec(message.spec.take())?;
        images::check_limits(request::limits::stack(&spec))?;
        let options = deploy_options(&message)?;
        // The images of the skipped services may not have been built.
        let skipped = spec
            .services
            .extract_if(.., |name, _| options.skipped.contains(name));
        let skipped = Vec::from_iter(skipped);
        self.resolve_images(scope, &mut spec, &message).await?;
        spec.services.extend(skipped);
        let lacks_backups = message.default_backups
            && policy::offer_default(&self.handle.view(), &mut spec, *scope != CallScope::All);
        let name = spec.name.clone();
        let runner = MirrorRunner {
            handle: self.handle.clone(),
            nodes: self.nodes.clone(),
        };
        let write = StackWrite {
            survey: SurveyOptions {
                is_plan: message.plan,
                project_paths: message.project_paths,
                may_query_registries: !message.no_resolve_image,
                external_volumes: spec.external_volumes.clone(),
            },
            request: runner
                .declare(
                    scope.write(Request::DeployProject { spec, options }),
                    message.mirrors.clone(),
                    self.info.is_development,
                )
                .await,
            reference: name.clone(),
            request_id: message.request_id,
            author: author.with_gate(Gate {
                client_format: Some(message.known_format),
                ..message.gate.unwrap_or_default().try_into()?
            }),
        };
        let mut response = Box::pin(self.change_stack(write)).await?;
        if response.settings.is_empty() {
            // Clients expect a setting for each mirror, which the response to a retry lacks.
            response
                .settings
                .extend(message.mirrors.keys().map(|name| v1::StackSettingChange {
                    subject: format!("{}{name}", request::MIRROR_SUBJECT),
                    mirror: Some(name.clone()),
                    ..Default::default()
                }));
        }
        if lacks_backups {
            let message = "the stack's data gets no backups; set x-shoal.backup in the compose file";
            response
                .review
                .get_or_insert_default()
                .findings
                .push(FindingCode::Remark.about(name, message).into());
        }
        Ok(response)
    }

    /// Pins the images to digests. The tag of a built image may have moved since its build, so that is looked up by digest.
    async fn resolve_images(
        &self,
        scope: &CallScope,
        spec: &mut StackSpec,
        message: &v1::DeployStackRequest,
    ) -> Result<(), Status> {
        let mut names = BTreeMap::new();
        for container in spec
            .services
            .values_mut()
            .map(|service| &mut service.task.container)
        {
            if let Some(digest) = message.built_images.get(&container.image) {
                let pinned = format!("{}@{digest}", container.image);
                names.insert(pinned.clone(), std::mem::replace(&mut container.image, pinned));
            }
        }
        let view = self.handle.view();
        scope.check_images(
            &view,
            spec.services
                .values()
                .flat_map(|service| service.task.container.images()),
        )?;
        if message.no_resolve_image || message.resolve_changed_images {
            images::keep_digests(spec, &view);
        }
        if message.no_resolve_image {
            return Ok(());
        }
        self.images
            .pin_stack(spec, !message.resolve_changed_images, &message.logins)
            .await?;
        for container in spec
            .services
            .values_mut()
            .map(|service| &mut service.task.container)
        {
            if let Some(name) = names.get(&container.image) {
                container.image.clone_from(name);
            }
        }
        Ok(())
    }

    /// Reviews the request and, unless it is a plan or its gate refuses it, carries it out.
    pub(super) async fn change_stack(&self, write: StackWrite) -> Result<v1::DeployStackResponse, Status> {
        let StackWrite {
            author,
            request,
            reference,
            request_id,
            survey,
        } = write;
        let written = self
            .surveyor
            .write_with(&author, request, &request_id, &survey)
            .await?;
        match &written.response {
            // In a dry run, a new stack has no id yet.
            _ if survey.is_plan => Ok(v1::DeployStackResponse {
                id: String::new(),
                ..self.stack_response(written)?
            }),
            Response::Stack { changes, .. } if !changes.is_empty() => self.stack_response(written),
            Response::Stack { id, .. } if self.handle.view().services_of_stack(id).next().is_none() => {
                self.stack_response(written)
            }
            _ => self.retry_response(&reference, author.gate.refuses.is_some()),
        }
    }

    fn stack_response(
        &self,
        Written { response, findings }: Written,
    ) -> Result<v1::DeployStackResponse, Status> {
        let Response::Stack {
            id,
            networks,
            changes,
            settings,
        } = response
        else {
            return Err(unexpected_response(&response));
        };
        Ok(v1::DeployStackResponse {
            id: id.to_string(),
            changes: changes.into_iter().map(Into::into).collect(),
            networks: networks.into_iter().map(Into::into).collect(),
            settings: settings.into_iter().map(Into::into).collect(),
            ..self.with_findings(findings)
        })
    }

    /// Responds to the retry of a request that has taken effect. The actions are unknown, but the client must learn what to wait for.
    fn retry_response(&self, reference: &str, is_gated: bool) -> Result<v1::DeployStackResponse, Status> {
        let view = self.handle.view();
        let stack = resolve::stack(&view, reference).map_err(refusal_status)?;
        let services = stack
            .spec
            .services
            .values()
            .filter_map(|spec| view.service_by_name(&spec.name));
        let changes = services.map(|service| v1::StackChange {
            service: service.spec.name.clone(),
            service_id: Some(service.id.to_string()),
            revision: stack_history::deployed_revision(stack, service),
            ..Default::default()
        });
        let name = &stack.spec.name;
        let message = format!(
            "the change is stored, but its warnings were lost with the first response; see `shoal stack history {name}`"
        );
        let finding = (!is_gated).then(|| FindingCode::ReviewLost.about(name, message));
        Ok(v1::DeployStackResponse {
            id: stack.id.to_string(),
            changes: changes.collect(),
            ..self.with_findings(Vec::from_iter(finding))
        })
    }

    fn with_findings(&self, findings: Vec<Finding>) -> v1::DeployStackResponse {
        v1::DeployStackResponse {
            position: self.position(),
            warnings: Finding::messages(findings.clone()),
            review: Some(v1::Review {
                findings: findings.into_iter().map(Into::into).collect(),
                ..v1::Review::default()
            }),
            ..Default::default()
        }
    }
}
