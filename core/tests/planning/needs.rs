//! Tests which volumes and images the cluster needs.

use super::{
    data::{add_node, create, service, volume},
    world::World,
};
use shoal_core::{
    data::needs,
    model::*,
    request::{Request, limits},
};
use std::{collections::BTreeSet, time::Duration};

/// Returns whether the need for the volume blocks its removal, or `None` if a prune may take it.
fn volume_need(world: &World, node: &NodeId, name: &str) -> Option<bool> {
    let node = world.view().node(node).unwrap();
    let needed = needs::of(world.view()).volumes_on(node, &[name.to_owned()].into());
    needed.get(name).map(|need| need.blocks_removal)
}

fn update(world: &mut World, name: &str, change: impl FnOnce(&mut ServiceSpec)) {
    let stored = world.view().service_by_name(name).unwrap();
    let mut spec = stored.spec.clone();
    let version = stored.meta.version;
    change(&mut spec);
    let reference = name.to_owned();
    world
        .request(&Request::UpdateService {
            reference,
            version,
            spec,
            force: false,
        })
        .unwrap();
    world.settle();
    world.run_workers();
    world.pass(Duration::from_secs(10));
}

fn digest(number: u64) -> String {
    format!("sha256:{number:064}")
}

#[test]
fn volumes_of_idle_slots_and_earlier_revisions_are_kept_but_can_be_removed_by_name() {
    let mut world = World::new(1);
    let node = add_node(&mut world, "one");
    create(&mut world, service("db", 0, volume("old")));
    update(&mut world, "db", |spec| {
        spec.task.container.mounts[0].source = volume("pg16{{.Task.Slot}}");
    });
    for name in ["old", "pg161", "pg162000"] {
        assert_eq!(volume_need(&world, &node, name), Some(false), "{name}");
    }
    for name in ["other", "pg16", "pg161-copy"] {
        assert_eq!(volume_need(&world, &node, name), None, "{name}");
    }
}

#[test]
fn the_volume_of_a_scheduled_job_can_be_removed_only_from_a_drained_node() {
    let mut world = World::new(1);
    let node = add_node(&mut world, "one");
    let mut job = service("job", 1, volume("state"));
    job.mode = Mode::GlobalJob;
    job.task.restart.condition = RestartCondition::None;
    job.automation.schedule = Some(JobSchedule {
        cron: CronSchedule {
            expression: "@yearly".to_owned(),
            timezone: None,
        },
        overlap: Overlap::Skip,
        timeout: None,
        catch_up: Duration::from_secs(60),
    });
    create(&mut world, job);
    assert_eq!(volume_need(&world, &node, "state"), Some(true));
    let stored = world.view().node(&node).unwrap();
    let drain = Request::UpdateNode {
        reference: node.to_string(),
        version: stored.meta.version,
        spec: NodeSpec {
            availability: Availability::Drain,
            ..stored.spec.clone()
        },
    };
    world.request(&drain).unwrap();
    assert_eq!(volume_need(&world, &node, "state"), Some(false));
}

#[test]
fn only_five_earlier_revisions_keep_their_images() {
    let mut world = World::new(1);
    let node = add_node(&mut world, "one");
    create(&mut world, service("web", 1, volume("data")));
    for number in 1..=12 {
        update(&mut world, "web", |spec| {
            spec.task.container.image_digest = Some(digest(number));
        });
    }
    assert!(
        world.view().revisions().count() > 6,
        "finished tasks keep more revisions"
    );
    let needs = needs::of(world.view());
    assert!(needs.shared_images().into_keys().eq((7..=12).map(digest)));
    let present = [6, 7, 8, 12].map(digest).into();
    let kept = needs.images_on(&node, &present, &[digest(8)].into());
    let kept: Vec<_> = kept
        .into_iter()
        .map(|(image, need)| (image, need.blocks_removal))
        .collect();
    assert_eq!(kept, [(digest(7), false), (digest(12), true)]);
}

#[test]
fn a_second_copy_goes_to_a_node_without_the_image() {
    let mut world = World::new(1);
    let one = add_node(&mut world, "one");
    let two = add_node(&mut world, "two");
    assert_eq!(needs::copy_targets(world.view(), &BTreeSet::from([one])), [two]);
}

#[test]
fn labels_and_options_of_a_mounted_volume_are_limited() {
    let pairs = |bytes: usize| Labels::from([("k".to_owned(), "x".repeat(bytes - 1))]);
    let max = limits::MAX_VOLUME_TEXT_BYTES;
    assert_eq!(limits::volume(&pairs(max), &pairs(max)), None);
    for (field, label_bytes, option_bytes) in [("labels", max + 1, 1), ("options", 1, max + 1)] {
        let mut source = volume("data");
        if let MountSource::Volume { labels, driver, .. } = &mut source {
            (*labels, driver.options) = (pairs(label_bytes), pairs(option_bytes));
        }
        let spec = service("db", 1, source);
        let error = World::new(1)
            .request(&Request::CreateService { spec })
            .unwrap_err();
        let expected = format!("mounts[0].{field}: expected at most 65536 bytes, found 65537");
        assert!(error.to_string().contains(&expected), "{error}");
    }
}
