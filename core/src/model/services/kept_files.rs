//! Services whose containers behave like those of Docker Compose on one machine.
//!
//! Such a replica keeps its writable layer through restarts, until it gets another revision. Its anonymous volumes
//! outlast the service until they are pruned. A failing health check is only reported.

use crate::model::{ContainerSpec, ServiceId, Slot, anonymous_volume, container_id};
use sha2::{Digest, Sha256};

impl ContainerSpec {
    /// Returns whether the container keeps its files.
    pub fn keeps_files(&self) -> bool {
        self.lifecycle.kept_files.is_some()
    }
}

/// Returns the id of the writable layer that a replica's tasks of one revision share.
pub fn layer(service: &ServiceId, slot: &Slot, revision: u64) -> String {
    let digest = Sha256::digest(format!("{service} {} {revision}", slot_name(slot)));
    container_id::to_hex(&digest)
}

/// Returns the name that the previous release gives a replica's anonymous volume at `target`, or `None` if the container does not keep its files.
pub fn volume(service: &ServiceId, slot: &Slot, container: &ContainerSpec, target: &str) -> Option<String> {
    let generation = container.lifecycle.kept_files.as_ref()?;
    let owner = container_id::kept_volumes_id(service, hash(&format!("{} {generation}", slot_name(slot))));
    let index = usize::try_from(hash(target.trim_end_matches('/'))).ok()?;
    Some(anonymous_volume(&owner, index))
}

/// Returns the service to which an anonymous volume of [`volume`] belongs or has belonged.
pub fn service_of_volume(name: &str) -> Option<ServiceId> {
    container_id::service_of_kept_volumes(name.rsplit_once('-')?.0)
}

fn slot_name(slot: &Slot) -> String {
    match slot {
        Slot::Replica(number) => number.to_string(),
        Slot::Node(node) => node.to_string(),
    }
}

fn hash(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data is found by these names after an upgrade, so the derivation must never change.
    #[test]
    fn a_volume_depends_on_its_replica_its_path_and_its_generation() {
        let service: ServiceId = "6a9uve0123456789abcdefxyz".parse().unwrap();
        let name = |number, generation: &str, target| {
            let mut container = ContainerSpec::default();
            container.lifecycle.kept_files = Some(generation.to_owned());
            volume(&service, &Slot::Replica(number), &container, target).unwrap()
        };
        let first = name(1, "1", "/data");
        assert_eq!(
            first,
            "2cd2cef6d461662ffa199a7a7db1edc87317937c2399033484316c1c348f3ca6-3175563579"
        );
        assert_eq!(first, name(1, "1", "/data/"));
        assert_eq!(service_of_volume(&first).as_ref(), Some(&service));
        for other in [name(2, "1", "/data"), name(1, "2", "/data"), name(1, "1", "/log")] {
            assert_ne!(first, other);
        }
        assert_eq!(service_of_volume("shop_data-1"), None);
    }
}
