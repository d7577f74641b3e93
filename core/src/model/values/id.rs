//! Object ids: 25 base-36 characters, the same shape as Swarm's.
//!
//! Ids come from an `IdGen` that the caller seeds, so the simulator can replay a run exactly. A parsed id is
//! valid by construction.

use crate::model::WallTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};
use std::{fmt, str::FromStr};

/// Length of every id in characters.
pub const ID_LEN: usize = 25;

const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// An error from parsing an id. `found` is the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an id of 25 characters 0-9 and a-z, found {found:?}")]
pub struct ParseIdError {
    pub found: String,
}

fn parse(text: &str) -> Result<[u8; ID_LEN], ParseIdError> {
    match <[u8; ID_LEN]>::try_from(text.as_bytes()) {
        Ok(bytes) if bytes.iter().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'z')) => Ok(bytes),
        Ok(_) | Err(_) => Err(ParseIdError {
            found: text.to_owned(),
        }),
    }
}

/// Deserializes an id without allocating, since every object contains several.
struct IdVisitor;

impl de::Visitor<'_> for IdVisitor {
    type Value = [u8; ID_LEN];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an id of 25 characters 0-9 and a-z")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        parse(text).map_err(E::custom)
    }
}

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; ID_LEN]);

        impl $name {
            /// Generates the next id.
            pub fn mint(ids: &mut IdGen) -> Self {
                Self(ids.next_text())
            }

            /// The smallest id, for use as the start of a range.
            pub const LOWEST: Self = Self([b'0'; ID_LEN]);

            pub fn as_str(&self) -> &str {
                // Valid by construction: only characters of the alphabet are ever stored.
                std::str::from_utf8(&self.0).unwrap_or_default()
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                parse(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(IdVisitor).map(Self)
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.as_str().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.as_str())
            }
        }
    };
}

id_type!(/// The id of a cluster.
    ClusterId);
id_type!(/// The id of a node.
    NodeId);
id_type!(/// The id of a service.
    ServiceId);
id_type!(/// The id of a task.
    TaskId);
id_type!(/// The id of a stack.
    StackId);
id_type!(/// The id of a network.
    NetworkId);
id_type!(/// The id of a secret or config.
    PayloadId);
id_type!(/// The id of a volume operation.
    OperationId);
id_type!(/// The identity of a volume replica or a data folder. It survives moves and restores.
    DataId);
id_type!(/// A client-generated idempotency key that makes retrying a write safe.
    RequestId);

impl ServiceId {
    /// Mints an id that ends with `suffix`, which consists of id characters.
    pub(in crate::model) fn mint_with_suffix(ids: &mut IdGen, suffix: &str) -> Self {
        let Self(mut text) = Self::mint(ids);
        text[ID_LEN - suffix.len()..].copy_from_slice(suffix.as_bytes());
        Self(text)
    }
}

/// Prefix of a request id whose next digits hold a timestamp in seconds. One in a hundred million random ids
/// matches by chance.
const TIMESTAMP_PREFIX: &[u8; 5] = b"00at0";
const TIME_DIGITS: usize = 6;

/// Epoch of those timestamps, 2020-01-01 UTC. Six digits last until 2088.
const TIMESTAMP_EPOCH: i64 = 1_577_836_800;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

impl RequestId {
    /// Generates an id that embeds the client's time, so that managers can distinguish a new request from a
    /// late retry of one they have forgotten.
    pub fn mint_at(ids: &mut IdGen, now: WallTime) -> Self {
        let Self(mut text) = Self::mint(ids);
        let seconds = now.0.div_euclid(NANOS_PER_SECOND) - TIMESTAMP_EPOCH;
        let seconds = u128::try_from(seconds).unwrap_or(0);
        let (mark, rest) = text.split_at_mut(TIMESTAMP_PREFIX.len());
        mark.copy_from_slice(TIMESTAMP_PREFIX);
        write_number(&mut rest[..TIME_DIGITS], seconds);
        Self(text)
    }

    /// Returns the embedded creation time, on the client's clock, or `None` if the id has none.
    pub fn minted_at(&self) -> Option<WallTime> {
        let rest = self.0.strip_prefix(TIMESTAMP_PREFIX)?;
        let digits = std::str::from_utf8(rest.get(..TIME_DIGITS)?).ok()?;
        // The lowest digit comes first.
        let digits: String = digits.chars().rev().collect();
        let seconds = i64::from_str_radix(&digits, 36).ok()?;
        Some(WallTime((seconds + TIMESTAMP_EPOCH) * NANOS_PER_SECOND))
    }
}

/// A deterministic id generator: the same seed and number of calls produce the same ids.
///
/// Ids are only as unique and unguessable as the seed, so the I/O layer seeds it from the operating system.
#[derive(Clone, Debug)]
pub struct IdGen {
    seed: [u8; 32],
    minted: u64,
}

impl IdGen {
    pub fn new(seed: [u8; 32]) -> Self {
        Self { seed, minted: 0 }
    }

    /// Creates a generator for tests and simulations.
    pub fn from_number(seed: u64) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        Self::new(bytes)
    }

    /// Returns 40 pseudo-random bits, for unique values other than ids.
    pub(crate) fn next_bits(&mut self) -> [u8; 5] {
        let [a, b, c, d, e, ..] = self.next_digest();
        [a, b, c, d, e]
    }

    fn next_digest(&mut self) -> [u8; 32] {
        let digest = Sha256::new()
            .chain_update(self.seed)
            .chain_update(self.minted.to_le_bytes())
            .finalize();
        self.minted += 1;
        digest.into()
    }

    fn next_text(&mut self) -> [u8; ID_LEN] {
        let digest = self.next_digest();
        // 25 base-36 digits need 129.2 bits: two halves of the digest, 13 and 12 digits.
        let (left, right) = digest.split_at(16);
        let mut text = [b'0'; ID_LEN];
        let (head, tail) = text.split_at_mut(13);
        write_digits(head, left);
        write_digits(tail, right);
        text
    }
}

fn write_digits(text: &mut [u8], bytes: &[u8]) {
    let value = bytes
        .iter()
        .fold(0_u128, |value, byte| (value << 8) | u128::from(*byte));
    write_number(text, value);
}

/// Writes `value` in base 36, least significant digit first.
fn write_number(text: &mut [u8], mut value: u128) {
    for slot in text {
        let digit = usize::try_from(value % 36).unwrap_or(0);
        *slot = ALPHABET[digit];
        value /= 36;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_same_ids_and_all_parse() {
        let mut a = IdGen::from_number(7);
        let mut b = IdGen::from_number(7);
        let ids: Vec<_> = (0..1000).map(|_| TaskId::mint(&mut a)).collect();
        assert!(ids.iter().all(|id| *id == TaskId::mint(&mut b)));
        assert!(ids.iter().all(|id| id.as_str().parse::<TaskId>().is_ok()));
        let unique: std::collections::BTreeSet<_> = ids.iter().collect();
        assert_eq!(unique.len(), ids.len());
    }

    #[test]
    fn request_id_embeds_its_time() {
        let mut ids = IdGen::from_number(7);
        for seconds in [1_577_836_800, 1_797_000_000, 3_700_000_000_i64] {
            let at = WallTime(seconds * 1_000_000_000 + 999);
            let first = RequestId::mint_at(&mut ids, at);
            let second = RequestId::mint_at(&mut ids, at);
            assert_ne!(first, second);
            let read: RequestId = first.as_str().parse().unwrap();
            assert_eq!(read.minted_at(), Some(WallTime(seconds * 1_000_000_000)));
        }
        assert_eq!(RequestId::mint(&mut ids).minted_at(), None);
    }

    #[test]
    fn rejects_malformed_ids() {
        for text in [
            "",
            "short",
            "ABCDEFGHIJKLMNOPQRSTUVWXY",
            "0123456789012345678901234/",
        ] {
            assert!(text.parse::<NodeId>().is_err(), "{text:?}");
        }
    }
}
