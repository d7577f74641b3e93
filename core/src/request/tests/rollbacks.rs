//! What a rollback takes back, what it keeps, and what it is refused for.

use super::*;

impl World {
    fn service(&self) -> Service {
        Service::clone(self.store.view().service_by_name("web").unwrap())
    }

    fn rewrite(&mut self, change: impl FnOnce(&mut ServiceSpec), force: bool) {
        let request = self.update(self.service().meta.version.0, change, force);
        self.carry_out(&request);
    }

    fn back(&self, to: Option<u64>) -> Request {
        Request::RollbackService {
            reference: "web".to_owned(),
            version: self.service().meta.version,
            to,
        }
    }

    fn content(&mut self, text: &str) {
        let config = self.store.view().payload_by_name(PayloadKind::Config, "conf");
        let version = config.unwrap().meta.version;
        self.carry_out(&Request::UpdatePayload {
            kind: PayloadKind::Config,
            reference: "conf".to_owned(),
            version,
            labels: Labels::new(),
            content: Some(Content::from(text.as_bytes().to_vec())),
        });
    }
}

fn joined(network: &str) -> NetworkUse {
    NetworkUse {
        network: network.to_owned(),
        aliases: Vec::new(),
        ..NetworkUse::default()
    }
}

/// A service in the network `front`, with a port and a config.
fn world() -> World {
    let mut world = World::new();
    world.carry_out(&first_entry());
    for name in ["front", "back"] {
        let spec = NetworkSpec {
            name: name.to_owned(),
            ..NetworkSpec::default()
        };
        world.carry_out(&Request::CreateNetwork { spec });
    }
    world.carry_out(&Request::CreatePayload {
        spec: PayloadSpec {
            kind: PayloadKind::Config,
            name: "conf".to_owned(),
            labels: Labels::new(),
            template: false,
        },
        content: Content::from(b"one".to_vec()),
    });
    let mut spec = web();
    spec.task.networks = vec![joined("front")];
    spec.task.container.payloads = vec![PayloadUse {
        kind: PayloadKind::Config,
        source: "conf".to_owned(),
        target: "/conf".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    }];
    spec.ports = vec![PublishedPort {
        published_last: 0,
        target: 80,
        published: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    }];
    world.carry_out(&Request::CreateService { spec });
    world
}

#[test]
fn what_tasks_are_made_from_goes_back_and_all_else_stays() {
    let mut world = world();
    let first = world.service();
    world.content("two");
    world.rewrite(
        |spec| {
            spec.task.container.image = "web:2".to_owned();
            spec.task.networks = vec![joined("back")];
            spec.ports[0].published = 8080;
            spec.mode = Mode::Replicated { replicas: 5 };
            spec.labels.insert("team".to_owned(), "one".to_owned());
        },
        false,
    );
    let second = world.service();
    assert_eq!((second.revision, second.previous_revision), (3, Some(2)));
    world.carry_out(&world.back(Some(1)));
    let now = world.service();
    assert_eq!((now.revision, now.previous_revision), (1, Some(3)));
    assert_eq!(now.spec.task, first.spec.task);
    assert_eq!(now.endpoint.ports, first.endpoint.ports);
    assert_eq!(now.endpoint.networks, first.endpoint.networks);
    assert_eq!(now.payloads, first.payloads);
    assert_eq!(
        (now.spec.mode, &now.spec.labels),
        (second.spec.mode, &second.spec.labels)
    );
    assert_eq!(now.update.unwrap().state, UpdateState::RollingBack);
}

#[test]
fn a_config_that_was_taken_back_comes_again_only_when_somebody_says_so() {
    let mut world = world();
    let first = world.service().payloads;
    world.content("broken");
    world.carry_out(&world.back(None));
    assert_eq!(world.service().payloads, first);
    world.rewrite(|spec| spec.mode = Mode::Replicated { replicas: 2 }, false);
    assert_eq!(
        (world.service().revision, world.service().payloads),
        (1, first.clone())
    );
    world.rewrite(|spec| spec.task.container.init = true, false);
    assert_eq!(world.service().payloads, first);
    world.rewrite(|_| {}, true);
    assert_eq!(
        world.service().payloads,
        first,
        "a forced update keeps the content"
    );
    world.rewrite(|spec| spec.task.container.payloads[0].mode = 0o400, false);
    assert_eq!(world.service().payloads, first, "so does a change of the mount");
    world.content("broken");
    assert_eq!(
        world.service().payloads[0].number,
        2,
        "the content was sent again"
    );
}

#[test]
fn there_must_be_something_to_go_back_to() {
    let mut world = world();
    let refused = |world: &mut World, to: Option<u64>| {
        let request = world.back(to);
        let refusal = world.plan(&request).unwrap_err();
        (refusal.code, refusal.message)
    };
    let (code, message) = refused(&mut world, None);
    assert_eq!(code, RefusalCode::NotFound);
    assert!(message.contains("no revision before"), "{message}");
    world.rewrite(|spec| spec.task.networks = vec![joined("back")], false);
    world.carry_out(&Request::RemoveNetwork {
        reference: "front".to_owned(),
    });
    let (code, message) = refused(&mut world, None);
    assert_eq!(code, RefusalCode::NotFound);
    assert!(message.contains("a network that was removed since"), "{message}");
    let stale = Request::RollbackService {
        reference: "web".to_owned(),
        version: Version(1),
        to: None,
    };
    assert_eq!(world.plan(&stale).unwrap_err().code, RefusalCode::Stale);
}

#[test]
fn options_that_an_older_manager_would_not_carry_out_wait_for_its_upgrade() {
    let mut world = World::new();
    world.carry_out(&Request::CreateService { spec: web() });
    for (expect, change) in [
        (
            true,
            (|s| s.update.monitor = std::time::Duration::ZERO) as fn(&mut ServiceSpec),
        ),
        (false, |s| s.update.order = UpdateOrder::StartFirst),
        (false, |s| s.rollback.parallelism = 2),
    ] {
        let request = world.update(1, change, false);
        let mut ctx = RequestContext {
            ids: &mut world.ids,
            now: Timestamp(1),
            dropped: Dropped::default(),
            wall: WallTime(1),
            version: 3,
        };
        let planned = plan(world.store.view(), &request, &mut ctx);
        assert_eq!(planned.is_ok(), expect, "{planned:?}");
    }
}
