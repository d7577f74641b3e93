//! The cluster's root CA: an ECDSA P-256 key that signs every certificate of the cluster.
//!
//! Only managers store the private key, encrypted. This module holds it in memory and zeroizes it on drop.

use super::{BACKDATE, IdentityError, ROOT_LIFETIME, certificate_from_pem, leaf, peer::Identity};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use sha2::{Digest, Sha256};
use shoal_core::model::{ClusterId, WallTime};
use std::{fmt, time::Duration};
use zeroize::Zeroizing;

/// The cluster's ID follows it in a root's common name.
const NAME_PREFIX: &str = "Shoal cluster ";

/// A root certificate with its private key.
pub struct Root {
    certificate_pem: String,
    key_pem: Zeroizing<String>,
}

impl Root {
    /// Generates the root CA of a new cluster.
    pub fn generate(cluster: &ClusterId, now: WallTime) -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IdentityError::Generate)?;
        let mut name = DistinguishedName::new();
        name.push(DnType::CommonName, format!("{NAME_PREFIX}{cluster}"));
        let mut params = CertificateParams::default();
        params.distinguished_name = name;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        leaf::set_validity(&mut params, now, ROOT_LIFETIME);
        let certificate = params.self_signed(&key).map_err(IdentityError::Generate)?;
        Ok(Self {
            certificate_pem: certificate.pem(),
            key_pem: Zeroizing::new(key.serialize_pem()),
        })
    }

    /// Loads a stored root CA.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        certificate_from_pem(certificate_pem, "a root certificate")?;
        KeyPair::from_pem(key_pem).map_err(IdentityError::Generate)?;
        Ok(Self {
            certificate_pem: certificate_pem.to_owned(),
            key_pem: Zeroizing::new(key_pem.to_owned()),
        })
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the private key. Encrypt it before storing it.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Issues a certificate for the public key in a CSR. All other contents of the CSR are ignored.
    pub fn issue(
        &self,
        csr_pem: &str,
        identity: &Identity,
        now: WallTime,
        lifetime: Duration,
    ) -> Result<String, IdentityError> {
        let request = parse_csr(csr_pem)?;
        let key = KeyPair::from_pem(&self.key_pem).map_err(IdentityError::Generate)?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate_pem, key).map_err(IdentityError::Generate)?;
        let certificate = leaf::params(identity, now, lifetime)?
            .signed_by(&request.public_key, &issuer)
            .map_err(IdentityError::Generate)?;
        Ok(certificate.pem())
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root").finish_non_exhaustive()
    }
}

/// Parses a CSR and verifies its signature.
pub(super) fn parse_csr(csr_pem: &str) -> Result<CertificateSigningRequestParams, IdentityError> {
    CertificateSigningRequestParams::from_pem(csr_pem).map_err(|reason| IdentityError::Unreadable {
        what: "certificate request",
        reason: reason.to_string(),
    })
}

/// Returns the SHA-256 of the root certificate, which join tokens pin.
pub fn root_digest(root_pem: &str) -> Result<[u8; 32], IdentityError> {
    let der = certificate_from_pem(root_pem, "a root certificate")?;
    Ok(Sha256::digest(der.as_ref()).into())
}

/// Returns `root_digest` as users see it.
pub fn fingerprint(root_pem: &str) -> Result<String, IdentityError> {
    root_digest(root_pem).map(hex::encode)
}

pub fn parse_fingerprint(text: &str) -> Result<[u8; 32], &'static str> {
    hex::FromHex::from_hex(text.trim()).or(Err(
        "expected the 64 hexadecimal digits that `shoal cluster ca --fingerprint` prints",
    ))
}

/// Returns whether a cluster's root has signed this chain for a holder outside that cluster. Only a stolen key does that.
pub fn poses_as_foreign(chain: &[impl AsRef<[u8]>]) -> bool {
    let holder = chain.first().and_then(|it| Identity::from_der(it.as_ref()).ok());
    chain
        .iter()
        .filter_map(|it| super::peer::parse(it.as_ref()).ok())
        .any(|certificate| {
            let mut issuers = certificate
                .issuer()
                .iter_common_name()
                .filter_map(|it| it.as_str().ok()?.strip_prefix(NAME_PREFIX));
            issuers.any(|cluster| holder.as_ref().is_none_or(|it| it.cluster.as_str() != cluster))
        })
}

/// Returns the backdated start of validity for a certificate issued at `now`, in Unix seconds.
pub(super) fn not_before(now: WallTime) -> i64 {
    let seconds = now.0.div_euclid(1_000_000_000);
    seconds.saturating_sub_unsigned(BACKDATE.as_secs())
}
