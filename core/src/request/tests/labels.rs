//! Tests that templates see the labels that Swarm adds to a stack's services.

use super::{World, web};
use crate::{
    model::{templates, *},
    request::Request,
};

const STACK: &str = "{{index .Service.Labels \"com.docker.stack.namespace\"}}";
const IMAGE: &str = "{{index .Service.Labels \"com.docker.stack.image\"}}";

fn with_templates() -> ServiceSpec {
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
fn templates_see_unstored_stack_labels() {
    let mut world = World::new();
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), with_templates())].into(),
        ..StackSpec::default()
    };
    let deploy = Request::DeployStack { spec, prune: false };
    world.execute(&deploy);
    assert_eq!(world.plan(&deploy).unwrap().0, []);

    let view = world.store.snapshot();
    let service = view.service_by_name("shop_web").unwrap();
    assert_eq!(service.spec.labels, Labels::new());
    let expand =
        |text: &str| templates::volume_name(&view, (&service.id, &Slot::Replica(2)), None, text).unwrap();
    assert_eq!(expand(&format!("{STACK}_files{{{{.Task.Slot}}}}")), "shop_files2");
    assert_eq!(expand(IMAGE), "web:1");
    world.execute(&Request::UpdateService {
        reference: "shop_web".to_owned(),
        version: service.meta.version,
        spec: service.spec.clone(),
        force: true,
    });
}

#[test]
fn service_outside_stack_is_validated_with_own_labels() {
    let mut world = World::new();
    let mut spec = with_templates();
    assert!(
        world
            .plan(&Request::CreateService { spec: spec.clone() })
            .is_err()
    );
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    world.execute(&Request::CreateService { spec });
}
