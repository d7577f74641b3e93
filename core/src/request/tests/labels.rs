//! The labels that Swarm gives the services of a stack, as placeholders see them.

use super::{World, web};
use crate::{model::*, placeholders, request::Request};

const STACK: &str = "{{index .Service.Labels \"com.docker.stack.namespace\"}}";
const IMAGE: &str = "{{index .Service.Labels \"com.docker.stack.image\"}}";

fn with_placeholders() -> ServiceSpec {
    let mut spec = web();
    let container = &mut spec.task.container;
    container.hostname = Some(STACK.to_owned());
    container.env.insert("IMAGE".to_owned(), IMAGE.to_owned());
    container.mounts.push(Mount {
        source: MountSource::volume(Some(format!("{STACK}_files{{{{.Task.Slot}}}}")), false),
        target: "/files".to_owned(),
        read_only: false,
    });
    spec
}

#[test]
fn placeholders_see_the_stacks_labels_which_are_not_stored() {
    let mut world = World::new();
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), with_placeholders())].into(),
        ..StackSpec::default()
    };
    let deploy = Request::DeployStack { spec, prune: false };
    world.carry_out(&deploy);
    assert_eq!(world.plan(&deploy).unwrap().0, []);

    let view = world.store.snapshot();
    let service = view.service_by_name("shop_web").unwrap();
    assert_eq!(service.spec.labels, Labels::new());
    let fill =
        |text: &str| placeholders::volume_name(&view, (&service.id, &Slot::Replica(2)), None, text).unwrap();
    assert_eq!(fill(&format!("{STACK}_files{{{{.Task.Slot}}}}")), "shop_files2");
    assert_eq!(fill(IMAGE), "web:1");
    world.carry_out(&Request::UpdateService {
        reference: "shop_web".to_owned(),
        version: service.meta.version,
        spec: service.spec.clone(),
        force: true,
    });
}

#[test]
fn a_service_outside_a_stack_is_checked_with_its_own_labels() {
    let mut world = World::new();
    let mut spec = with_placeholders();
    assert!(
        world
            .plan(&Request::CreateService { spec: spec.clone() })
            .is_err()
    );
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    world.carry_out(&Request::CreateService { spec });
}
