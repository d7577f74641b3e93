//! A stack on a test cluster, and a user who changes it and waits for the verdicts.

use super::data::add_node;
use super::world::{World, service};
use shoal_core::{
    model::{syntax::route::parse_route, *},
    report::verdict::{self, AwaitedChange, ChangeState, ChangeVerdict, Goal, Surroundings, Target},
    request::{DeployOptions, Request, ServiceChange, ordered, rejection::Rejection},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The time after which a wait counts as endless.
const MAX_WAIT: Duration = Duration::from_secs(200);

pub(super) struct Shop {
    pub(super) world: World,
    /// The compose file.
    pub(super) spec: StackSpec,
    pub(super) options: DeployOptions,
    /// The change of the last request.
    change: AwaitedChange,
}

/// Returns a service with one replica of `app:1`.
pub(super) fn app(name: &str) -> ServiceSpec {
    let mut spec = service(name, Mode::Replicated { replicas: 1 });
    spec.task.container.image = "app:1".to_owned();
    spec
}

/// Returns `app("web")` with a route to port 80.
pub(super) fn web() -> ServiceSpec {
    let mut spec = app("web");
    spec.routing
        .routes
        .push(parse_route("host=shop.test,port=80,tls=off").unwrap());
    spec
}

pub(super) fn port(mode: PortMode) -> PublishedPort {
    PublishedPort {
        target: 80,
        published: 8080,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode,
        host_ip: None,
    }
}

pub(super) fn depend(spec: &mut ServiceSpec, other: &str, condition: StartCondition) {
    spec.depends_on.push(Dependency {
        service: other.to_owned(),
        condition,
        restart: false,
    });
}

impl Shop {
    /// Returns a cluster of one node, and a file with these services.
    pub(super) fn new(services: impl IntoIterator<Item = ServiceSpec>) -> Self {
        let mut world = World::new(1);
        add_node(&mut world, "n1");
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: services
                .into_iter()
                .map(|spec| (spec.name.clone(), spec))
                .collect(),
            ..StackSpec::default()
        };
        Self {
            world,
            spec,
            options: DeployOptions::pruning(true),
            change: AwaitedChange::default(),
        }
    }

    /// Like `new`, with the services deployed and ready.
    pub(super) fn running(services: impl IntoIterator<Item = ServiceSpec>) -> Self {
        let mut shop = Self::new(services);
        shop.deploy().succeeds();
        shop
    }

    pub(super) fn edit(&mut self, name: &str) -> &mut ServiceSpec {
        self.spec.services.get_mut(name).unwrap()
    }

    pub(super) fn deploy(&mut self) -> &mut Self {
        let request = Request::DeployProject {
            spec: self.spec.clone(),
            options: self.options.clone(),
        };
        self.request(&request).unwrap()
    }

    /// Deploys the file with this image for every service.
    pub(super) fn release(&mut self, image: &str) -> &mut Self {
        for spec in self.spec.services.values_mut() {
            image.clone_into(&mut spec.task.container.image);
        }
        self.deploy()
    }

    pub(super) fn update(
        &mut self,
        name: &str,
        force: bool,
        edit: impl FnOnce(&mut ServiceSpec),
    ) -> &mut Self {
        let Service { mut spec, meta, .. } = self.service(name);
        edit(&mut spec);
        let request = Request::UpdateService {
            reference: spec.name.clone(),
            version: meta.version,
            spec,
            force,
        };
        self.request(&request).unwrap()
    }

    pub(super) fn change(&mut self, name: &str, change: ServiceChange) -> Result<&mut Self, Rejection> {
        let references = vec![format!("shop_{name}")];
        self.request(&Request::ChangeServices { references, change })
    }

    pub(super) fn roll_back(&mut self, name: &str) -> Result<&mut Self, Rejection> {
        self.request(&Request::RollbackService {
            reference: format!("shop_{name}"),
            version: self.service(name).meta.version,
            to: None,
        })
    }

    pub(super) fn roll_back_stack(&mut self) -> Result<&mut Self, Rejection> {
        self.request(&Request::RollbackStack {
            reference: "shop".to_owned(),
            to: None,
            prune: true,
        })
    }

    /// Carries out a request, and begins to wait for all services to be ready.
    pub(super) fn request(&mut self, request: &Request) -> Result<&mut Self, Rejection> {
        self.world.pass(Duration::from_millis(1));
        self.world.request(request)?;
        Ok(self.wait_for(Goal::Ready))
    }

    /// Begins to wait for the present revisions of all services.
    pub(super) fn wait_for(&mut self, goal: Goal) -> &mut Self {
        let services = self
            .world
            .view()
            .services()
            .filter(|service| service.removal.is_none());
        let targets = services.map(|service| Target {
            revision: Some(service.revision),
            ..Target::of(service, goal)
        });
        self.change = AwaitedChange {
            targets: targets.collect(),
            since: self.world.now,
        };
        self
    }

    pub(super) fn verdict(&self) -> ChangeVerdict {
        verdict::judge(&self.surroundings(), &self.change)
    }

    /// Returns the word in which the dashboard sums up the service.
    pub(super) fn label(&self, name: &str) -> &'static str {
        verdict::of_service(&self.surroundings(), &self.service(name)).label
    }

    fn surroundings(&self) -> Surroundings<'_> {
        Surroundings::new(self.world.view(), &BTreeMap::new(), self.world.now)
    }

    /// Lets the cluster work for that many seconds.
    pub(super) fn pass(&mut self, seconds: u64) -> &mut Self {
        self.world.run_workers();
        for _ in 0..seconds {
            self.world.pass(Duration::from_secs(1));
            if ordered::is_due(self.world.view()) {
                self.world.request(&Request::ContinueChanges).unwrap();
            }
            self.world.run_workers();
        }
        self
    }

    /// Lets the cluster work until the change is decided, and calls `disturb` once a second.
    #[track_caller]
    pub(super) fn decide(&mut self, mut disturb: impl FnMut(&mut Self)) -> ChangeVerdict {
        let end = self.world.now.after(MAX_WAIT);
        self.pass(0);
        loop {
            disturb(self);
            let verdict = self.verdict();
            if !matches!(verdict.state, ChangeState::Pending(_)) {
                return verdict;
            }
            assert!(self.world.now < end, "{verdict:?}");
            self.pass(1);
        }
    }

    /// Returns the warnings of the change, which must succeed.
    #[track_caller]
    pub(super) fn succeeds(&mut self) -> Vec<String> {
        let verdict = self.decide(|_| {});
        assert_eq!(verdict.state, ChangeState::Done);
        verdict.warnings
    }

    #[track_caller]
    pub(super) fn fails(&mut self, expected: &str) {
        assert_failure(&self.decide(|_| {}), expected);
    }

    /// Like `fails`, while each of the service's tasks with this image ends in `state` soon after its start.
    #[track_caller]
    pub(super) fn fails_by(
        &mut self,
        (name, image, state): (&str, &str, TaskState),
        expected: &str,
    ) -> ChangeVerdict {
        let verdict = self.decide(|shop| shop.end(name, image, state));
        assert_failure(&verdict, expected);
        verdict
    }

    #[track_caller]
    pub(super) fn waits(&self, expected: &str) {
        let state = self.verdict().state;
        assert!(
            matches!(&state, ChangeState::Pending(reason) if reason.contains(expected)),
            "{state:?}"
        );
    }

    /// Ends the service's running tasks that have this image.
    pub(super) fn end(&mut self, name: &str, image: &str, state: TaskState) {
        for task in self.tasks(name) {
            if self.image_of(&task) == image {
                self.world.end(&task.id, state);
            }
        }
        self.world.settle();
    }

    pub(super) fn service(&self, name: &str) -> Service {
        Service::clone(
            self.world
                .view()
                .service_by_name(&format!("shop_{name}"))
                .unwrap(),
        )
    }

    /// Returns the service's running tasks.
    pub(super) fn tasks(&self, name: &str) -> Vec<Arc<Task>> {
        let id = self.service(name).id;
        let tasks = self.world.view().tasks_of_service(&id);
        tasks
            .filter(|task| task.status.state == TaskState::Running)
            .cloned()
            .collect()
    }

    pub(super) fn task_ids(&self, name: &str) -> Vec<TaskId> {
        self.tasks(name).iter().map(|task| task.id.clone()).collect()
    }

    /// Returns the images that the service's tasks run, sorted.
    pub(super) fn images(&self, name: &str) -> Vec<String> {
        let mut images = Vec::from_iter(self.tasks(name).iter().map(|task| self.image_of(task)));
        images.sort();
        images
    }

    fn image_of(&self, task: &Task) -> String {
        let revision = self.world.view().revision(&task.revision_key()).unwrap();
        revision.task.container.image.clone()
    }

    pub(super) fn set_downloading(&mut self, is_downloading: bool) {
        for worker in self.world.workers.values_mut() {
            worker.is_downloading = is_downloading;
        }
    }
}

#[track_caller]
pub(super) fn assert_failure(verdict: &ChangeVerdict, expected: &str) {
    let is_expected =
        matches!(&verdict.state, ChangeState::Failed(failure) if failure.reason.contains(expected));
    assert!(is_expected, "expected {expected:?}: {verdict:?}");
}
