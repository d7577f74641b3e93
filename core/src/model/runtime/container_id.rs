//! Container ids: 64 hexadecimal digits, derived from the id of their owner, which is a task or a standalone
//! container's service.
//!
//! An id can be decoded, so a container that is found on a node identifies its owner without a lookup table.
//! The current format looks random: it is a hash of the owner's id, followed by the owner's id and the
//! attempt (restart count), XORed with a mask derived from that hash. The legacy format is the owner's id as
//! hexadecimal ASCII; containers that were created with it keep it.

use crate::model::{IdGen, ServiceId, TaskId};
use sha2::{Digest, Sha256};

/// Length of a short id, which lists display and which is a container's default host name.
const SHORT_LEN: usize = 12;
/// Bytes of hash at the start of a current id. The other 21 hold the owner's id and the attempt.
const HASH_LEN: usize = 11;
/// Hexadecimal digits that the owner's id takes in a legacy id.
const LEGACY_OWNER_LEN: usize = 50;
/// The suffix of a standalone container's legacy id. It is too large to be an attempt number.
const LEGACY_STANDALONE: &str = "c0000000000000";
/// A service id that ends with this suffix marks a standalone container whose id has the current format, so
/// the container id can be derived from the service id alone. One in 10^12 older service ids has this suffix
/// by chance.
const CURRENT_FORMAT_SUFFIX: &str = "0cid0v2x";

/// How a container id is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerIdFormat {
    /// The format of releases before entry format 12.
    Legacy,
    Current,
}

/// Separates the ids of tasks, of standalone containers, and of the volumes that replicas keep.
#[derive(Clone, Copy)]
enum Owner {
    Task = 0,
    Service = 1,
    KeptVolumes = 2,
}

/// Returns the id of the container of one attempt of a task. All attempts have the same short id.
pub fn task_container_id(task: &TaskId, attempt: u32, format: ContainerIdFormat) -> String {
    match format {
        ContainerIdFormat::Legacy => format!("{}{attempt:014x}", to_hex(task.as_str().as_bytes())),
        ContainerIdFormat::Current => encode(Owner::Task, task.as_str(), attempt),
    }
}

/// Returns the task, attempt and format of a container id, or `None` if it is not the id of a task's container.
pub fn task_of_container(id: &str) -> Option<(TaskId, u32, ContainerIdFormat)> {
    if let Some((task, attempt)) = decode(Owner::Task, id) {
        return Some((task.parse().ok()?, attempt, ContainerIdFormat::Current));
    }
    let (task, attempt) = decode_legacy(id)?;
    let attempt = u32::from_str_radix(attempt, 16).ok()?;
    Some((task.parse().ok()?, attempt, ContainerIdFormat::Legacy))
}

/// Returns the id of a service's standalone container.
pub fn container_id(service: &ServiceId) -> String {
    if service.as_str().ends_with(CURRENT_FORMAT_SUFFIX) {
        encode(Owner::Service, service.as_str(), 0)
    } else {
        to_hex(service.as_str().as_bytes()) + LEGACY_STANDALONE
    }
}

/// Returns the service of a standalone container, given the container's full id.
pub fn service_of_container(id: &str) -> Option<ServiceId> {
    let current = decode(Owner::Service, id).map(|(service, _)| service);
    let service = current.or_else(|| Some(decode_legacy(id)?.0))?.parse().ok()?;
    (container_id(&service) == id).then_some(service)
}

/// Returns the id after which one replica's kept volumes are named.
pub(in crate::model) fn kept_volumes_id(service: &ServiceId, replica: u32) -> String {
    encode(Owner::KeptVolumes, service.as_str(), replica)
}

pub(in crate::model) fn service_of_kept_volumes(id: &str) -> Option<ServiceId> {
    decode(Owner::KeptVolumes, id)?.0.parse().ok()
}

/// Returns the short form of a container id.
pub fn short_container_id(id: &str) -> &str {
    id.get(..SHORT_LEN).unwrap_or(id)
}

/// Generates a service id for a standalone container, such that the container id has the current format.
pub(crate) fn mint_standalone(ids: &mut IdGen) -> ServiceId {
    ServiceId::mint_with_suffix(ids, CURRENT_FORMAT_SUFFIX)
}

/// Returns whether the short id has only digits. libc parses such a host name as an IPv4 address.
fn is_numeric(id: &str) -> bool {
    short_container_id(id).bytes().all(|digit| digit.is_ascii_digit())
}

fn encode(kind: Owner, owner: &str, attempt: u32) -> String {
    let digest = Sha256::new().chain_update([kind as u8]).chain_update(owner);
    let mut hash = digest.finalize()[..HASH_LEN].to_vec();
    if is_numeric(&to_hex(&hash)) {
        hash[0] |= 0xc0;
    }
    // Pack the owner's id, which has 25 base-36 digits: the first as a byte, the other 24 as a `u128`.
    let (first, rest) = owner.split_at(1);
    let rest = u128::from_str_radix(rest, 36).unwrap_or_default();
    let payload = [first.as_bytes(), &rest.to_be_bytes(), &attempt.to_be_bytes()].concat();
    to_hex(&hash) + &to_hex(&mask(&hash, &payload))
}

fn decode(kind: Owner, id: &str) -> Option<(String, u32)> {
    let bytes = from_hex(id)?;
    let (hash, masked) = bytes.split_at_checked(HASH_LEN)?;
    let payload = mask(hash, masked);
    let (first, rest) = payload.split_first().filter(|(first, _)| first.is_ascii())?;
    let (rest, attempt) = rest.split_first_chunk()?;
    let rest = u128::from_be_bytes(*rest);
    let attempt = u32::from_be_bytes(attempt.try_into().ok()?);
    let digit = |place| char::from_digit(u32::try_from(rest / 36_u128.pow(place) % 36).ok()?, 36);
    let digits = (0..24).rev().map(digit);
    let owner: String = [Some(char::from(*first))]
        .into_iter()
        .chain(digits)
        .collect::<Option<_>>()?;
    (encode(kind, &owner, attempt) == id).then_some((owner, attempt))
}

/// Splits a legacy id into its owner's id and the remaining digits.
fn decode_legacy(id: &str) -> Option<(String, &str)> {
    let (owner, rest) = id.split_at_checked(LEGACY_OWNER_LEN)?;
    let owner = String::from_utf8(from_hex(owner)?).ok()?;
    (rest.len() == LEGACY_STANDALONE.len()).then_some((owner, rest))
}

/// XORs `payload` with a mask derived from `hash`. Applying it twice restores the payload.
fn mask(hash: &[u8], payload: &[u8]) -> Vec<u8> {
    let pairs = payload.iter().zip(Sha256::digest(hash));
    pairs.map(|(byte, key)| byte ^ key).collect()
}

pub(in crate::model) fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte / 16, byte % 16]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{
        ContainerIdFormat::{Current, Legacy},
        *,
    };
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn legacy_ids_stay_the_same() {
        let owner = "6a9uve0123456789abcdefxyz";
        let prefix = "3661397576653031323334353637383961626364656678797a";
        let task = task_container_id(&owner.parse().unwrap(), 26, Legacy);
        assert_eq!(task, format!("{prefix}0000000000001a"));
        assert_eq!(
            container_id(&owner.parse().unwrap()),
            format!("{prefix}c0000000000000")
        );
    }

    /// Containers are found by these ids after an upgrade, so the derivation must never change.
    #[test]
    fn current_ids_stay_the_same() {
        let task = "6a9uve0123456789abcdefxyz".parse().unwrap();
        assert_eq!(
            task_container_id(&task, 1, Current),
            "0fb3a160071128aee586bfc00425157bc1899b476e25d0ada8bf8d265203db5b"
        );
        let service = "6a9uve0123456789a0cid0v2x".parse().unwrap();
        assert_eq!(
            container_id(&service),
            "c5dbf72133dc90da62698fe645a2c6350764dbbf3c1398ea08fa0156eace5d61"
        );
    }

    #[test]
    fn short_ids_use_every_digit_and_are_never_numeric() {
        let mut ids = IdGen::from_number(4);
        let mut seen = BTreeSet::new();
        // `encode` adjusts all-digit short ids. Without that, one in 280 of these would be numeric.
        for _ in 0..3000 {
            let task = TaskId::mint(&mut ids);
            let id = task_container_id(&task, 0, Current);
            let restarted = task_container_id(&task, 1, Current);
            assert_eq!(short_container_id(&id), short_container_id(&restarted));
            seen.extend(id.char_indices());
            let standalone = container_id(&mint_standalone(&mut ids));
            assert!(!is_numeric(&id) && !is_numeric(&standalone));
        }
        assert_eq!(seen.len(), 64 * 16);
    }

    proptest! {
        #[test]
        fn an_id_decodes_to_its_owner_only(owner in "[0-9a-z]{25}|z{25}|0{25}", attempt: u32, seed: u64) {
            for format in [Legacy, Current] {
                let task: TaskId = owner.parse().unwrap();
                let id = task_container_id(&task, attempt, format);
                prop_assert_eq!(id.len(), 64);
                prop_assert_eq!(task_of_container(&id), Some((task, attempt, format)));
                prop_assert_eq!(service_of_container(&id), None);

                let mut ids = IdGen::from_number(seed);
                let service = match format {
                    Legacy => ServiceId::mint(&mut ids),
                    Current => mint_standalone(&mut ids),
                };
                let id = container_id(&service);
                prop_assert_eq!(id.len(), 64);
                prop_assert_eq!(service_of_container(&id), Some(service));
                prop_assert_eq!(task_of_container(&id), None);
            }
        }

        #[test]
        fn other_text_has_no_owner(text in "[0-9a-f]{64}|[0-9a-f]{0,130}|\\PC{0,70}") {
            prop_assert_eq!(task_of_container(&text), None);
            prop_assert_eq!(service_of_container(&text), None);
        }
    }
}
