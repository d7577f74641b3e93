//! Joins an existing cluster with a join token.
//!
//! The token identifies the cluster's root certificate, and only that root is trusted. This host is no member until the
//! caller stores the resulting identity. The key of an attempt is kept, so that the cluster recognises its repetition.

use crate::address;
use crate::files::{FileError, read_file, write_file};
use crate::identity::{Identity, Membership};
use crate::key_file::UnlockKey;
use crate::renewal::now;
use crate::roles::new_request_id;
use crate::routes::host_routes_outside;
use ipnet::IpNet;
use shoal_api::call::{CallError, Connection, Managers};
use shoal_api::convert::{Malformed, error_details};
use shoal_api::identity::{CLOCK_TOLERANCE, IdentityError, JoinToken, NewKey};
use shoal_api::v1::{self, ca_client::CaClient};
use shoal_core::model::{Availability, Role, host_of};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use tokio::net::lookup_host;

/// Maximum number of host routes sent to the manager.
const MAX_ROUTES: usize = 1000;

/// The arguments of `cluster join`.
#[derive(Clone, Debug)]
pub(crate) struct JoinSpec {
    pub token: JoinToken,
    /// `host:port` of managers. One reachable manager is enough.
    pub managers: Vec<String>,
    pub listen: Option<SocketAddr>,
    /// Advertised `host[:port]`.
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    pub availability: Availability,
    /// The address ranges of the implicit cluster that the join replaces. Their routes disappear with it.
    pub replaced_ranges: Vec<IpNet>,
}

/// A failure to join. Nothing has been changed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "the manager at {address} belongs to a different cluster than the join token, or has a new root CA"
    )]
    OtherCluster { address: String },
    #[error("this machine's clock says {own}, but the clock of the manager at {address} says {theirs}")]
    Clocks {
        address: String,
        own: String,
        theirs: String,
    },
    #[error(
        "this machine's clock says {own}, and the certificate of the manager at {address} is not valid at \
         that time"
    )]
    Certificate { address: String, own: String },
    #[error(transparent)]
    Unreachable(#[from] CallError),
    /// The manager rejected the request with this status.
    #[error("the manager refused: {}", .0.message())]
    Refused(Box<tonic::Status>),
    #[error("the manager's response is malformed")]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    File(#[from] FileError),
}

impl JoinError {
    /// Returns whether the manager rejected this field of the request.
    pub(crate) fn rejects_field(&self, field: &str) -> bool {
        matches!(self, Self::Refused(status) if error_details(status).field == field)
    }

    /// Returns the suggested next step, or an empty string.
    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Self::OtherCluster { .. } => {
                "copy the address and the token from the same manager: `shoal cluster join-token \
                 worker` prints both"
            }
            Self::Clocks { .. } | Self::Certificate { .. } => {
                "set the clock that is wrong, preferably with a time service on both machines, and \
                 join again"
            }
            Self::Unreachable(_) => {
                "check that this is a manager's address, that shoald runs there, and that every \
                 firewall in between allows its port (2377). A manager also cannot reply to an address \
                 within a subnet of one of its networks (`shoal network inspect ingress`)"
            }
            Self::Refused(_) | Self::Malformed(_) | Self::Identity(_) | Self::File(_) => "",
        }
    }
}

/// Requests an identity from the cluster. `listener` is the address that this node listens on if it becomes a
/// manager, or `None` if it cannot listen.
pub(crate) async fn request_identity(
    spec: &JoinSpec,
    listener: Option<SocketAddr>,
    key_file: &Path,
) -> Result<Identity, JoinError> {
    let managers = Managers::joining(spec.managers.clone(), &spec.token)?;
    let connection = managers.connect().await.map_err(diagnose)?;
    let mut client = CaClient::new(connection.channel.clone());
    check_clocks(&mut client, &connection.address).await?;
    let address = advertised_address(spec, listener, &connection).await;
    let key = attempt_key(key_file)?;
    let request = v1::JoinRequest {
        token: spec.token.to_string(),
        csr: key.csr_pem.clone(),
        availability: v1::Availability::from(spec.availability).into(),
        request_id: new_request_id(),
        hostname: crate::location::hostname(),
        address,
        routes: routes_to_report(host_routes_outside(&spec.replaced_ranges)),
    };
    let response = client.join(request).await.map_err(refused)?.into_inner();
    if let Err(error) = std::fs::remove_file(key_file) {
        tracing::warn!(%error, "cannot remove the key of the finished join");
    }
    let role = match response.role() {
        v1::Role::Manager => Role::Manager,
        v1::Role::Worker | v1::Role::Unspecified => Role::Worker,
    };
    let id = |field: &'static str| move |reason| Malformed::new(field, reason);
    let cluster = response.cluster_id.parse().map_err(id("cluster_id"))?;
    let node = response
        .node_id
        .parse()
        .map_err(|reason| Malformed::new("node_id", reason))?;
    let mut managers: Vec<String> = response
        .managers
        .into_iter()
        .map(|manager| manager.address)
        .collect();
    if managers.is_empty() {
        managers.push(connection.address);
    }
    Ok(Identity {
        membership: Membership {
            managers,
            listen: spec.listen,
            advertise: spec.advertise.clone(),
            data_path: spec.data_path,
            ..Membership::new(cluster, node, role)
        },
        credentials: key.into_credentials(response.certificate, response.root_certificate),
        unlock_key: UnlockKey::from_cluster(&response.unlock_key),
    })
}

/// Returns the key of this machine's failed attempt, or stores a new one. A copy of the disk has another host name.
fn attempt_key(path: &Path) -> Result<NewKey, JoinError> {
    let owner = format!("{}\n", crate::location::hostname());
    let stored = read_file(path)?.unwrap_or_default();
    if let Some(Ok(key)) = stored.strip_prefix(&owner).map(NewKey::from_existing) {
        return Ok(key);
    }
    let key = NewKey::generate()?;
    write_file(path, &[owner.as_bytes(), key.key_pem.as_bytes()].concat())?;
    Ok(key)
}

/// Returns the host routes to send to the manager. An Internet router has a million, so the list is
/// truncated. Private routes come first, because cluster networks mostly use those ranges.
fn routes_to_report(mut routes: Vec<IpNet>) -> Vec<String> {
    let is_private = |route: &IpNet| match route.addr() {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    routes.sort_by_key(|route| (!is_private(route), *route));
    routes.dedup();
    let first = routes.iter().take(MAX_ROUTES);
    first.map(ToString::to_string).collect()
}

fn refused(status: tonic::Status) -> JoinError {
    JoinError::Refused(Box::new(status))
}

/// Fails if the local clock differs too much from the manager's. The issued certificate would be invalid
/// here, or expire early.
async fn check_clocks(
    client: &mut CaClient<tonic::transport::Channel>,
    address: &str,
) -> Result<(), JoinError> {
    let response = client
        .get_root_certificate(v1::GetRootCertificateRequest {})
        .await;
    let theirs = response.map_err(refused)?.into_inner().wall;
    let own = now();
    if u128::from(own.abs_diff(theirs)) <= CLOCK_TOLERANCE.as_nanos() {
        return Ok(());
    }
    Err(JoinError::Clocks {
        address: address.to_owned(),
        own: format_time(own / 1_000_000_000),
        theirs: format_time(theirs / 1_000_000_000),
    })
}

fn format_time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .map_or_else(|_| "an invalid time".to_owned(), |time| time.to_string())
}

/// Returns the address to report: `host:port` if this node can listen, otherwise only the host.
async fn advertised_address(spec: &JoinSpec, listener: Option<SocketAddr>, to: &Connection) -> String {
    let advertise = spec.advertise.as_deref();
    let resolved = lookup_host(&to.address)
        .await
        .ok()
        .and_then(|mut found| found.next());
    let found = resolved.and_then(|manager| address::source_for(manager.ip()));
    match listener {
        Some(bound) => address::manager_address(advertise, bound, found),
        None => advertise
            .map(|advertise| host_of(advertise).to_owned())
            .or_else(|| found.map(|ip| ip.to_string()))
            .unwrap_or_default(),
    }
}

/// Converts a connection failure into the most specific error found among the managers that were tried.
pub(crate) fn diagnose(error: CallError) -> JoinError {
    let diagnosis = error
        .certificate_errors()
        .find_map(|(address, it)| certificate_error(address.to_owned(), it));
    diagnosis.unwrap_or(JoinError::Unreachable(error))
}

fn certificate_error(address: String, certificate_error: &rustls::CertificateError) -> Option<JoinError> {
    use rustls::CertificateError as E;
    Some(match certificate_error {
        E::ExpiredContext { time: own, .. } | E::NotValidYetContext { time: own, .. } => {
            JoinError::Certificate {
                address,
                own: format_time(i64::try_from(own.as_secs()).unwrap_or(i64::MAX)),
            }
        }
        E::UnknownIssuer => JoinError::OtherCluster { address },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_private_routes_first_and_truncates() {
        let public = (0..5000_u32).map(|number| {
            let address = std::net::Ipv4Addr::from((11 << 24) + (number << 8));
            format!("{address}/24").parse::<IpNet>().unwrap()
        });
        let private = ["192.168.1.0/24", "10.1.0.0/16", "10.1.0.0/16"].map(|text| text.parse().unwrap());
        let reported = routes_to_report(public.chain(private).collect());
        assert_eq!(reported[..3], ["10.1.0.0/16", "192.168.1.0/24", "11.0.0.0/24"]);
        assert_eq!(reported.len(), MAX_ROUTES);
    }
}
