//! Tests of what a rollback restores, what it keeps, and when it is rejected.

use super::*;

impl World {
    fn service(&self) -> Service {
        Service::clone(self.store.view().service_by_name("web").unwrap())
    }

    fn rewrite(&mut self, change: impl FnOnce(&mut ServiceSpec), force: bool) {
        let request = self.update(self.service().meta.version.0, change, force);
        self.execute(&request);
    }

    fn rollback(&self, to: Option<u64>) -> Request {
        Request::RollbackService {
            reference: "web".to_owned(),
            version: self.service().meta.version,
            to,
        }
    }

    fn content(&mut self, text: &str) {
        let config = self.store.view().payload_by_name(PayloadKind::Config, "conf");
        let version = config.unwrap().meta.version;
        self.execute(&Request::UpdatePayload {
            kind: PayloadKind::Config,
            reference: "conf".to_owned(),
            version,
            labels: Labels::new(),
            content: Some(PayloadContent::from(text.as_bytes().to_vec())),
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

/// Creates a service in the network `front`, with a port and a config.
fn world() -> World {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    for name in ["front", "back"] {
        let spec = NetworkSpec {
            name: name.to_owned(),
            ..NetworkSpec::default()
        };
        world.execute(&Request::CreateNetwork { spec });
    }
    world.execute(&Request::CreatePayload {
        spec: PayloadSpec {
            kind: PayloadKind::Config,
            name: "conf".to_owned(),
            labels: Labels::new(),
            template: false,
        },
        content: PayloadContent::from(b"one".to_vec()),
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
    world.execute(&Request::CreateService { spec });
    world
}

#[test]
fn rollback_restores_only_the_revision() {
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
    world.execute(&world.rollback(Some(1)));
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
fn rolled_back_config_returns_only_when_resent() {
    let mut world = world();
    let first = world.service().payloads;
    world.content("broken");
    world.execute(&world.rollback(None));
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
fn rollback_needs_usable_target() {
    let mut world = world();
    let rejected = |world: &mut World, to: Option<u64>| {
        let request = world.rollback(to);
        let rejection = world.plan(&request).unwrap_err();
        (rejection.code, rejection.message)
    };
    let (code, message) = rejected(&mut world, None);
    assert_eq!(code, RejectionCode::NotFound);
    assert!(message.contains("no earlier release"), "{message}");
    world.rewrite(|spec| spec.task.networks = vec![joined("back")], false);
    world.execute(&Request::RemoveNetwork {
        reference: "front".to_owned(),
    });
    let (code, message) = rejected(&mut world, None);
    assert_eq!(code, RejectionCode::NotFound);
    assert!(message.contains("a network that was removed since"), "{message}");
    let stale = Request::RollbackService {
        reference: "web".to_owned(),
        version: Version(1),
        to: None,
    };
    assert_eq!(world.plan(&stale).unwrap_err().code, RejectionCode::Stale);
}
