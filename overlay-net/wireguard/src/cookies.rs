//! Protection against handshake floods (WireGuard paper, sections 5.4.4 and 5.4.7).
//!
//! Each handshake message carries `mac1`, which requires the receiver's public key. Under load it also needs
//! `mac2`, which requires a cookie that was sent to the sender's address. Pure; the caller supplies random
//! numbers.

use std::net::{IpAddr, SocketAddr};

use blake2::digest::consts::U16;
use blake2::digest::{FixedOutput as _, KeyInit as _, Update as _};
use blake2::{Blake2s256, Blake2sMac, Digest as _};
use chacha20poly1305::aead::{AeadInPlace as _, KeyInit as _};
use chacha20poly1305::{Tag, XChaCha20Poly1305, XNonce};
use subtle::ConstantTimeEq as _;

use crate::key::Key;

/// Length of `mac1` and of `mac2`.
const MAC_LEN: usize = 16;
/// Length of both MACs at the end of a handshake message.
pub(crate) const MACS_LEN: usize = 2 * MAC_LEN;
/// Length of a cookie reply: type, receiver, nonce and encrypted cookie.
pub(crate) const COOKIE_REPLY_LEN: usize = 8 + 24 + 16 + 16;
/// Lifetime of a cookie.
pub(crate) const COOKIE_AGE_MS: u64 = 120_000;

pub(crate) type Cookie = [u8; MAC_LEN];

/// The `mac1` key and the cookie encryption key, derived from a public key.
#[derive(Debug, Clone)]
pub(crate) struct MacKeys {
    mac1_key: [u8; 32],
    cookie_key: [u8; 32],
}

impl MacKeys {
    pub(crate) fn new(public: &Key) -> Self {
        let derive = |label: &[u8]| {
            Blake2s256::new()
                .chain_update(label)
                .chain_update(public.0)
                .finalize()
                .into()
        };
        Self {
            mac1_key: derive(b"mac1----"),
            cookie_key: derive(b"cookie--"),
        }
    }

    /// Writes the MACs into the end of a message that is addressed to the owner of this public key. Returns
    /// `mac1`.
    pub(crate) fn sign(&self, message: &mut [u8], cookie: Option<&Cookie>) -> Cookie {
        let Some((body, macs)) = message.split_last_chunk_mut::<MACS_LEN>() else {
            return Cookie::default();
        };
        let first = mac(&self.mac1_key, &[body]);
        macs[..MAC_LEN].copy_from_slice(&first);
        if let Some(cookie) = cookie {
            macs[MAC_LEN..].copy_from_slice(&mac(cookie, &[body, &first]));
        }
        first
    }

    /// Verifies the `mac1` of a message that is addressed to the owner of this public key. Returns it if it
    /// is valid.
    pub(crate) fn check(&self, message: &[u8]) -> Option<Cookie> {
        let (body, macs) = message.split_last_chunk::<MACS_LEN>()?;
        let first = mac(&self.mac1_key, &[body]);
        bool::from(first.ct_eq(&macs[..MAC_LEN])).then_some(first)
    }

    /// Builds the cookie reply to a message with this `mac1`.
    pub(crate) fn reply(
        &self,
        receiver: [u8; 4],
        nonce: [u8; 24],
        mut cookie: Cookie,
        mac1: &Cookie,
    ) -> Option<[u8; COOKIE_REPLY_LEN]> {
        let cipher = XChaCha20Poly1305::new(&self.cookie_key.into());
        let tag = cipher
            .encrypt_in_place_detached(&XNonce::from(nonce), mac1, &mut cookie)
            .ok()?;
        let mut message = [0; COOKIE_REPLY_LEN];
        message[0] = 3;
        message[4..8].copy_from_slice(&receiver);
        message[8..32].copy_from_slice(&nonce);
        message[32..48].copy_from_slice(&cookie);
        message[48..].copy_from_slice(&tag);
        Some(message)
    }

    /// Decrypts a cookie reply from the owner of this public key. `mac1` is that of the message being replied
    /// to.
    pub(crate) fn open(&self, message: &[u8; COOKIE_REPLY_LEN], mac1: &Cookie) -> Option<Cookie> {
        let cipher = XChaCha20Poly1305::new(&self.cookie_key.into());
        let nonce = XNonce::clone_from_slice(&message[8..32]);
        let mut cookie = Cookie::default();
        cookie.copy_from_slice(&message[32..48]);
        let tag = Tag::clone_from_slice(&message[48..]);
        cipher
            .decrypt_in_place_detached(&nonce, mac1, &mut cookie, &tag)
            .ok()?;
        Some(cookie)
    }
}

/// Issues a device's cookies. The secret changes every two minutes.
#[derive(Debug)]
pub(crate) struct CookieIssuer {
    secret: [u8; 32],
    since_ms: u64,
}

impl CookieIssuer {
    /// Creates an issuer from a random secret.
    pub(crate) fn new(secret: [u8; 32], now: u64) -> Self {
        Self {
            secret,
            since_ms: now,
        }
    }

    /// Returns whether the secret has expired.
    pub(crate) fn is_stale(&self, now: u64) -> bool {
        now.saturating_sub(self.since_ms) >= COOKIE_AGE_MS
    }

    /// Returns the cookie for an address.
    pub(crate) fn cookie(&self, address: SocketAddr) -> Cookie {
        let port = address.port().to_be_bytes();
        match address.ip() {
            IpAddr::V4(ip) => mac(&self.secret, &[&ip.octets(), &port]),
            IpAddr::V6(ip) => mac(&self.secret, &[&ip.octets(), &port]),
        }
    }

    /// Returns whether a message has a valid `mac2` for its source address.
    pub(crate) fn check(&self, message: &[u8], from: SocketAddr) -> bool {
        let Some((signed, second)) = message.split_last_chunk::<MAC_LEN>() else {
            return false;
        };
        mac(&self.cookie(from), &[signed]).ct_eq(second).into()
    }
}

fn mac(key: &[u8], parts: &[&[u8]]) -> Cookie {
    // This fails only for keys longer than 32 bytes.
    let Ok(mut mac) = Blake2sMac::<U16>::new_from_slice(key) else {
        return Cookie::default();
    };
    for part in parts {
        mac.update(part);
    }
    mac.finalize_fixed().into()
}

#[cfg(test)]
mod tests {
    use super::{CookieIssuer, MacKeys};
    use crate::key::Key;

    #[test]
    fn cookie_is_bound_to_its_address() {
        let receiver = MacKeys::new(&Key([9; 32]));
        let jar = CookieIssuer::new([3; 32], 0);
        let from = "192.0.2.1:51820".parse().unwrap();
        let mut message = [5; 148];
        message[116..].fill(0);
        let mac1 = receiver.sign(&mut message, None);
        assert_eq!(receiver.check(&message), Some(mac1));
        assert!(!jar.check(&message, from));
        let reply = receiver
            .reply([1, 2, 3, 4], [7; 24], jar.cookie(from), &mac1)
            .unwrap();
        assert_eq!(receiver.open(&reply, &[0; 16]), None);
        let cookie = receiver.open(&reply, &mac1).unwrap();
        receiver.sign(&mut message, Some(&cookie));
        assert!(jar.check(&message, from));
        assert!(!jar.check(&message, "192.0.2.2:51820".parse().unwrap()));
        message[20] ^= 1;
        assert_eq!(receiver.check(&message), None);
        assert_eq!(MacKeys::new(&Key([8; 32])).check(&message), None);
        assert!(!jar.is_stale(119_999) && jar.is_stale(120_000));
    }
}
