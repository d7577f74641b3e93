//! Certificates that an external CA signs: what it is asked for, and the checks of its answer.
//!
//! Older versions of CFSSL cannot write URIs, so these certificates name their holder in the subject, as Swarm's do.
//! They also state when they were asked for: a CA backdates certificates by an amount of its own.

use super::{
    ANY_MANAGER, IdentityError, key_digest, one_certificate,
    peer::{Identity, Party, Validity, key_digest_of, parse},
    tls::{provider, roots},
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
/// Replaces `ISSUED_UNIT` in a user's certificate, which is valid only while the store lists its key.
const RECORDED_UNIT: &str = "shoal-recorded-";

const SECOND: i64 = 1_000_000_000;

/// Renewal begins at four fifths of the life at the latest, and is tried once a minute: this leaves six tries.
const MIN_LIFE_MINUTES: i64 = 30;

/// What an external CA is asked to certify.
#[derive(Clone, Debug)]
pub struct ExternalRequest {
    pub csr_pem: String,
    /// The node's id, or the client's name.
    pub common_name: String,
    /// The cluster's id.
    pub organization: String,
    /// The role, and the time of the request in seconds since 1970.
    pub units: [String; 2],
    /// Empty for all but managers.
    pub dns_names: Vec<String>,
    identity: Identity,
    key_digest: [u8; 32],
    now: WallTime,
}

/// Why a certificate of an external CA cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadCertificate {
    #[error(transparent)]
    Unreadable(#[from] IdentityError),
    #[error("it is not signed by the cluster's root; the CA must sign with the certificate given as cacert")]
    OtherRoot,
    #[error("it is not for the key of the request")]
    OtherKey,
    #[error(
        "expected the names {expected}, found {found}; the CA must keep the subject and hosts of the request"
    )]
    OtherNames { expected: String, found: String },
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
    /// Fails if the certificate request is malformed, or is not signed by its own key.
    pub fn new(csr_pem: &str, identity: &Identity, now: WallTime) -> Result<Self, IdentityError> {
        let (role, dns_names) = match identity.party {
            Party::Node {
                role: Role::Manager, ..
            } => ("manager", vec![identity.manager_name(), ANY_MANAGER.to_owned()]),
            Party::Node {
                role: Role::Worker, ..
            } => ("worker", Vec::new()),
            Party::Admin { .. } => ("admin", Vec::new()),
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

    /// Checks that the certificate is exactly the one asked for, and that the cluster's TLS accepts it at `now`.
    pub fn verify(&self, certificate_pem: &str, root_pem: &str, now: WallTime) -> Result<(), BadCertificate> {
        let der = one_certificate(certificate_pem, "a certificate")?;
        let certificate = parse(&der)?;
        if key_digest_of(&certificate) != self.key_digest {
            return Err(BadCertificate::OtherKey);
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
        let (cluster, [role, issued], holder) = (&self.organization, &self.units, &self.common_name);
        Err(BadCertificate::OtherNames {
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
        let roots = roots(one_certificate(root_pem, "a root certificate")?)?;
        let now = UnixTime::since_unix_epoch(Duration::from_nanos(u64::try_from(now.0).unwrap_or(0)));
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let clients = clients.map_err(IdentityError::Verifier)?;
        let verified = clients.verify_client_cert(der, &[], now);
        verified.map_err(|error| rejected(error, "client auth"))?;
        if self.dns_names.is_empty() {
            return Ok(());
        }
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        let servers = servers.map_err(IdentityError::Verifier)?;
        let name = super::server_name_of(&self.identity.cluster);
        let verified = servers.verify_server_cert(der, &[], &name, &[], now);
        verified.map(drop).map_err(|error| rejected(error, "server auth"))
    }
}

fn rejected(error: rustls::Error, usage: &'static str) -> BadCertificate {
    use CertificateError as E;
    match &error {
        rustls::Error::InvalidCertificate(E::UnknownIssuer | E::BadSignature) => BadCertificate::OtherRoot,
        rustls::Error::InvalidCertificate(E::InvalidPurpose | E::InvalidPurposeContext { .. }) => {
            BadCertificate::Usage(usage)
        }
        rustls::Error::InvalidCertificate(E::NotValidYet | E::NotValidYetContext { .. }) => {
            BadCertificate::NotValidYet
        }
        _ => BadCertificate::Rejected(error),
    }
}

/// Checks that a certificate that a user gives can be the root of a cluster.
pub fn check_external_root(root_pem: &str, now: WallTime) -> Result<(), IdentityError> {
    let der = one_certificate(root_pem, "a root certificate")?;
    let reason = if !parse(&der)?.is_ca() {
        "expected a CA's certificate, found one that may not sign others"
    } else if Validity::from_der(&der)?.not_after <= now {
        "it has expired"
    } else {
        return roots(der).map(drop);
    };
    Err(IdentityError::UnfitRoot { reason })
}

/// The identity in a certificate's subject.
pub(super) fn identity_of(certificate: &X509Certificate<'_>) -> Option<Identity> {
    let subject = certificate.subject();
    let cluster = subject.iter_organization().next()?.as_str().ok()?.parse().ok()?;
    let name = subject.iter_common_name().next();
    let name = name.map_or(Some(""), |name| name.as_str().ok())?;
    match unit(certificate, ROLE_UNIT)? {
        "manager" => Some(Identity::node(cluster, name.parse().ok()?, Role::Manager)),
        "worker" => Some(Identity::node(cluster, name.parse().ok()?, Role::Worker)),
        "admin" => {
            let credential = unit(certificate, RECORDED_UNIT).map(|_| key_digest_of(certificate));
            Some(Identity::client(cluster, name, credential))
        }
        _ => None,
    }
}

/// The time of issue in a certificate's subject.
pub(super) fn issued(certificate: &X509Certificate<'_>) -> Option<WallTime> {
    let seconds = unit(certificate, ISSUED_UNIT).or_else(|| unit(certificate, RECORDED_UNIT))?;
    let seconds: i64 = seconds.parse().ok()?;
    seconds.checked_mul(SECOND).map(WallTime)
}

/// What follows the prefix in the only organizational unit that has it.
fn unit<'a>(certificate: &'a X509Certificate<'_>, prefix: &str) -> Option<&'a str> {
    let units = certificate.subject().iter_organizational_unit();
    let mut values = units.filter_map(|unit| unit.as_str().ok()?.strip_prefix(prefix));
    values.next().filter(|_| values.next().is_none())
}
