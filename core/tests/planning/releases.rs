//! Tests of what a rollback returns to, of which services return together, and of when one-off services run.

use super::shop::{Shop, app, depend, web};
use shoal_core::{
    model::{
        TaskState::{Complete, Failed},
        *,
    },
    report::verdict::ChangeState,
    request::{Request, ServiceChange, ServiceSource, rejection::RejectionCode},
};

/// Returns a stack in which `web` needs `worker`, which needs `migrate`. Only `web` sets a failure action.
fn project() -> Shop {
    let mut shop = Shop::new([app("migrate"), web(), app("worker")]);
    shop.edit("migrate").task.restart.condition = RestartCondition::None;
    shop.edit("web").update.failure_action = FailureAction::Rollback;
    depend(shop.edit("worker"), "migrate", StartCondition::Completed);
    depend(shop.edit("web"), "worker", StartCondition::Started);
    shop
}

/// Deploys an image, and lets its migration complete.
fn migrate<'a>(shop: &'a mut Shop, image: &str) -> &'a mut Shop {
    shop.release(image).pass(1).end("migrate", image, Complete);
    shop
}

fn with_secret(mut shop: Shop, users: &[&str]) -> Shop {
    let spec = PayloadSpec {
        kind: PayloadKind::Secret,
        name: String::new(),
        labels: Labels::new(),
        template: false,
    };
    let content = Some(b"first".to_vec().into());
    shop.spec
        .secrets
        .insert("key".to_owned(), StackPayload::Own { spec, content });
    for name in users {
        shop.edit(name).task.container.payloads.push(PayloadUse {
            kind: PayloadKind::Secret,
            source: "key".to_owned(),
            target: "/key".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        });
    }
    shop
}

fn rotate<'a>(shop: &'a mut Shop, content: &str) -> &'a mut Shop {
    let secret = shop
        .world
        .view()
        .payload_by_name(PayloadKind::Secret, "shop_key")
        .unwrap();
    let request = Request::UpdatePayload {
        kind: PayloadKind::Secret,
        reference: "shop_key".to_owned(),
        version: secret.meta.version,
        labels: secret.spec.labels.clone(),
        content: Some(content.as_bytes().to_vec().into()),
    };
    shop.request(&request).unwrap()
}

/// Returns whether the running task of `web` has this content of the secret.
fn has_secret(shop: &Shop, content: &str) -> bool {
    let view = shop.world.view();
    let Some(task) = shop.tasks("web").pop() else {
        return false;
    };
    let revision = view.revision(&task.revision_key()).unwrap();
    view.payload_version(&revision.payloads[0]).unwrap().content == content.as_bytes().to_vec().into()
}

#[test]
fn a_rollback_skips_restarts_rotations_and_scaling_and_keeps_the_rotated_secret() {
    for is_stack in [true, false] {
        let mut shop = with_secret(Shop::new([web()]), &["web"]);
        shop.deploy().succeeds();
        shop.release("app:2").succeeds();
        rotate(&mut shop, "second").succeeds();
        // More restarts than a service keeps revisions.
        for _ in 0..8 {
            shop.update("web", true, |_| {}).succeeds();
        }
        shop.update("web", false, |spec| spec.mode = Mode::Replicated { replicas: 2 })
            .succeeds();
        let rolled_back = if is_stack {
            shop.roll_back_stack()
        } else {
            shop.roll_back("web")
        };
        rolled_back.unwrap().succeeds();
        assert_eq!(shop.images("web")[0], "app:1", "stack: {is_stack}");
        assert!(has_secret(&shop, "second"), "stack: {is_stack}");
    }
}

#[test]
fn a_rollback_without_an_earlier_release_is_refused() {
    let mut shop = with_secret(Shop::new([web()]), &["web"]);
    shop.deploy().succeeds();
    shop.update("web", true, |_| {}).succeeds();
    rotate(&mut shop, "second").succeeds();
    assert_eq!(shop.roll_back("web").err().unwrap().code, RejectionCode::NotFound);
    assert!(shop.roll_back_stack().is_err());
}

#[test]
fn a_stack_rollback_that_would_change_nothing_is_refused() {
    let mut shop = project();
    migrate(&mut shop, "app:1").succeeds();
    shop.edit("migrate").task.container.image = "app:2".to_owned();
    shop.deploy().pass(1).end("migrate", "app:2", Complete);
    shop.succeeds();
    let refusal = shop.roll_back_stack().err().unwrap();
    assert!(refusal.message.contains("would change nothing"), "{refusal}");
}

#[test]
fn a_mistyped_rotation_is_undone_by_its_own_rollback_and_stays_undone() {
    let mut shop = with_secret(Shop::new([web()]), &["web"]);
    shop.edit("web").update.failure_action = FailureAction::Rollback;
    shop.deploy().succeeds();
    shop.release("app:2").succeeds();
    rotate(&mut shop, "second").succeeds();
    let verdict = rotate(&mut shop, "typo").decide(|shop| {
        if has_secret(shop, "typo") {
            shop.end("web", "app:2", Failed);
        }
    });
    assert!(matches!(verdict.state, ChangeState::Failed(_)), "{verdict:?}");
    assert!(has_secret(&shop, "second") && shop.images("web") == ["app:2"]);
    shop.roll_back("web").unwrap().succeeds();
    assert!(has_secret(&shop, "second") && shop.images("web") == ["app:1"]);
}

#[test]
fn dockers_rollback_returns_to_the_previous_spec() {
    let mut shop = Shop::running([web()]);
    shop.release("app:2").succeeds();
    shop.update("web", false, |spec| spec.mode = Mode::Replicated { replicas: 2 })
        .succeeds();
    let request = Request::RestorePreviousSpec {
        reference: "shop_web".to_owned(),
        version: shop.service("web").meta.version,
    };
    shop.request(&request).unwrap().succeeds();
    assert_eq!(shop.images("web"), ["app:2"]);
}

#[test]
fn a_restart_makes_no_canary() {
    let mut shop = Shop::new([web()]);
    shop.edit("web").routing.canary = Some(CanarySpec {
        replicas: 1,
        weight: None,
        promote_after: None,
        max_errors: None,
    });
    shop.deploy().succeeds();
    let before = shop.task_ids("web");
    shop.update("web", true, |_| {}).succeeds();
    let after = shop.task_ids("web");
    assert!(after.len() == 1 && after != before, "{after:?}");
}

#[test]
fn a_release_returns_as_a_whole_with_dependents_first() {
    let mut shop = project();
    migrate(&mut shop, "app:1").succeeds();
    let verdict = migrate(&mut shop, "app:2").decide(|shop| {
        shop.end("web", "app:2", Failed);
        if shop.service("worker").spec.task.container.image == "app:1" {
            assert_eq!(shop.service("web").update.unwrap().state, UpdateState::RolledBack);
        }
    });
    super::shop::assert_failure(&verdict, "shop_web runs its earlier revision again");
    let mut warnings = verdict.warnings;
    warnings.sort();
    assert_eq!(
        warnings,
        [
            "shop_migrate has run, and is not undone",
            "shop_worker was rolled back too"
        ]
    );
    assert_eq!([shop.images("web"), shop.images("worker")], [["app:1"]; 2]);
    assert_eq!(shop.service("migrate").spec.task.container.image, "app:2");
    assert!(!shop.world.problems().concat().contains("half-deployed"));

    let refusal = shop.change("migrate", ServiceChange::Start).err().unwrap();
    assert!(refusal.message.contains("rolled back"), "{refusal}");
    migrate(&mut shop, "app:3").succeeds();
    assert_eq!(shop.world.problems(), [""; 0]);
}

#[test]
fn services_of_one_build_context_return_together() {
    let mut shop = Shop::new([web(), app("worker"), app("cache")]);
    shop.edit("web").update.failure_action = FailureAction::Rollback;
    let source = ServiceSource {
        build_context: "one".to_owned(),
        sets_failure_action: false,
    };
    shop.options.sources = ["web", "worker"]
        .map(|name| (name.to_owned(), source.clone()))
        .into();
    shop.deploy().succeeds();
    for name in ["web", "worker", "cache"] {
        shop.edit(name).task.container.image = format!("{name}:2");
    }
    shop.deploy()
        .fails_by(("web", "web:2", Failed), "earlier revision");
    assert_eq!(
        [shop.images("worker"), shop.pass(10).images("cache")],
        [["app:1"], ["cache:2"]]
    );
    assert!(shop.world.problems().concat().contains("half-deployed"));
    shop.roll_back_stack().unwrap().succeeds();
    assert_eq!(shop.world.problems(), [""; 0]);
}

#[test]
fn a_service_with_another_failure_action_stays_and_is_a_problem() {
    for action in [FailureAction::Pause, FailureAction::Continue] {
        let mut shop = project();
        shop.edit("worker").update.failure_action = action;
        let source = ServiceSource {
            sets_failure_action: true,
            ..ServiceSource::default()
        };
        shop.options.sources.insert("worker".to_owned(), source);
        migrate(&mut shop, "app:1").succeeds();
        let verdict = migrate(&mut shop, "app:2").fails_by(("web", "app:2", Failed), "earlier revision");
        assert!(
            verdict.warnings.concat().contains("shop_worker stays"),
            "{verdict:?}"
        );
        assert_eq!(shop.pass(10).images("worker"), ["app:2"]);
        assert!(shop.world.problems().concat().contains("half-deployed"));
    }
}

#[test]
fn a_rotation_repeats_no_migration() {
    let mut shop = with_secret(project(), &["web", "migrate"]);
    migrate(&mut shop, "app:1").succeeds();
    rotate(&mut shop, "second").succeeds();
    assert!(has_secret(&shop, "second") && shop.pass(10).tasks("migrate").is_empty());
}

#[test]
fn a_second_deploy_waits_for_a_running_migration_and_says_so() {
    let job = Mode::ReplicatedJob {
        completions: 1,
        concurrent: 1,
    };
    for mode in [Mode::Replicated { replicas: 1 }, job] {
        let mut shop = project();
        shop.edit("migrate").mode = mode;
        migrate(&mut shop, "app:1").succeeds();
        let running = shop.release("app:2").pass(1).task_ids("migrate");
        let verdict = shop.release("app:3").pass(120).verdict();
        assert!(
            format!("{verdict:?}").contains("waits for the running task of shop_migrate"),
            "{verdict:?}"
        );
        assert_eq!(
            (shop.task_ids("migrate"), shop.images("web")),
            (running, vec!["app:1".to_owned()])
        );
        shop.end("migrate", "app:2", Complete);
        assert_eq!(shop.pass(1).images("worker"), ["app:1"]);
        shop.end("migrate", "app:3", Complete);
        shop.succeeds();
        assert_eq!(shop.images("web"), ["app:3"]);
    }
}
