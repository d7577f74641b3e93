//! Tests of services outside stacks that share another service's namespaces.

use super::*;

fn create_sharing_pid(name: &str, other: &str) -> Request {
    let mut spec = web();
    spec.name = name.to_owned();
    spec.task.container.pid_service = Some(other.to_owned());
    Request::CreateService { spec }
}

#[test]
fn shared_service_must_exist_and_differ() {
    let mut world = World::new();
    for (request, code) in [
        (create_sharing_pid("debug", "web"), RejectionCode::NotFound),
        (create_sharing_pid("debug", "debug"), RejectionCode::Invalid),
    ] {
        assert_eq!(world.plan(&request).unwrap_err().code, code);
    }
    world.execute(&Request::CreateService { spec: web() });
    world.execute(&create_sharing_pid("debug", "web"));
    let itself = world.update(
        1,
        |spec| spec.task.container.ipc_service = Some("web".to_owned()),
        false,
    );
    assert_eq!(world.plan(&itself).unwrap_err().code, RejectionCode::Invalid);
}
