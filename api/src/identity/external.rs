//! Certificates signed by an external CA: the signing request and the checks on the result.
//!
//! Older versions of CFSSL cannot write URI SANs, so these certificates carry the identity in the subject, as
//! Swarm's do. The subject also holds the time of the request, because each CA backdates certificates by a
//! different amount.

use super::{
    ANY_MANAGER, IdentityError, certificate_from_pem, key_digest,
    peer::{Identity, Principal, Validity, certificate_key_digest, parse},
    tls::{provider, root_store},
};
use rustls::{
    CertificateError,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, UnixTime},
    server::WebPkiClientVerifier,
};
use shoal_core::model::{Role, WallTime};
use std::{collections::BTreeSet, time::Duration};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName};

const ROLE_UNIT: &str = "shoal-role-";
const ISSUED_UNIT: &str = "shoal-issued-";
/// Prefix that replaces `ISSUED_UNIT` in a user's certificate. It marks the certificate as revocable: it is
/// valid only while the store lists its key.
const RECORDED_UNIT: &str = "shoal-recorded-";

const SECOND: i64 = 1_000_000_000;

/// Minimum lifetime of a certificate from an external CA. Renewal starts at 80% of the lifetime at the latest
/// and is retried once a minute, which leaves six attempts.
const MIN_LIFE_MINUTES: i64 = 30;

/// A signing request for an external CA.
#[derive(Clone, Debug)]
pub struct ExternalRequest {
    pub csr_pem: String,
    /// The node ID or the client name.
    pub common_name: String,
    /// The cluster ID.
    pub organization: String,
    /// The organizational units: the role, and the request time in Unix seconds.
    pub units: [String; 2],
    /// Empty except for managers.
    pub dns_names: Vec<String>,
    identity: Identity,
    key_digest: [u8; 32],
    now: WallTime,
}

/// The reason why a certificate from an external CA is unusable.
#[derive(Debug, thiserror::Error)]
pub enum BadCertificate {
    #[error(transparent)]
    Unreadable(#[from] IdentityError),
    #[error("it is not signed by the cluster's root; the CA must sign with the certificate given as cacert")]
    WrongRoot,
    #[error("it is not for the key of the request")]
    WrongKey,
    #[error(
        "expected the names {expected}, found {found}; the CA must keep the subject and hosts of the request"
    )]
    WrongNames { expected: String, found: String },
    #[error("it does not allow \"{0}\"; add that to the usages of the CA's default signing profile")]
    Usage(&'static str),
    #[error("it is a CA's certificate; take the CA constraint out of the CA's default signing profile")]
    IsCa,
    #[error(
        "expected it to be valid for at least {MIN_LIFE_MINUTES} minutes, found {0}; \
         raise the expiry of the CA's default signing profile"
    )]
    ShortLife(i64),
    #[error("it is not valid yet; compare the clocks of the CA and this manager")]
    NotValidYet,
    #[error("TLS does not accept it: {0}")]
    Rejected(rustls::Error),
}

impl ExternalRequest {
    /// Creates a request. Fails if the CSR is malformed or is not signed by its own key.
    pub fn new(csr_pem: &str, identity: &Identity, now: WallTime) -> Result<Self, IdentityError> {
        let (role, dns_names) = match identity.party {
            Principal::Node {
                role: Role::Manager, ..
            } => ("manager", vec![identity.manager_name(), ANY_MANAGER.to_owned()]),
            Principal::Node {
                role: Role::Worker, ..
            } => ("worker", Vec::new()),
            Principal::Admin { .. } => ("admin", Vec::new()),
        };
        let seconds = now.0 / SECOND;
        let issued = identity.credential().map_or(ISSUED_UNIT, |_| RECORDED_UNIT);
        Ok(Self {
            csr_pem: csr_pem.to_owned(),
            common_name: identity.common_name(),
            organization: identity.cluster.to_string(),
            units: [format!("{ROLE_UNIT}{role}"), format!("{issued}{seconds}")],
            dns_names,
            identity: identity.clone(),
            key_digest: key_digest(csr_pem)?,
            now: WallTime(seconds * SECOND),
        })
    }

    /// Checks that the certificate matches this request exactly and that the cluster's TLS accepts it at
    /// `now`.
    pub fn verify(&self, certificate_pem: &str, root_pem: &str, now: WallTime) -> Result<(), BadCertificate> {
        let der = certificate_from_pem(certificate_pem, "a certificate")?;
        let certificate = parse(&der)?;
        if certificate_key_digest(&certificate) != self.key_digest {
            return Err(BadCertificate::WrongKey);
        }
        if certificate.is_ca() {
            return Err(BadCertificate::IsCa);
        }
        let validity = Validity::from_der(&der)?;
        self.verify_names(&der, &certificate, validity)?;
        let minutes = validity.not_after.0.saturating_sub(now.0) / (60 * SECOND);
        if minutes < MIN_LIFE_MINUTES {
            return Err(BadCertificate::ShortLife(minutes.max(0)));
        }
        self.verify_chain(&der, root_pem, now)
    }

    fn verify_names(
        &self,
        der: &[u8],
        certificate: &X509Certificate<'_>,
        validity: Validity,
    ) -> Result<(), BadCertificate> {
        let extension = certificate.subject_alternative_name().ok().flatten();
        let names = extension.iter().flat_map(|names| &names.value.general_names);
        let names: BTreeSet<String> = names
            .map(|name| match name {
                GeneralName::DNSName(name) => (*name).to_owned(),
                other => other.to_string(),
            })
            .collect();
        let expected: BTreeSet<String> = self.dns_names.iter().cloned().collect();
        let identity = Identity::from_der(der).ok();
        if names == expected && identity.as_ref() == Some(&self.identity) && validity.issued() == self.now {
            return Ok(());
        }
        let cluster = &self.organization;
        let [role, issued] = &self.units;
        let holder = &self.common_name;
        Err(BadCertificate::WrongNames {
            expected: format!("O={cluster}, OU={role} + OU={issued}, CN={holder} {expected:?}"),
            found: format!("{} {names:?}", certificate.subject()),
        })
    }

    fn verify_chain(
        &self,
        der: &CertificateDer<'_>,
        root_pem: &str,
        now: WallTime,
    ) -> Result<(), BadCertificate> {
        let roots = root_store(certificate_from_pem(root_pem, "a root certificate")?)?;
        let now = UnixTime::since_unix_epoch(Duration::from_nanos(u64::try_from(now.0).unwrap_or(0)));
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let clients = clients.map_err(IdentityError::Verifier)?;
        let verified = clients.verify_client_cert(der, &[], now);
        verified.map_err(|error| map_tls_error(error, "client auth"))?;
        if self.dns_names.is_empty() {
            return Ok(());
        }
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        let servers = servers.map_err(IdentityError::Verifier)?;
        let name = super::manager_server_name(&self.identity.cluster);
        let verified = servers.verify_server_cert(der, &[], &name, &[], now);
        verified
            .map(drop)
            .map_err(|error| map_tls_error(error, "server auth"))
    }
}

fn map_tls_error(error: rustls::Error, usage: &'static str) -> BadCertificate {
    use CertificateError as E;
    match &error {
        rustls::Error::InvalidCertificate(E::UnknownIssuer | E::BadSignature) => BadCertificate::WrongRoot,
        rustls::Error::InvalidCertificate(E::InvalidPurpose | E::InvalidPurposeContext { .. }) => {
            BadCertificate::Usage(usage)
        }
        rustls::Error::InvalidCertificate(E::NotValidYet | E::NotValidYetContext { .. }) => {
            BadCertificate::NotValidYet
        }
        _ => BadCertificate::Rejected(error),
    }
}

/// Checks that a user-supplied certificate can serve as the cluster's root CA.
pub fn check_external_root(root_pem: &str, now: WallTime) -> Result<(), IdentityError> {
    let der = certificate_from_pem(root_pem, "a root certificate")?;
    let reason = if !parse(&der)?.is_ca() {
        "expected a CA's certificate, found one that cannot sign certificates"
    } else if Validity::from_der(&der)?.not_after <= now {
        "it has expired"
    } else {
        return root_store(der).map(drop);
    };
    Err(IdentityError::InvalidRoot { reason })
}

/// Returns the identity in a certificate's subject.
pub(super) fn subject_identity(certificate: &X509Certificate<'_>) -> Option<Identity> {
    let subject = certificate.subject();
    let cluster = subject.iter_organization().next()?.as_str().ok()?.parse().ok()?;
    let name = subject.iter_common_name().next();
    let name = name.map_or(Some(""), |name| name.as_str().ok())?;
    match unit_value(certificate, ROLE_UNIT)? {
        "manager" => Some(Identity::node(cluster, name.parse().ok()?, Role::Manager)),
        "worker" => Some(Identity::node(cluster, name.parse().ok()?, Role::Worker)),
        "admin" => {
            let credential =
                unit_value(certificate, RECORDED_UNIT).map(|_| certificate_key_digest(certificate));
            Some(Identity::client(cluster, name, credential))
        }
        _ => None,
    }
}

/// Returns the issue time in a certificate's subject.
pub(super) fn subject_issue_time(certificate: &X509Certificate<'_>) -> Option<WallTime> {
    let seconds = unit_value(certificate, ISSUED_UNIT).or_else(|| unit_value(certificate, RECORDED_UNIT))?;
    let seconds: i64 = seconds.parse().ok()?;
    seconds.checked_mul(SECOND).map(WallTime)
}

/// Returns the value after `prefix`, if exactly one organizational unit has that prefix.
fn unit_value<'a>(certificate: &'a X509Certificate<'_>, prefix: &str) -> Option<&'a str> {
    let units = certificate.subject().iter_organizational_unit();
    let mut values = units.filter_map(|unit| unit.as_str().ok()?.strip_prefix(prefix));
    let value = values.next()?;
    values.next().is_none().then_some(value)
}
