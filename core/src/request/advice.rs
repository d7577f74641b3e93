//! The commands that reports and findings recommend. Each is planned first, and is not recommended if the leader would refuse it.

use super::{
    AutomationChange, JobAction, OperationRequest, Request, RequestContext, VolumeChange,
    rejection::Rejection,
};
use crate::{
    model::{DataName, IdGen, Node, OperationId, Service, WallTime},
    store::StoreView,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Advice<'a> {
    MoveVolume {
        name: &'a str,
        from: &'a Node,
        to: Option<&'a Node>,
    },
    BackUpVolume {
        name: &'a str,
        node: &'a str,
    },
    RunJob(&'a Service),
    StopJob(&'a Service),
    RollBack(&'a Service),
    ForceUpdate(&'a Service),
    RemoveService(&'a Service),
}

impl Advice<'_> {
    /// Returns the command line, or the reason why the command would be refused.
    pub(crate) fn plan(self, view: &StoreView) -> Result<String, Rejection> {
        let mut ids = IdGen::from_number(0);
        let (request, arguments) = self.describe(view, OperationId::mint(&mut ids));
        super::plan(
            view,
            &request,
            &mut RequestContext::for_dry_run(view, &mut ids, WallTime::default()),
        )?;
        Ok(format!("shoal {arguments}"))
    }

    /// Returns the command line between two texts, or an empty text if the command would be refused.
    pub(crate) fn offer(self, view: &StoreView, before: &str, after: &str) -> String {
        self.plan(view)
            .map(|command| format!("{before}`{command}`{after}"))
            .unwrap_or_default()
    }

    fn describe(self, view: &StoreView, id: OperationId) -> (Request, String) {
        let start = |request| Request::ChangeVolumes(VolumeChange::Start { id, request });
        let job = |job: &Service, action| {
            Request::ChangeAutomation(AutomationChange::Job {
                reference: job.id.to_string(),
                action,
            })
        };
        match self {
            Self::MoveVolume { name, from, to } => {
                let request = OperationRequest::Move {
                    names: [name.to_owned()].into(),
                    from: Some(from.id.to_string()),
                    to: to.map(|node| node.id.to_string()),
                    empties_node: false,
                };
                let has_copies = DataName::parse(name).holders(view).nth(1).is_some();
                let source = if has_copies || to.is_some() {
                    format!(" --node {}", from.name())
                } else {
                    String::new()
                };
                let target = to
                    .map(|node| format!(" --to {}", node.name()))
                    .unwrap_or_default();
                (start(request), format!("volume{source} move {name}{target}"))
            }
            Self::BackUpVolume { name, node } => {
                let request = OperationRequest::Backup {
                    names: [name.to_owned()].into(),
                    node: Some(node.to_owned()),
                    store: None,
                    consistency: None,
                    is_scheduled: false,
                };
                let has_copies = DataName::parse(name).holders(view).nth(1).is_some();
                let source = if has_copies {
                    format!(" --node {node}")
                } else {
                    String::new()
                };
                (start(request), format!("volume{source} backup {name}"))
            }
            Self::RunJob(service) => (
                job(service, JobAction::Run),
                format!("job run {}", service.spec.name),
            ),
            Self::StopJob(service) => (
                job(service, JobAction::Stop),
                format!("job stop {}", service.spec.name),
            ),
            Self::RollBack(service) => (
                Request::RollbackService {
                    reference: service.id.to_string(),
                    version: service.meta.version,
                    to: None,
                },
                format!("service rollback {}", service.spec.name),
            ),
            Self::ForceUpdate(service) => (
                Request::UpdateService {
                    reference: service.id.to_string(),
                    version: service.meta.version,
                    spec: service.spec.clone(),
                    force: true,
                },
                format!("service update --force {}", service.spec.name),
            ),
            Self::RemoveService(service) => (
                Request::RemoveService {
                    reference: service.id.to_string(),
                },
                format!("service rm {}", service.spec.name),
            ),
        }
    }
}
