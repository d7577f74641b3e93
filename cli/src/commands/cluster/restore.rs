//! `shoal cluster restore`: makes the connected node the manager of the cluster in a backup.
//!
//! The daemon reads a store itself. A file is sent to it.

use super::{
    Client, backup::report, init::AddressArgs, join_token::manager_address, settings::parse_external_ca,
    unlock_key::print_instructions, update::fetch_cluster,
};
use crate::{
    commands::{
        backup::location::{LocationArgs, read_password_file},
        node::AvailabilityArg,
        now,
    },
    connect::Connection,
    failure::{hinted, usage},
    output::print,
    response::{is_unsupported, rpc_error},
    units::{ago, parse_time, rfc3339},
};
use anyhow::{Context, Result};
use shoal_api::{
    limits::{CHUNK_BYTES, STREAM_CHUNKS},
    v1::{self, restore_cluster_request::Part},
};
use shoal_core::model::WallTime;
use std::path::{Path, PathBuf};
use tokio::{fs::File, io::AsyncReadExt as _, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A backup file, or a backup store: a folder or s3://BUCKET[/PREFIX]
    #[arg(value_name = "URL|FILE")]
    source: String,
    /// File with the password of the backup file or of the store
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// Restore the store's newest backup from this time or earlier, such as 2026-01-02T13:00:00Z or 2h
    #[arg(long, value_name = "TIME", conflicts_with = "backup")]
    at: Option<String>,
    /// Restore the store's backup with this ID (default: the newest)
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Rehearse: create a separate cluster that the original's nodes cannot join and that only reads the stores
    #[arg(long)]
    as_new_cluster: bool,
    /// New address of the cluster's external CA: protocol=cfssl,url=URL
    #[arg(long, value_name = "SPEC", value_parser = parse_external_ca, conflicts_with = "as_new_cluster")]
    external_ca: Vec<v1::ExternalCa>,
    /// Availability of the node
    #[arg(long, default_value = "active")]
    availability: AvailabilityArg,
    #[command(flatten)]
    addresses: AddressArgs,
    #[command(flatten)]
    location: LocationArgs,
}

pub(crate) async fn run(client: &Client, args: RestoreArgs) -> Result<()> {
    let at = args.at.as_deref().map(|text| parse_time(text, now())).transpose();
    let mut options = v1::RestoreClusterOptions {
        at: at
            .map_err(|error| usage(format!("--at: {error}")))?
            .map(|at| at.0),
        password: Some(read_password_file(&args.password_file)?.into()),
        store: None,
        backup: args.backup.unwrap_or_default(),
        as_new_cluster: args.as_new_cluster,
        listen_address: args.addresses.listen_addr,
        advertise_address: args.addresses.advertise_addr,
        data_path_address: args.addresses.data_path_addr,
        availability: args.availability.to_proto().into(),
        external_cas: args.external_ca,
    };
    let path = Path::new(&args.source);
    let mut file = None;
    let cannot_read = || format!("cannot read {}", path.display());
    if args.source.contains("://") {
        options.store = Some(args.location.location(&args.source)?.into());
    } else if path.is_dir() {
        let folder = path.canonicalize().with_context(cannot_read)?;
        options.store = Some(args.location.location(&folder.to_string_lossy())?.into());
    } else if options.at.is_some() || !options.backup.is_empty() {
        let found = path.display();
        return Err(usage(format!(
            "--at and --backup: expected a backup store, found {found}"
        )));
    } else {
        file = Some(File::open(path).await.with_context(cannot_read)?);
    }
    let connection = client.connect().await?;
    let (sender, parts) = mpsc::channel(STREAM_CHUNKS);
    let mut bootstrap = connection.bootstrap();
    let response = tokio::select! {
        response = bootstrap.restore(ReceiverStream::new(parts)) => response,
        Err(error) = send(sender, options, file) => return Err(error).with_context(cannot_read),
    };
    let restored = response.map_err(|status| {
        if is_unsupported(&status) {
            hinted(
                "the daemon cannot restore a cluster",
                "Run the command on the machine that will be the manager.",
            )
        } else {
            rpc_error(status)
        }
    });
    print_next_steps(&connection, restored?.into_inner(), args.as_new_cluster).await
}

/// Sends the options and the file, or as much as the daemon reads.
async fn send(
    sender: mpsc::Sender<v1::RestoreClusterRequest>,
    options: v1::RestoreClusterOptions,
    mut file: Option<File>,
) -> std::io::Result<()> {
    let mut part = Part::Options(options);
    while sender
        .send(v1::RestoreClusterRequest { part: Some(part) })
        .await
        .is_ok()
        && let Some(file) = &mut file
    {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        if file.read_buf(&mut data).await? == 0 {
            break;
        }
        part = Part::Data(data);
    }
    Ok(())
}

async fn print_next_steps(
    connection: &Connection,
    restored: v1::RestoreClusterResponse,
    is_rehearsal: bool,
) -> Result<()> {
    let time = WallTime(restored.backup_time);
    print(&format!(
        "Cluster {} was restored from the backup of {} ({}), {}.\nThis node ({}) is its only manager.\n",
        restored.cluster_id,
        rfc3339(time),
        ago(time, now()),
        report(&restored.summary.unwrap_or_default()),
        restored.node_id
    ))?;
    let survivors = if is_rehearsal {
        "It is separate from the original, and only reads the backup stores.".to_owned()
    } else {
        format!(
            "On each node that has survived, run `shoal cluster rejoin {}`.",
            manager_address(connection).await?
        )
    };
    print(&format!(
        "\nThe cluster is on hold: no task starts or ends, and nothing is backed up.\n{survivors}\n\
         To add machines, run `shoal cluster join-token worker` here. Then run `shoal cluster resume`.\n"
    ))?;
    if fetch_cluster(connection)
        .await?
        .spec
        .is_some_and(|spec| spec.autolock())
    {
        print("\n")?;
        print_instructions(connection).await?;
    }
    Ok(())
}
