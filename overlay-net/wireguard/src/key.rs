//! 32-byte keys, with the hexadecimal encoding that UAPI uses.
//!
//! A `Key` may be private, so `Debug` never prints it and it is zeroed on drop.

use std::fmt;
use std::io;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

/// A public, private or preshared key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct Key(pub(crate) [u8; 32]);

/// An error from parsing a [`Key`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a key of 64 hexadecimal digits")]
pub struct KeyError;

impl Key {
    /// The all-zero key, which means "none" in UAPI.
    pub const ZERO: Self = Self([0; 32]);

    /// Generates a private key.
    pub fn generate() -> io::Result<Self> {
        Ok(Self(crate::control::random()?).clamped())
    }

    /// Returns the public key of this private key.
    pub fn public(&self) -> Self {
        crate::noise::public(self)
    }

    /// Clamps a private key: fixes the bits that Curve25519 ignores.
    pub(crate) fn clamped(mut self) -> Self {
        self.0[0] &= 248;
        self.0[31] = (self.0[31] & 127) | 64;
        self
    }

    /// Encodes the key as hex.
    pub fn to_hex(&self) -> String {
        hex::encode(self.0)
    }
}

impl FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; 32];
        match hex::decode_to_slice(text, &mut bytes) {
            Ok(()) => Ok(Self(bytes)),
            Err(_no_digits) => Err(KeyError),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Key(..)")
    }
}
