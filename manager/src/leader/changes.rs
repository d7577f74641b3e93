//! Waits a short while for the verdict on a change. The caller repeats the call, so the leader keeps no state for it.

use crate::{access::CallScope, driver::DriverHandle};
use shoal_api::{
    convert::{Details, status},
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::Timestamp,
    report::verdict::{self, AwaitedChange, ChangeState, Surroundings, Target},
    store::Object,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

/// How long a call waits for a decision. The caller then gets the progress, and shows it.
const MAX_WAIT: Duration = Duration::from_millis(200);

/// The pause after a pending verdict, as a multiple of the time that it took. It limits one wait to a tenth of a core.
const PAUSE_FACTOR: u32 = 9;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of targets. It allows two goals for each service of the largest stack.
const MAX_TARGETS: usize = 20_000;

pub(super) async fn await_verdict(
    handle: &DriverHandle,
    scope: &CallScope,
    request: v1::AwaitedChange,
) -> Result<v1::ChangeVerdict, Status> {
    if request.targets.len() > MAX_TARGETS {
        let message = format!(
            "expected at most {MAX_TARGETS} targets, found {}",
            request.targets.len()
        );
        return Err(status(
            Details::new(ErrorCode::TooLarge, message).with_field("targets"),
        ));
    }
    let targets = request.targets.into_iter().map(Target::try_from);
    let change = AwaitedChange {
        targets: targets.collect::<Result<_, _>>()?,
        since: request.since.map_or_else(|| handle.now(), Timestamp),
    };
    check_access(handle, scope, &change)?;
    let mut applied = handle.applied();
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let start = Instant::now();
        applied.mark_unchanged();
        let now = handle.now();
        let verdict = verdict::judge(
            &Surroundings::new(&handle.view(), &handle.proxy_reports.problems(), now),
            &change,
        );
        if !matches!(verdict.state, ChangeState::Pending(_)) || start >= deadline {
            return Ok(v1::ChangeVerdict {
                since: change.since.0,
                ..verdict.into()
            });
        }
        let wake_at = verdict
            .due
            .map_or(deadline, |due| deadline.min(start + due.since(now)));
        sleep(MAX_PAUSE.min(start.elapsed() * PAUSE_FACTOR)).await;
        drop(timeout_at(wake_at, applied.changed()).await);
    }
}

/// Refuses a service that exists outside the caller's stacks.
fn check_access(handle: &DriverHandle, scope: &CallScope, change: &AwaitedChange) -> Result<(), Status> {
    let view = handle.view();
    let mut services = change
        .targets
        .iter()
        .filter_map(|target| view.service(&target.service));
    match services.find(|service| {
        service.removal.is_none() && !scope.contains(&view, &Object::Service((*service).clone()))
    }) {
        Some(service) => Err(status(Details::new(
            ErrorCode::NotFound,
            format!("there is no service {:?}", service.id.as_str()),
        ))),
        None => Ok(()),
    }
}
