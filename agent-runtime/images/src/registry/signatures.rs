//! The signature algorithms accepted from TLS servers: those of `ring`, and the ECDSA variants that Go accepts as well.
//!
//! `ring` lacks the curve P-521 and ECDSA with SHA-512, which some companies' CAs use.

use std::sync::LazyLock;

use p521::ecdsa::signature::{self, hazmat::PrehashVerifier};
use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use sha2::{Digest, Sha256, Sha384, Sha512};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Returns `ring`'s provider with the additional algorithms.
pub(super) fn provider() -> CryptoProvider {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(algorithms);
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        ..ring::default_provider()
    }
}

/// Returns `ring`'s algorithms plus the additional ones. Leaks two small lists, since `rustls` requires
/// static ones.
fn algorithms() -> WebPkiSupportedAlgorithms {
    // TLS 1.3 uses only the first algorithm of a scheme.
    static WITH_SHA512: [Algorithm; 3] = [
        &Ecdsa(Curve::P521, Hash::Sha512),
        &Ecdsa(Curve::P384, Hash::Sha512),
        &Ecdsa(Curve::P256, Hash::Sha512),
    ];
    let shorter: [Algorithm; 2] = [
        &Ecdsa(Curve::P521, Hash::Sha384),
        &Ecdsa(Curve::P521, Hash::Sha256),
    ];
    let ring = ring::default_provider().signature_verification_algorithms;
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, WITH_SHA512.as_slice());
    WebPkiSupportedAlgorithms {
        all: [ring.all, &WITH_SHA512, &shorter].concat().leak(),
        mapping: [ring.mapping, &[scheme]].concat().leak(),
    }
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Curve {
    fn verify(&self, key: &[u8], hash: &[u8], der: &[u8]) -> signature::Result<()> {
        match self {
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(der)?),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(der)?),
            Self::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p521::ecdsa::Signature::from_der(der)?),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        self.0
            .verify(key, &hash, signature)
            .map_err(|_opaque| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}
