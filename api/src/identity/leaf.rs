//! Leaf certificates of nodes and administrators, and their keys.
//!
//! Used by joining nodes and by the CA. A private key never leaves the host that generated it.

use super::{
    ANY_MANAGER, IdentityError,
    peer::{Identity, Principal, Validity},
    root,
};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, date_time_ymd,
};
use sha2::{Digest, Sha256};
use shoal_core::model::{Role, WallTime};
use std::{fmt, time::Duration};
use zeroize::Zeroizing;

/// A private key and its certificate signing request (CSR).
pub struct NewKey {
    pub key_pem: Zeroizing<String>,
    pub csr_pem: String,
}

impl NewKey {
    pub fn generate() -> Result<Self, IdentityError> {
        Self::with_csr(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IdentityError::Generate)?)
    }

    /// Creates a CSR for an existing key. Renewal keeps the key, so that data encrypted with it stays
    /// readable.
    pub fn from_existing(key_pem: &str) -> Result<Self, IdentityError> {
        Self::with_csr(&KeyPair::from_pem(key_pem).map_err(IdentityError::Generate)?)
    }

    fn with_csr(key: &KeyPair) -> Result<Self, IdentityError> {
        let mut params = CertificateParams::default();
        // The signer sets the certificate's contents and ignores the names in the request.
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(key).map_err(IdentityError::Generate)?;
        Ok(Self {
            key_pem: Zeroizing::new(key.serialize_pem()),
            csr_pem: request.pem().map_err(IdentityError::Generate)?,
        })
    }

    /// Combines the key with the certificate issued for it.
    pub fn into_credentials(self, certificate_pem: String, root_pem: String) -> Credentials {
        Credentials {
            certificate_pem,
            key_pem: self.key_pem,
            root_pem,
        }
    }
}

/// The certificate and key of a node or client, and the root CA that it trusts.
#[derive(Clone)]
pub struct Credentials {
    pub certificate_pem: String,
    pub key_pem: Zeroizing<String>,
    pub root_pem: String,
}

impl Credentials {
    /// Returns the identity in the certificate.
    pub fn identity(&self) -> Result<Identity, IdentityError> {
        Identity::from_pem(&self.certificate_pem)
    }

    pub fn validity(&self) -> Result<Validity, IdentityError> {
        Validity::from_pem(&self.certificate_pem)
    }

    /// Returns the digest of the public key. It equals `key_digest` of the CSR.
    pub fn key_digest(&self) -> Result<[u8; 32], IdentityError> {
        Ok(public_key_digest(
            &KeyPair::from_pem(&self.key_pem).map_err(IdentityError::Generate)?,
        ))
    }
}

/// Returns the SHA-256 of the public key (its SubjectPublicKeyInfo) in a CSR. Verifies the CSR's signature,
/// which proves possession of the private key.
pub fn key_digest(csr_pem: &str) -> Result<[u8; 32], IdentityError> {
    Ok(public_key_digest(&root::parse_csr(csr_pem)?.public_key))
}

fn public_key_digest(key: &impl PublicKeyData) -> [u8; 32] {
    Sha256::digest(key.subject_public_key_info()).into()
}

impl fmt::Debug for NewKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewKey").finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity().ok())
            .finish_non_exhaustive()
    }
}

/// Returns the time to renew a certificate, between 50% and 80% of its lifetime. `random` adds jitter, so
/// that nodes that joined together do not renew together.
pub fn renewal_time(validity: Validity, random: u64) -> WallTime {
    let lifetime = u128::from(validity.not_after.0.abs_diff(validity.issued().0));
    let earliest = lifetime / 2;
    let spread = lifetime * 4 / 5 - earliest;
    let after = earliest + spread * u128::from(random) / u128::from(u64::MAX);
    let after = i64::try_from(after).unwrap_or(i64::MAX);
    WallTime(validity.issued().0.saturating_add(after))
}

pub(super) fn set_validity(params: &mut CertificateParams, now: WallTime, lifetime: Duration) {
    let not_before = root::not_before(now);
    let epoch = date_time_ymd(1970, 1, 1);
    // Clamp a clock that is before 1970 to the epoch.
    let not_before = epoch + Duration::from_secs(u64::try_from(not_before).unwrap_or(0));
    params.not_before = not_before;
    // Add `BACKDATE` back, so that the lifetime counts from now. Otherwise a one-hour certificate would
    // already be expired when issued.
    params.not_after = not_before + super::BACKDATE + lifetime;
}

/// Returns the parameters of a leaf certificate. The URI SANs name the cluster, the holder and the role. Only
/// managers get the DNS names that clients verify, so no other holder can impersonate a manager of this
/// cluster.
pub(super) fn params(
    identity: &Identity,
    now: WallTime,
    lifetime: Duration,
) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::default();
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, identity.common_name());
    params.distinguished_name = name;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    // Use a random serial number. The default is derived from the key, which a renewal keeps, so it would
    // repeat.
    params.serial_number = Some(SerialNumber::from(rand::random::<u64>() >> 1));
    let mut names: Vec<SanType> = Vec::new();
    for uri in identity.uris() {
        names.push(SanType::URI(uri.try_into().map_err(IdentityError::Generate)?));
    }
    if let Principal::Node {
        role: Role::Manager, ..
    } = identity.party
    {
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
        for dns in [identity.manager_name(), ANY_MANAGER.to_owned()] {
            names.push(SanType::DnsName(dns.try_into().map_err(IdentityError::Generate)?));
        }
    }
    params.subject_alt_names = names;
    set_validity(&mut params, now, lifetime);
    Ok(params)
}
