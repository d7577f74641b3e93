//! `shoal cluster init`: bootstraps a cluster on the connected node.
//!
//! The daemon rejects the request if the node is already in a cluster.

use super::{
    Client, PoolArgs, format_pools,
    join_token::{join_command, manager_address},
    recover::recover,
    settings::SettingArgs,
    unlock_key::{print_instructions, warn_about_new_key},
    update::fetch_cluster,
};
use crate::{commands::node::AvailabilityArg, connect::Connection, output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Name of the cluster
    #[arg(long, default_value = "default")]
    name: String,
    #[command(flatten)]
    addresses: AddressArgs,
    /// UDP port for unencrypted network traffic between nodes, 1024 to 49151 (2378 if unset or 0)
    #[arg(long, value_name = "PORT")]
    data_path_port: Option<u16>,
    /// Availability of the node
    #[arg(long, default_value = "active")]
    availability: AvailabilityArg,
    /// Create a new cluster from the current state, like `cluster recover --force`
    #[arg(long, conflicts_with_all = ["name", "listen_addr", "advertise_addr", "data_path_addr", "data_path_port", "availability", "PoolArgs", "SettingArgs"])]
    force_new_cluster: bool,
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    pools: PoolArgs,
}

// The addresses of a cluster's first manager.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct AddressArgs {
    /// Listen address: IP|INTERFACE[:PORT] (default: the daemon's setting)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) listen_addr: String,
    /// Address advertised to other nodes: HOST|INTERFACE[:PORT]
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) advertise_addr: String,
    /// Address or interface for container traffic between nodes (default: the advertised address)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) data_path_addr: String,
}

pub(crate) async fn run(client: &Client, args: InitArgs) -> Result<()> {
    if args.force_new_cluster {
        return recover(client).await;
    }
    let connection = client.connect().await?;
    let autolock = args.settings.autolock.unwrap_or(false);
    let port = args.data_path_port.filter(|port| *port != 0).map(Into::into);
    let request = v1::InitRequest {
        implicit: false,
        name: args.name,
        listen_address: args.addresses.listen_addr,
        advertise_address: args.addresses.advertise_addr,
        availability: args.availability.to_proto().into(),
        default_addr_pools: args.pools.v4(),
        default_addr_pool_mask_length: args.pools.default_addr_pool_mask_length.unwrap_or(0),
        default_addr_pool_v6: args.pools.v6(),
        data_path_address: args.addresses.data_path_addr,
        task_history_limit: args.settings.task_history_limit,
        heartbeat_period_ns: args.settings.dispatcher_heartbeat,
        certificate_life_ns: args.settings.cert_expiry,
        data_path_port: port,
        snapshot_interval: args.settings.snapshot_interval,
        max_snapshots: args.settings.max_snapshots,
        autolock,
        external_cas: args.settings.external_ca.clone(),
    };
    let response = connection
        .bootstrap()
        .init(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    warn_about_new_key(autolock, report_created(&connection, response).await)
}

/// Prints the next steps.
async fn report_created(connection: &Connection, response: v1::InitResponse) -> Result<()> {
    let stored = fetch_cluster(connection).await?.spec.unwrap_or_default();
    let mut text = format!(
        "Cluster {} was created: this node ({}) is its manager.\n",
        response.cluster_id, response.node_id
    );
    if let Some(pools) = response.pools {
        let pools = format_pools(&pools.try_into()?);
        text.push_str(&format!("Networks get their addresses from {pools}.\n"));
    }
    let command = join_command(&response.worker_join_token, &manager_address(connection).await?);
    text.push_str(&format!(
        "\nTo add a worker to this cluster, run on the new machine:\n\n    {command}\n\nTo add a manager, run `shoal cluster join-token manager` here and follow the instructions.\n"
    ));
    print(&text)?;
    if stored.autolock() {
        print("\n")?;
        print_instructions(connection).await?;
    }
    Ok(())
}
