//! The one path of a caller's write: it is planned, reviewed, checked against the caller's gate, and committed.

use super::{refusal_status, write_error_status};
use crate::{
    access::CallScope,
    driver::{DriverHandle, WriteError, wall_now},
};
use shoal_api::{
    access::FIRST_TRY,
    convert::{refusal_details, status},
    review::CallReview,
    v1,
};
use shoal_core::{
    model::{IdGen, RequestId},
    request::{
        self, Request, RequestContext, Response,
        rejection::{Rejection, RejectionCode},
    },
    review::{Finding, Gate, Review},
    store::{Change, StoreView},
};
use shoal_machine::ProposeError;
use tonic::Status;

/// Maximum size of the findings in a refusal, which travels in a header. A client that confirms these gets the next ones.
const MAX_REFUSAL_BYTES: usize = 4096;

/// The caller of a write.
#[derive(Clone, Debug)]
pub(super) struct Author {
    pub(super) scope: CallScope,
    pub(super) gate: Gate,
    /// Whether no earlier attempt of this write can still arrive.
    is_first_attempt: bool,
    /// Present if the client reads reviews.
    call: Option<CallReview>,
}

/// The result of a write.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) response: Response,
    pub(super) findings: Vec<Finding>,
}

/// A request that has been planned, but not proposed.
pub(super) struct DryRun {
    pub(super) changes: Vec<Change>,
    pub(super) response: Response,
    pub(super) review: Review,
}

impl Author {
    pub(super) fn of<T>(request: &tonic::Request<T>) -> Result<Self, Status> {
        let call = request.extensions().get::<CallReview>().cloned();
        let gate = call
            .as_ref()
            .map(|call| call.gate.clone().try_into())
            .transpose()?;
        Ok(Self {
            scope: CallScope::of(request),
            gate: gate.unwrap_or_default(),
            is_first_attempt: request.metadata().contains_key(FIRST_TRY),
            call,
        })
    }

    /// Adds the gate that is a part of the call's message.
    pub(super) fn with_gate(&self, gate: Gate) -> Self {
        Self {
            gate: gate.and(&self.gate),
            ..self.clone()
        }
    }

    /// Carries out a request, to which the handler has attached the caller's limits.
    pub(super) async fn propose(
        &self,
        handle: &DriverHandle,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Response, Status> {
        Ok(Box::pin(self.commit(handle, request, id, Vec::new()))
            .await?
            .response)
    }

    /// Like `propose`, for a request with the further findings `surveyed`, which do not follow from the store.
    pub(super) async fn commit(
        &self,
        handle: &DriverHandle,
        request: Request,
        id: Option<RequestId>,
        surveyed: Vec<Finding>,
    ) -> Result<Written, Status> {
        // A refusal has no room for its findings, so they are computed again.
        let copy = (self.call.is_some() && self.gate.refuses.is_some()).then(|| Box::new(request.clone()));
        match Box::pin(handle.propose(self.gate.clone(), request, id)).await {
            Ok((response, mut review)) => {
                review.findings.extend(surveyed);
                Ok(self.report(response, review, false))
            }
            Err(WriteError::Propose(ProposeError::Refused(refusal)))
                if refusal.code == RejectionCode::Unconfirmed =>
            {
                let plan = copy.and_then(|request| dry_run(&handle.view(), *request).ok());
                Err(self.refusal(
                    refusal,
                    &plan.map(|plan| plan.review.findings).unwrap_or_default(),
                ))
            }
            Err(error) => Err(write_error_status(error)),
        }
    }

    /// Returns the state on which a write that changes nothing may be answered without a log entry.
    ///
    /// There is none after a first attempt. The entry must then record the request's id, or else an earlier attempt could take
    /// effect after this response and undo the changes of others.
    pub(super) async fn view_for_shortcut(&self, handle: &DriverHandle) -> Option<StoreView> {
        if self.is_first_attempt {
            handle.read_index().await.ok()
        } else {
            None
        }
    }

    /// Fails if the gate refuses one of the findings.
    pub(super) fn check(&self, findings: &[Finding]) -> Result<(), Status> {
        self.gate
            .check(findings)
            .map_err(|refusal| self.refusal(refusal, findings))
    }

    /// Sends the review to the client.
    pub(super) fn report(&self, response: Response, review: Review, is_plan: bool) -> Written {
        if let Some(call) = &self.call {
            call.add(v1::Review {
                findings: review.findings.iter().cloned().map(Into::into).collect(),
                effects: review.effects.into_iter().map(Into::into).collect(),
                is_plan,
            });
        }
        Written {
            response,
            findings: review.findings,
        }
    }

    fn refusal(&self, refusal: Rejection, findings: &[Finding]) -> Status {
        let (refused, others): (Vec<_>, Vec<_>) =
            findings.iter().partition(|finding| self.gate.refuses(finding));
        if self.call.is_none() || refused.is_empty() {
            return refusal_status(refusal);
        }
        let mut details = refusal_details(Rejection {
            message: "the review refuses this change".to_owned(),
            ..refusal
        });
        let mut size = 0;
        for finding in refused.into_iter().chain(others) {
            size += finding.code.name().len() + finding.subject.len() + finding.message.len();
            if size > MAX_REFUSAL_BYTES && !details.findings.is_empty() {
                break;
            }
            details.findings.push(finding.clone().into());
        }
        status(details)
    }
}

impl Written {
    /// Returns the findings for a client that reads no reviews, such as one of Docker's API.
    pub(super) fn warnings(&self) -> Vec<String> {
        Finding::messages(self.findings.clone())
    }
}

/// Plans and reviews a request. Any generated ids are discarded.
pub(super) fn dry_run(view: &StoreView, request: Request) -> Result<DryRun, Rejection> {
    dry_run_of_client(view, request, None)
}

/// Like `dry_run`, for a client that knows only the settings of one entry format.
pub(super) fn dry_run_of_client(
    view: &StoreView,
    request: Request,
    client_format: Option<u32>,
) -> Result<DryRun, Rejection> {
    let gate = Gate {
        client_format,
        ..Gate::default()
    };
    let request = Request::Gated {
        gate,
        request: Box::new(request),
    };
    let mut ids = IdGen::new(rand::random());
    let (changes, response) = request::plan(
        view,
        &request,
        &mut RequestContext::for_dry_run(view, &mut ids, wall_now()),
    )?;
    let (response, review) = response.into_parts();
    Ok(DryRun {
        changes,
        response,
        review,
    })
}
