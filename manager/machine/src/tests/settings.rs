//! Settings of the cluster that the machine follows while it runs.

use super::*;

#[test]
fn a_new_snapshot_interval_applies_without_a_restart() {
    let default = ClusterSpec::default().snapshot_interval;
    assert_eq!(default, u64::from(config::DEFAULT_SNAPSHOT_INTERVAL));
    let mut bench = Bench::new();
    let config = MachineConfig::new(7, 1, IdGen::from_number(1));
    bench.machine = machine_with(config, bench.disk.clone());
    bench.bootstrap();
    let mut token = 100;
    let mut set_interval = |bench: &mut Bench, snapshot_interval| {
        let cluster = Cluster::clone(bench.machine.view().cluster().unwrap());
        let request = Request::UpdateCluster {
            version: cluster.meta.version,
            spec: ClusterSpec {
                snapshot_interval,
                ..cluster.spec
            },
        };
        token += 1;
        bench.propose(token, request, None);
        bench.sync();
        bench.reply(token).unwrap().unwrap();
        bench.now.mono_ns += 100_000_000;
        bench.settle();
    };
    for interval in 90..100 {
        set_interval(&mut bench, interval);
    }
    assert!(bench.disk.snapshot.is_none());
    set_interval(&mut bench, 10);
    assert!(bench.disk.snapshot.is_some());
}
