//! Cluster bootstrap, and changes to the cluster's settings, join tokens and unlock key. Certificates are
//! created by the I/O layer and only stored here.

use super::{
    Response, check_version, cluster_backup, network, routing,
    transaction::{PlanResult, Transaction},
};
use crate::{
    data::volumes::backups::check_store_exists,
    model::{
        Cluster, ClusterSpec, ENCRYPTED, INGRESS, IdGen, NetworkSpec, Node, RequestId, Role, Version,
        id::ID_LEN,
    },
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
};
use ipnet::Ipv6Net;
use std::{collections::BTreeMap, net::Ipv6Addr};

/// The start of every unlock key.
pub const UNLOCK_KEY_PREFIX: &str = "SHOALKEY-1-";

/// Number of base-36 digits after the prefix. They are two generated ids, which together carry the 256 random
/// bits of the id generator's seed.
pub const UNLOCK_KEY_DIGITS: usize = 2 * ID_LEN;

/// Creates the cluster object, its first node and the `ingress` network.
pub(super) fn bootstrap(tx: &mut Transaction<'_>, cluster: &Cluster, node: &Node) -> PlanResult<Response> {
    if let Some(existing) = tx.view.cluster() {
        return Err(Rejection::new(
            RejectionCode::Conflict,
            format!("this manager already belongs to cluster {}", existing.id),
        ));
    }
    if let Some(rejection) = Rejection::from_field_errors(validate::cluster(&cluster.spec)) {
        return Err(rejection);
    }
    let first = with_unlock_key(cluster.clone(), tx.ids);
    tx.put(first);
    tx.put(node.clone());
    add_ingress(tx, cluster, BTreeMap::new())?;
    Ok(Response::Node { id: node.id.clone() })
}

fn add_ingress(
    tx: &mut Transaction<'_>,
    cluster: &Cluster,
    options: BTreeMap<String, String>,
) -> PlanResult<()> {
    let ingress = NetworkSpec {
        name: INGRESS.to_owned(),
        ipv6: cluster.spec.pools.v6.is_some(),
        ingress: true,
        options,
        ..NetworkSpec::default()
    };
    network::insert(tx, ingress, None).map(|_| ())
}

/// Adds an IPv6 pool and the `ingress` network to a state that was stored without them. If the pools have no room for
/// `ingress`, the next leader retries. This `ingress` is unencrypted, like the other networks of such a state.
pub(super) fn add_missing_networking(tx: &mut Transaction<'_>) {
    let view = tx.base();
    let Some(cluster) = view.cluster() else {
        return;
    };
    let mut cluster = Cluster::clone(cluster);
    if cluster.spec.pools.v6.is_none() {
        cluster.spec.pools.v6 = Some(unique_local(tx.ids));
        tx.put(cluster.clone());
    }
    let has_ingress = view.networks().any(|network| network.spec.ingress);
    if !has_ingress {
        let plain = [(ENCRYPTED.to_owned(), "false".to_owned())].into();
        let _no_room = add_ingress(tx, &cluster, plain).err();
    }
}

/// Generates a unique local /48 (RFC 4193): fd00::/8 followed by 40 random bits.
fn unique_local(ids: &mut IdGen) -> Ipv6Net {
    let [a, b, c, d, e] = ids.next_bits();
    let pair = u16::from_be_bytes;
    let network = Ipv6Addr::new(pair([0xfd, a]), pair([b, c]), pair([d, e]), 0, 0, 0, 0, 0);
    Ipv6Net::new_assert(network, 48)
}

pub(super) fn update(tx: &mut Transaction<'_>, version: Version, spec: &ClusterSpec) -> PlanResult<Response> {
    let Some(cluster) = &tx.view.cluster().cloned() else {
        return Err(Rejection::new(RejectionCode::NotFound, "there is no cluster yet"));
    };
    check_version(tx, cluster.clone(), "cluster", &cluster.spec.name, version)?;
    if let Some(rejection) = Rejection::from_field_errors(validate::cluster(spec)) {
        return Err(rejection);
    }
    if let Some(rejection) = Rejection::from_field_errors(validate::external_cas(spec, &cluster.status)) {
        return Err(rejection);
    }
    if let Some(policy) = &spec.backup {
        Rejection::from_field_errors(validate::backup::check_policy("backup", policy)).map_or(Ok(()), Err)?;
        check_store_exists(&tx.view, &policy.store)?;
    }
    if spec.pools != cluster.spec.pools {
        return Err(Rejection::new(
            RejectionCode::Unsupported,
            "the address pools cannot be changed after the cluster is created",
        )
        .with_field("pools"));
    }
    if spec.data_path_port != cluster.spec.data_path_port {
        let message = "the data path port cannot be changed after the cluster is created";
        return Err(Rejection::new(RejectionCode::Unsupported, message).with_field("data_path_port"));
    }
    if spec.routing != cluster.spec.routing {
        // The change may have removed the cause of failed orders.
        routing::retry(tx, None)?;
        routing::return_to_issuer(tx, &spec.routing.acme);
    }
    if spec.dashboard_host != cluster.spec.dashboard_host {
        routing::discard_certificate(tx, &spec.dashboard_host);
    }
    if *spec != cluster.spec {
        let mut updated = Cluster {
            spec: spec.clone(),
            ..Cluster::clone(cluster)
        };
        cluster_backup::apply_policy(&mut updated, cluster.spec.backup.as_ref(), tx.wall);
        let updated = with_unlock_key(updated, tx.ids);
        tx.put(updated);
    }
    Ok(Response::Done)
}

/// Generates or clears the unlock key, so that it exists exactly while autolock is on.
fn with_unlock_key(mut cluster: Cluster, ids: &mut IdGen) -> Cluster {
    if !cluster.spec.autolock {
        cluster.status.unlock_key.clear();
    } else if cluster.status.unlock_key.is_empty() {
        cluster.status.unlock_key = new_unlock_key(ids);
    }
    cluster
}

pub(crate) fn new_unlock_key(ids: &mut IdGen) -> String {
    let first = RequestId::mint(ids);
    let second = RequestId::mint(ids);
    format!("{UNLOCK_KEY_PREFIX}{first}{second}")
}

pub(super) fn rotate_unlock_key(tx: &mut Transaction<'_>) -> PlanResult<Response> {
    let Some(cluster) = tx.base().cluster() else {
        return Err(Rejection::new(RejectionCode::NotFound, "there is no cluster yet"));
    };
    if !cluster.spec.autolock {
        let message = "autolock is off, so there is no unlock key to rotate";
        return Err(Rejection::new(RejectionCode::Conflict, message)
            .with_hint("`shoal cluster update --autolock` turns it on"));
    }
    let mut cluster = Cluster::clone(cluster);
    cluster.status.unlock_key = new_unlock_key(tx.ids);
    tx.put(cluster);
    Ok(Response::Done)
}

/// Replaces a join token. Existing nodes are unaffected, since a token is presented only when joining.
pub(super) fn rotate_join_token(tx: &mut Transaction<'_>, role: Role) -> PlanResult<Response> {
    let Some(cluster) = tx.view.cluster() else {
        return Err(Rejection::new(RejectionCode::NotFound, "there is no cluster yet"));
    };
    let mut cluster = Cluster::clone(cluster);
    // 25 characters of base 36: 129 bits.
    let secret = RequestId::mint(tx.ids).to_string();
    cluster.status.trust.tickets.retain(|it| it.role != role);
    let tokens = &mut cluster.status.join_tokens;
    match role {
        Role::Worker => tokens.worker = secret,
        Role::Manager => tokens.manager = secret,
    }
    tx.put(cluster);
    Ok(Response::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ClusterId, ClusterStatus, Meta};

    #[test]
    fn unlock_key_exists_only_with_autolock() {
        let mut ids = IdGen::from_number(1);
        let mut cluster = Cluster {
            id: ClusterId::mint(&mut ids),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            status: ClusterStatus::default(),
        };
        let [none, first, kept, cleared, second] = [false, true, true, false, true].map(|autolock| {
            cluster.spec.autolock = autolock;
            cluster = with_unlock_key(cluster.clone(), &mut ids);
            cluster.status.unlock_key.clone()
        });
        assert!(none.is_empty() && cleared.is_empty());
        assert_eq!(first, kept);
        assert_ne!(first, second);
        let digits = second.strip_prefix(UNLOCK_KEY_PREFIX).unwrap();
        assert_eq!(digits.len(), UNLOCK_KEY_DIGITS);
    }
}
