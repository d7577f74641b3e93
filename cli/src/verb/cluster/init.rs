//! `shoal cluster init`: makes the node whose daemon is asked the first of a cluster.
//!
//! On a node that belongs to a cluster already the daemon refuses.

use super::{
    Client, PoolArgs,
    join_token::{command, manager_address},
    pools_text,
    recover::recover,
    settings::SettingArgs,
    unlock_key::{print_instructions, warn_if_unseen},
    update::cluster,
};
use crate::{
    connect::Connection, failure::hinted, output::print, verb::node::AvailabilityArg, wire::refused,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The cluster's name
    #[arg(long, default_value = "default")]
    name: String,
    /// Address to listen on, IP|INTERFACE[:PORT] (the daemon's setting if not given)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Address by which others reach this node, HOST|INTERFACE[:PORT]
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface for containers' traffic between nodes (the advertised address if not given)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// UDP port for the traffic of unencrypted networks between nodes, 1024 to 49151 (2378 if not given, or 0)
    #[arg(long, value_name = "PORT")]
    data_path_port: Option<u16>,
    /// May this node take tasks?
    #[arg(long, default_value = "active")]
    availability: AvailabilityArg,
    /// Go on with this manager alone, as `cluster recover --force` does
    #[arg(long, conflicts_with_all = ["name", "listen_addr", "advertise_addr", "data_path_addr", "data_path_port", "availability", "PoolArgs", "SettingArgs"])]
    force_new_cluster: bool,
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    pools: PoolArgs,
}

pub(crate) async fn run(client: &Client, args: InitArgs) -> Result<()> {
    if args.force_new_cluster {
        return recover(client).await;
    }
    let connection = client.connect().await?;
    let autolock = args.settings.autolock.unwrap_or(false);
    let port = args.data_path_port.filter(|port| *port != 0).map(Into::into);
    let request = v1::InitRequest {
        name: args.name,
        listen_address: args.listen_addr,
        advertise_address: args.advertise_addr,
        availability: args.availability.wire().into(),
        default_addr_pools: args.pools.v4(),
        default_addr_pool_mask_length: args.pools.default_addr_pool_mask_length.unwrap_or(0),
        default_addr_pool_v6: args.pools.v6(),
        data_path_address: args.data_path_addr,
        task_history_limit: args.settings.task_history_limit,
        heartbeat_period_ns: args.settings.dispatcher_heartbeat,
        certificate_life_ns: args.settings.cert_expiry,
        data_path_port: port,
        snapshot_interval: args.settings.snapshot_interval,
        max_snapshots: args.settings.max_snapshots,
        autolock,
        external_cas: args.settings.external_ca.clone(),
    };
    let made = connection
        .bootstrap()
        .init(request)
        .await
        .map_err(refused)?
        .into_inner();
    warn_if_unseen(autolock, tell(&connection, made, &args.settings, port).await)
}

/// Says how to go on with the cluster that was made, if it has the settings and the data path port that were asked for.
async fn tell(
    connection: &Connection,
    made: v1::InitResponse,
    settings: &SettingArgs,
    port: Option<u32>,
) -> Result<()> {
    let stored = cluster(connection).await?.spec.unwrap_or_default();
    let other_port = port.is_some() && stored.data_path_port != port;
    if let Some(flag) = settings
        .ignored(&stored)
        .or(other_port.then_some("--data-path-port"))
    {
        return Err(hinted(
            format!("the cluster is made, but shoald has ignored {flag}"),
            "It runs an older release: run `shoal cluster leave --force`, upgrade and restart shoald, and make the cluster again.",
        ));
    }
    let mut text = format!(
        "Cluster {} is made: this node ({}) is its manager.\n",
        made.cluster_id, made.node_id
    );
    if let Some(pools) = made.pools {
        let pools = pools_text(&pools.try_into()?);
        text.push_str(&format!("Networks get their addresses from {pools}.\n"));
    }
    let command = command(&made.worker_join_token, &manager_address(connection).await?);
    text.push_str(&format!(
        "\nTo add a worker to this cluster, run on the new machine:\n\n    {command}\n\n\
         To add a manager, run `shoal cluster join-token manager` here and follow what it says.\n"
    ));
    print(&text)?;
    if stored.autolock() {
        print("\n")?;
        print_instructions(connection).await?;
    }
    Ok(())
}
