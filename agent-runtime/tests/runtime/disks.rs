//! Tests that block I/O limits reach the kernel.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use shoal_agent_runtime::{CgroupVersion, DeviceIo};

use crate::world::World;

/// Creates a device node for one of the machine's disks. The test only sets limits on it.
fn make_disk_node(path: &Path) -> (u32, u32) {
    let disk = fs::read_dir("/sys/block").unwrap().flatten().next();
    let disk = disk.expect("this test needs a machine with a disk").path();
    let text = fs::read_to_string(disk.join("dev")).unwrap();
    let (major, minor) = text.trim().split_once(':').unwrap();
    let numbers = (major.parse().unwrap(), minor.parse().unwrap());
    let device = makedev(numbers.0, numbers.1);
    mknodat(CWD, path, FileType::BlockDevice, Mode::RUSR, device).unwrap();
    assert!(fs::metadata(path).unwrap().rdev() != 0);
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn block_io_limits_are_applied() {
    let world = World::new().await;
    let path = world.directory.path().join("disk");
    let (major, minor) = make_disk_node(&path);
    let v2 = world.runtime.facts().cgroups.version == CgroupVersion::V2;
    let files = if v2 {
        "io.max"
    } else {
        "blkio/blkio.throttle.read_bps_device blkio/blkio.throttle.write_iops_device"
    };
    let mut spec = world.spec(&["sh", "-c", &format!("cd /sys/fs/cgroup && cat {files}")]);
    spec.limits.block_io.weight = Some(300);
    spec.limits.block_io.devices = vec![DeviceIo {
        path: path.clone(),
        weight: Some(200),
        read_bps: Some(1 << 20),
        write_iops: Some(77),
        ..DeviceIo::default()
    }];
    let (exit, log) = world.run(spec.clone()).await;
    let expect = if v2 {
        format!("{major}:{minor} rbps=1048576 wbps=max riops=max wiops=77\n")
    } else {
        format!("{major}:{minor} 1048576\n{major}:{minor} 77\n")
    };
    assert_eq!((exit.code, log), (0, expect));

    fs::remove_file(&path).unwrap();
    for expect in ["No such file", "found"] {
        let error = world.runtime.create(spec.clone()).await.unwrap_err().to_string();
        let named = error.starts_with("limits.block_io.devices[0]: ") && error.contains(expect);
        assert!(named, "{error}");
        fs::write(&path, "no disk").unwrap();
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
