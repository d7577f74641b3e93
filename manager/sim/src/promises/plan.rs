//! Checks that a stack's plan equals the deploy's report, and that the report equals what the deploy has stored.

use shoal_core::{
    model::{IdGen, Service, WallTime},
    plan::allocator::TableProgress,
    request::{self, Request, RequestContext, Response, StackAction},
    review::{Gate, Level},
    store::StoreView,
};
use std::{collections::BTreeMap, sync::Arc};

/// `before` and `after` are the states around the request's entry.
pub(crate) fn check(
    (before, after): (&StoreView, &StoreView),
    request: &Request,
    response: &Response,
) -> Result<(), String> {
    let Response::Stack { changes, .. } = response else {
        return Ok(());
    };
    let listed = changes.iter().filter(|it| it.action != StackAction::Keep);
    let listed: BTreeMap<_, _> = listed.map(|it| (&it.service, it.action)).collect();
    for service in before.services().chain(after.services()) {
        let name = &service.spec.name;
        let done = action(before.service_by_name(name), after.service_by_name(name));
        let said = listed.get(name).copied().unwrap_or(StackAction::Keep);
        if done != said {
            return Err(format!(
                "a deploy listed {said:?} for {name}, but its effect was {done:?}"
            ));
        }
    }
    let mut context = RequestContext {
        ids: &mut IdGen::from_number(4_000_000),
        now: after.now(),
        table_progress: TableProgress::default(),
        wall: WallTime(0),
        version: after.version(),
    };
    let mut plan_behind = |refuses| {
        let gate = Gate {
            refuses,
            ..Gate::default()
        };
        let gated = Request::Gated {
            gate,
            request: Box::new(request.clone()),
        };
        request::plan(before, &gated, &mut context).map(|(_, plan)| plan.into_parts())
    };
    let (plan, review) = plan_behind(None)
        .map_err(|refusal| format!("the plan of a stored deploy is refused: {refusal:?}"))?;
    let has_loss = review.findings.iter().any(|finding| finding.level == Level::Loss);
    if plan_behind(Some(Level::Loss)).is_ok() == has_loss {
        return Err(format!(
            "a gate disagrees with the findings {:?}",
            review.findings
        ));
    }
    if lines(&plan) == lines(response) {
        Ok(())
    } else {
        Err(format!(
            "the plan was {:?}, but the deploy did {:?}",
            lines(&plan),
            lines(response)
        ))
    }
}

fn action(before: Option<&Arc<Service>>, after: Option<&Arc<Service>>) -> StackAction {
    let [before, after] = [before, after].map(|service| service.filter(|it| it.removal.is_none()));
    let state = |it: &Service| (it.revision, it.update.as_ref().map(|update| update.state));
    match (before, after) {
        (None, Some(_)) => StackAction::Create,
        (Some(_), None) => StackAction::Remove,
        (Some(old), Some(new)) if !has_same_spec(old, new) || state(old) != state(new) => StackAction::Update,
        (Some(_), Some(_)) | (None, None) => StackAction::Keep,
    }
}

/// Compares the specs except for an autoscaled count, which is no setting: the update of a sidecar wakes its service.
fn has_same_spec(old: &Service, new: &Service) -> bool {
    let mut spec = new.spec.clone();
    if spec.automation.autoscale.is_some() {
        spec.mode = old.spec.mode;
    }
    spec == old.spec
}

/// Returns what a user sees of the response. It has no ids, which differ between a plan and its deploy.
fn lines(response: &Response) -> Vec<(String, StackAction, Vec<String>)> {
    let Response::Stack {
        networks,
        changes,
        settings,
        ..
    } = response
    else {
        return Vec::new();
    };
    let services = changes.iter().map(|it| (&it.service, it.action, &it.details));
    let all = services
        .chain(networks.iter().map(|it| (&it.network, it.action, &it.details)))
        .chain(settings.iter().map(|it| (&it.subject, it.action, &it.details)));
    all.map(|(name, action, details)| (name.clone(), action, details.clone()))
        .collect()
}
