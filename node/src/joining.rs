//! Admission to a cluster that exists, by a join token.
//!
//! The token names the cluster's root, and no other is believed. Until the caller stores the identity that comes of it,
//! nothing on this machine has changed; a refusal changes nothing in the cluster either.

use crate::address;
use crate::identity::{Identity, Membership};
use crate::key_file::UnlockKey;
use crate::renewal::now;
use crate::roles::new_request_id;
use crate::routes::host_routes;
use ipnet::IpNet;
use shoal_api::call::{CallError, Connection, Managers};
use shoal_api::convert::{Malformed, details_of};
use shoal_api::identity::{CLOCK_TOLERANCE, IdentityError, JoinToken, NewKey};
use shoal_api::v1::{self, ca_client::CaClient};
use shoal_core::model::{Availability, Role, host_of};
use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::net::lookup_host;

/// Of the host's routes, so many are told to a manager.
const MOST_ROUTES: usize = 1000;

/// What `cluster join` was told.
#[derive(Clone, Debug)]
pub(crate) struct JoinSpec {
    pub token: JoinToken,
    /// `host:port`; one that answers is enough.
    pub managers: Vec<String>,
    pub listen: Option<SocketAddr>,
    /// `host[:port]`.
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    pub availability: Availability,
}

/// The cluster did not take this machine. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("the manager at {address} is not of the cluster that the join token is of")]
    OtherCluster { address: String },
    #[error("this machine's clock says {own}, the one of the manager at {address} {theirs}")]
    Clocks {
        address: String,
        own: String,
        theirs: String,
    },
    #[error("this machine's clock says {own}, when the certificate of the manager at {address} is not valid")]
    Certificate { address: String, own: String },
    #[error(transparent)]
    Unreachable(#[from] CallError),
    /// With the manager's own words.
    #[error("the manager refused: {}", .0.message())]
    Refused(Box<tonic::Status>),
    #[error("the manager's answer cannot be understood")]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl JoinError {
    /// Did the manager refuse this field of the request?
    pub(crate) fn is_about(&self, field: &str) -> bool {
        matches!(self, Self::Refused(status) if details_of(status).field == field)
    }

    /// What to do about it.
    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Self::OtherCluster { .. } => {
                "copy address and token from one manager: `shoal cluster join-token worker` prints both"
            }
            Self::Clocks { .. } | Self::Certificate { .. } => {
                "set the clock that is wrong, best by a time service on both machines, and join again"
            }
            Self::Unreachable(_) => {
                "is it a manager's address, does shoald run there, and does every firewall between let its port (2377) pass? \
                 A manager also cannot answer an address that lies in a subnet of one of its networks (`shoal network inspect ingress`)"
            }
            Self::Refused(_) | Self::Malformed(_) | Self::Identity(_) => "",
        }
    }
}

/// Gets an identity from the cluster. `listener` is where this node listens if it becomes a manager, if it can.
pub(crate) async fn admit(spec: &JoinSpec, listener: Option<SocketAddr>) -> Result<Identity, JoinError> {
    let managers = Managers::joining(spec.managers.clone(), &spec.token)?;
    let connection = managers.connect().await.map_err(diagnose)?;
    let mut client = CaClient::new(connection.channel.clone());
    check_clocks(&mut client, &connection.address).await?;
    let address = own_address(spec, listener, &connection).await;
    let key = NewKey::generate()?;
    let request = v1::JoinRequest {
        token: spec.token.to_string(),
        csr: key.csr_pem.clone(),
        availability: v1::Availability::from(spec.availability).into(),
        request_id: new_request_id(),
        hostname: crate::location::hostname(),
        address,
        routes: said_routes(host_routes()),
    };
    let answer = client.join(request).await.map_err(refused)?.into_inner();
    let role = match answer.role() {
        v1::Role::Manager => Role::Manager,
        v1::Role::Worker | v1::Role::Unspecified => Role::Worker,
    };
    let id = |field: &'static str| move |reason| Malformed::new(field, reason);
    let cluster = answer.cluster_id.parse().map_err(id("cluster_id"))?;
    let node = answer
        .node_id
        .parse()
        .map_err(|reason| Malformed::new("node_id", reason))?;
    let mut managers: Vec<String> = answer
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
        credentials: key.certified(answer.certificate, answer.root_certificate),
        unlock_key: UnlockKey::of_cluster(&answer.unlock_key),
    })
}

/// The host's routes as a manager is told them. A router of the Internet has a million: those to private addresses, where
/// networks mostly are, come first, and the request stays small.
fn said_routes(mut routes: Vec<IpNet>) -> Vec<String> {
    let is_private = |route: &IpNet| match route.addr() {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    routes.sort_by_key(|route| (!is_private(route), *route));
    routes.dedup();
    let first = routes.iter().take(MOST_ROUTES);
    first.map(ToString::to_string).collect()
}

fn refused(status: tonic::Status) -> JoinError {
    JoinError::Refused(Box::new(status))
}

/// A certificate of a cluster whose clock is far from this one's would not be valid here, or not for long.
async fn check_clocks(
    client: &mut CaClient<tonic::transport::Channel>,
    address: &str,
) -> Result<(), JoinError> {
    let answer = client
        .get_root_certificate(v1::GetRootCertificateRequest {})
        .await;
    let theirs = answer.map_err(refused)?.into_inner().wall;
    let own = now();
    if u128::from(own.abs_diff(theirs)) <= CLOCK_TOLERANCE.as_nanos() {
        return Ok(());
    }
    Err(JoinError::Clocks {
        address: address.to_owned(),
        own: time(own / 1_000_000_000),
        theirs: time(theirs / 1_000_000_000),
    })
}

fn time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "no time".to_owned(), |time| time.to_string())
}

/// As a manager is reached, with the port, if this node can listen; else its host alone.
async fn own_address(spec: &JoinSpec, listener: Option<SocketAddr>, to: &Connection) -> String {
    let advertise = spec.advertise.as_deref();
    let resolved = lookup_host(&to.address)
        .await
        .ok()
        .and_then(|mut found| found.next());
    let found = resolved.and_then(|manager| address::toward(manager.ip()));
    match listener {
        Some(bound) => address::of_manager(advertise, bound, found),
        None => advertise
            .map(|advertise| host_of(advertise).to_owned())
            .or_else(|| found.map(|ip| ip.to_string()))
            .unwrap_or_default(),
    }
}

/// Of several managers that could not be reached, the one whose reason is known best.
pub(crate) fn diagnose(error: CallError) -> JoinError {
    let each = match &error {
        CallError::None(failures) => failures.iter().collect(),
        one => vec![one],
    };
    each.into_iter()
        .find_map(known)
        .unwrap_or(JoinError::Unreachable(error))
}

fn known(error: &CallError) -> Option<JoinError> {
    use rustls::CertificateError as E;
    let CallError::Connect { address, source } = error else {
        return None;
    };
    let address = address.clone();
    let Some(rustls::Error::InvalidCertificate(fault)) = tls_fault(source) else {
        return None;
    };
    Some(match fault {
        E::ExpiredContext { time: own, .. } | E::NotValidYetContext { time: own, .. } => {
            JoinError::Certificate {
                address,
                own: time(i64::try_from(own.as_secs()).unwrap_or(i64::MAX)),
            }
        }
        E::UnknownIssuer => JoinError::OtherCluster { address },
        _ => return None,
    })
}

/// What TLS said, below the layers of the connection.
fn tls_fault<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        // An I/O error's own error is not its source, but stands in its place.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let found = inner.and_then(|inner| inner.downcast_ref());
        if let Some(found) = found.or_else(|| error.downcast_ref()) {
            return Some(found);
        }
        next = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_of_the_internet_tells_its_private_routes_first() {
        let public = (0..5000_u32).map(|number| {
            let address = std::net::Ipv4Addr::from((11 << 24) + (number << 8));
            format!("{address}/24").parse::<IpNet>().unwrap()
        });
        let private = ["192.168.1.0/24", "10.1.0.0/16", "10.1.0.0/16"].map(|text| text.parse().unwrap());
        let said = said_routes(public.chain(private).collect());
        assert_eq!(said[..3], ["10.1.0.0/16", "192.168.1.0/24", "11.0.0.0/24"]);
        assert_eq!(said.len(), MOST_ROUTES);
    }
}
