//! Tests of foreign-architecture and multi-platform images. All test hosts have this machine's architecture.

use super::images::{empty_cluster, with_registry};
use super::{finish, spread};
use anyhow::{Result, ensure};
use shoal_tests::{HostOptions, Lan, Registry, SLEEP, WAIT_TIMEOUT, busybox_archive, oci_arch, until};

const FOREIGN: &str = "riscv64";

#[test]
fn foreign_image_on_a_worker_is_not_scheduled() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = empty_cluster(&lan, &HostOptions::default())?;
    let archive = hosts[1].dir().join("foreign.tar");
    std::fs::write(&archive, busybox_archive(FOREIGN)?)?;
    hosts[1].shoal(&["image", "load", "--input", &archive.display().to_string()])?;
    super::images::approve(&hosts, 1, "busybox:1")?;
    hosts[0].try_create("web", &["--detach"], &SLEEP)?;
    until("the reason to be reported", WAIT_TIMEOUT, || {
        let why = hosts[0].shoal(&["service", "why", "web"])?;
        ensure!(
            why.contains("not a platform of the image (linux/riscv64) on 3 nodes"),
            "{why}"
        );
        Ok(())
    })?;
    finish(hosts)
}

/// The service must be pinned to the digest of the image index, so that each node can pick the manifest for
/// its platform.
#[test]
fn pulled_tag_is_pinned_to_its_index() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    let manager = &hosts[0];
    let (image, index) = Registry::push_index(manager, &[FOREIGN, oci_arch()])?;
    let platform = format!("linux/{}", oci_arch());
    manager.shoal(&["image", "pull", "--platform", &platform, &image])?;
    let create =
        "service create -q --update-monitor=1s --name web --network none --mode global --stop-signal KILL";
    let create: Vec<_> = create.split(' ').chain([image.as_str()]).chain(SLEEP).collect();
    manager.shoal(&create)?;
    spread(manager, "web", 3)?;
    let service = manager.shoal(&["service", "inspect", "web"])?;
    ensure!(service.contains(&index), "no {index} in {service}");
    drop(registry);
    finish(hosts)
}
