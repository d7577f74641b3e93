//! Tests of stack objects that are created individually, as Docker's client does.

use super::{World, web};
use crate::{model::*, request::Request};

fn labels(stack: &str) -> Labels {
    Labels::from([(STACK_LABEL.to_owned(), stack.to_owned())])
}

#[test]
fn objects_with_stack_label_join_the_stack() {
    let mut world = World::new();
    world.execute(&Request::CreateNetwork {
        spec: NetworkSpec {
            name: "st_default".to_owned(),
            labels: labels("st"),
            ..NetworkSpec::default()
        },
    });
    world.execute(&Request::CreatePayload {
        spec: PayloadSpec {
            kind: PayloadKind::Config,
            name: "st_page".to_owned(),
            labels: labels("st"),
            template: false,
        },
        content: PayloadContent::from(b"hello".to_vec()),
    });
    for (name, stack) in [
        ("st_web", "st"),
        ("other", "st"),
        ("st_", "st"),
        ("odd_web", "odd stack"),
    ] {
        let mut spec = web();
        spec.name = name.trim_end_matches('_').to_owned();
        spec.labels = labels(stack);
        world.execute(&Request::CreateService { spec });
    }
    let view = world.store.view();
    let stacks: Vec<_> = view.stacks().collect();
    assert_eq!(stacks.len(), 1, "expected one stack for all objects: {stacks:?}");
    let id = Some(stacks[0].id.clone());
    assert_eq!(view.network_by_name("st_default").unwrap().stack, id);
    assert_eq!(
        view.payload_by_name(PayloadKind::Config, "st_page")
            .unwrap()
            .stack,
        id
    );
    assert_eq!(view.service_by_name("st_web").unwrap().stack, id);
    for name in ["other", "st", "odd_web"] {
        assert_eq!(view.service_by_name(name).unwrap().stack, None, "{name}");
    }
}
