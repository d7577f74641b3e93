//! restic's encryption and file names, for the files that rustic has no function to write.

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::Aead as _};
use ring::digest::{SHA256, digest};
use rustic_core::{Id, repofile::MasterKey};

const NONCE_BYTES: usize = 16;

pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub(crate) fn new(key: &MasterKey) -> Self {
        let bytes = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Self(Aes256CtrPoly1305Aes::new(bytes[..].into()))
    }

    /// Returns a random nonce, the ciphertext and its MAC.
    pub(crate) fn encrypt(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let sealed = self.0.encrypt(nonce[..].into(), plain);
        [&nonce[..], &sealed.expect("a vector has room for the MAC")].concat()
    }

    /// Returns the plaintext, or `None` if the MAC is wrong.
    pub(crate) fn decrypt(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = stored.split_at_checked(NONCE_BYTES)?;
        self.0.decrypt(nonce.into(), sealed).ok()
    }
}

/// Returns the id of a file with this content. On processors without SHA instructions, ring is much faster than rustic's hash.
pub(crate) fn file_id(content: &[u8]) -> Id {
    Id::new(
        digest(&SHA256, content)
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes"),
    )
}
