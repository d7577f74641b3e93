//! `shoal cluster …`: manages the cluster as a whole.
//!
//! `init`, `join`, `leave`, `recover`, `restore`, `rejoin` and `unlock` need the node's local socket; the other
//! commands work with any manager.

mod backup;
mod backup_policy;
pub(super) mod ca;
mod client_cert;
mod finalize;
mod info;
mod init;
mod join;
mod join_token;
mod leave;
mod recover;
mod rejoin;
mod restore;
mod resume;
mod rotate_keys;
mod routing;
pub(super) mod servers;
mod settings;
mod setup;
mod unlock;
mod unlock_key;
mod update;
mod upgrade;

pub(crate) use join_token::RoleArg;

use super::Client;
use crate::args::examples;
use anyhow::Result;
use ipnet::{Ipv4Net, Ipv6Net};
use shoal_api::v1;
use shoal_core::model::AddressPools;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum ClusterCommand {
    /// Install Shoal on servers through SSH and form a cluster; repeat it to resume, or to add servers
    Setup(Box<setup::SetupArgs>),
    /// Install another release on all servers through SSH, one at a time
    Upgrade(upgrade::UpgradeArgs),
    /// Initialize a cluster with this node as its first manager
    #[command(after_help = examples::CLUSTER_INIT)]
    Init(Box<init::InitArgs>),
    /// Join a cluster, or update a member with its managers' new addresses
    #[command(after_help = examples::CLUSTER_JOIN)]
    Join(join::JoinArgs),
    /// Show or rotate the token for joining the cluster
    #[command(after_help = examples::CLUSTER_JOIN_TOKEN)]
    JoinToken(join_token::JoinTokenArgs),
    /// Leave the cluster
    Leave(leave::LeaveArgs),
    /// Make this manager the only one, after a permanent loss of quorum
    Recover(recover::RecoverArgs),
    /// Back up the cluster's state, secrets and local images to a store or a file
    #[command(after_help = examples::CLUSTER_BACKUP)]
    Backup(backup::BackupArgs),
    /// Restore a cluster from a backup, with this node as its manager; it starts on hold
    #[command(after_help = examples::CLUSTER_RESTORE)]
    Restore(Box<restore::RestoreArgs>),
    /// Connect this node to its restored cluster, keeping its tasks
    Rejoin(rejoin::RejoinArgs),
    /// Show how the nodes differ from a restored backup, and end the hold
    Resume(resume::ResumeArgs),
    /// Show or rotate the root CA
    Ca(ca::CaArgs),
    /// Rotate the nodes' keys for encrypted networks without dropping connections
    RotateKeys(rotate_keys::RotateKeysArgs),
    /// Unlock this manager after a restart; reads the unlock key from standard input
    Unlock,
    /// Show or rotate the key that unlocks managers
    UnlockKey(unlock_key::UnlockKeyArgs),
    /// Update the cluster's settings
    Update(Box<update::UpdateArgs>),
    /// Finish an upgrade: enable the new features, and give up the way back to the previous release
    Finalize,
    /// Issue an administrator certificate for remote access
    #[command(after_help = examples::CLUSTER_CLIENT_CERT)]
    ClientCert(client_cert::ClientCertArgs),
    /// Display information about the cluster
    Info(info::InfoArgs),
}

pub(crate) async fn run(client: &Client, command: ClusterCommand) -> Result<()> {
    match command {
        ClusterCommand::Setup(args) => Box::pin(setup::run(*args)).await,
        ClusterCommand::Upgrade(args) => Box::pin(upgrade::run(client, args)).await,
        ClusterCommand::Init(args) => init::run(client, *args).await,
        ClusterCommand::Join(args) => join::run(client, args).await,
        ClusterCommand::JoinToken(args) => join_token::run(client, args).await,
        ClusterCommand::Leave(args) => leave::run(client, args).await,
        ClusterCommand::Recover(args) => recover::run(client, args).await,
        ClusterCommand::Backup(args) => backup::run(client, args).await,
        ClusterCommand::Restore(args) => restore::run(client, *args).await,
        ClusterCommand::Rejoin(args) => rejoin::run(client, args).await,
        ClusterCommand::Resume(args) => resume::run(client, args).await,
        ClusterCommand::Ca(args) => ca::run(client, args).await,
        ClusterCommand::RotateKeys(args) => rotate_keys::run(client, args).await,
        ClusterCommand::Unlock => unlock::run(client).await,
        ClusterCommand::UnlockKey(args) => unlock_key::run(client, args).await,
        ClusterCommand::Update(args) => update::run(client, *args).await,
        ClusterCommand::Finalize => finalize::run(client).await,
        ClusterCommand::ClientCert(args) => client_cert::run(client, args).await,
        ClusterCommand::Info(args) => info::run(client, args).await,
    }
}

// The address pools for network subnets. They cannot be changed after the cluster is created.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct PoolArgs {
    /// IPv4 address pool for network subnets; may be repeated
    #[arg(long, value_name = "CIDR")]
    default_addr_pool: Vec<Ipv4Net>,
    /// Prefix length of each network's IPv4 subnet (default 22)
    #[arg(long, value_name = "LENGTH", value_parser = clap::value_parser!(u32).range(8..=29))]
    default_addr_pool_mask_length: Option<u32>,
    /// IPv6 /48 address pool for network subnets (default: random)
    #[arg(long, value_name = "CIDR")]
    default_addr_pool_ipv6: Option<Ipv6Net>,
}

impl PoolArgs {
    fn v4(&self) -> Vec<String> {
        self.default_addr_pool.iter().map(ToString::to_string).collect()
    }

    fn v6(&self) -> String {
        self.default_addr_pool_ipv6
            .map(|pool| pool.to_string())
            .unwrap_or_default()
    }

    /// Returns the equivalent flags for the daemon.
    pub(super) fn flags(&self) -> Vec<String> {
        let v4 = self.default_addr_pool.iter();
        let v4 = v4.map(|pool| format!("--default-addr-pool={pool}"));
        let length = self.default_addr_pool_mask_length.into_iter();
        let length = length.map(|length| format!("--default-addr-pool-mask-length={length}"));
        let v6 = self.default_addr_pool_ipv6.into_iter();
        let v6 = v6.map(|pool| format!("--default-addr-pool-ipv6={pool}"));
        v4.chain(length).chain(v6).collect()
    }

    /// Returns whether `pools` matches the flags that were given.
    pub(super) fn matches(&self, pools: &AddressPools) -> bool {
        let length = u32::from(pools.v4_subnet_length);
        (self.default_addr_pool.is_empty() || self.default_addr_pool == pools.v4)
            && self
                .default_addr_pool_mask_length
                .is_none_or(|requested| requested == length)
            && self
                .default_addr_pool_ipv6
                .is_none_or(|requested| Some(requested) == pools.v6)
    }
}

pub(super) fn format_pools(pools: &AddressPools) -> String {
    let v4 = pools.v4.iter();
    let mut texts: Vec<_> = v4
        .map(|pool| format!("{pool} in subnets of /{}", pools.v4_subnet_length))
        .collect();
    texts.extend(pools.v6.map(|pool| format!("{pool} in subnets of /64")));
    texts.join(", ")
}

/// Returns the cluster's address pools.
pub(super) fn address_pools(spec: &v1::ClusterSpec) -> Result<AddressPools> {
    match spec.pools.clone() {
        Some(pools) => Ok(pools.try_into()?),
        None => Ok(AddressPools::default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_flags_are_forwarded_and_matched() {
        let pools = |v4: &str, length: u8| AddressPools {
            v4: vec![v4.parse().unwrap()],
            v4_subnet_length: length,
            v6: None,
        };
        let requested = PoolArgs {
            default_addr_pool: vec!["10.9.0.0/16".parse().unwrap()],
            default_addr_pool_mask_length: Some(24),
            default_addr_pool_ipv6: None,
        };
        assert_eq!(
            requested.flags(),
            [
                "--default-addr-pool=10.9.0.0/16",
                "--default-addr-pool-mask-length=24"
            ]
        );
        assert!(requested.matches(&pools("10.9.0.0/16", 24)));
        assert!(!requested.matches(&pools("10.8.0.0/16", 24)));
        assert!(!requested.matches(&pools("10.9.0.0/16", 22)));
        assert!(PoolArgs::default().matches(&pools("10.8.0.0/16", 22)));
        assert!(PoolArgs::default().flags().is_empty());
    }
}
