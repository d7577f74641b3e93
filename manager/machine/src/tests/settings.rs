//! Tests of cluster settings that apply at runtime.

use super::*;

#[test]
fn snapshot_interval_applies_without_restart() {
    let default = ClusterSpec::default().snapshot_interval;
    assert_eq!(default, u64::from(config::DEFAULT_SNAPSHOT_INTERVAL));
    let mut harness = Harness::new();
    let config = MachineConfig::new(7, 1, IdGen::from_number(1));
    harness.machine = machine_with(config, harness.disk.clone());
    harness.bootstrap();
    let mut token = 100;
    let mut set_interval = |harness: &mut Harness, snapshot_interval| {
        let cluster = Cluster::clone(harness.machine.view().cluster().unwrap());
        let request = Request::UpdateCluster {
            version: cluster.meta.version,
            spec: ClusterSpec {
                snapshot_interval,
                ..cluster.spec
            },
        };
        token += 1;
        harness.propose(token, request, None);
        harness.sync();
        harness.reply(token).unwrap().unwrap();
        harness.now.mono_ns += 100_000_000;
        harness.settle();
    };
    for interval in 90..100 {
        set_interval(&mut harness, interval);
    }
    assert!(harness.disk.snapshot.is_none());
    set_interval(&mut harness, 10);
    assert!(harness.disk.snapshot.is_some());
}
