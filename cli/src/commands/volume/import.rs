//! `shoal volume import`: creates or replaces a volume or data folder from a tar archive.

use super::{Client, locate::locate};
use crate::{
    commands::image::upload::Upload,
    complete::{Names, names},
    connect::Connection,
    failure::{hinted, usage},
    output::{note_line, print},
    response::{collect, rpc_error},
    terminal::stdin_is_terminal,
};
use anyhow::Result;
use shoal_api::v1::{self, OperationKind, VolumeState, volume_import_request::Request};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout and poll interval for waiting until the managers know of a new volume.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// Replace a volume that has files, and keep those as NAME.before-TIME
    #[arg(long)]
    replace: bool,
    /// Volume, or path of a data folder
    #[arg(value_name = "VOLUME", add = names(Names::Volumes))]
    name: String,
    /// Tar archive, which may be compressed, or - for standard input
    #[arg(default_value = "-")]
    file: String,
}

pub(super) async fn run(client: &Client, node: Option<String>, args: ImportArgs) -> Result<()> {
    if args.file == "-" && stdin_is_terminal() {
        return Err(usage(
            "an archive is not read from a terminal: name a file after the volume, or redirect one",
        ));
    }
    let target = locate(client, node.clone(), &args.name).await?;
    let name = &target.name;
    let copies = &target.copies;
    if copies
        .iter()
        .any(|copy| matches!(copy.operation(), OperationKind::Move | OperationKind::Restore))
    {
        let hint = format!("Wait, or run `shoal volume cancel {name}`.");
        return Err(hinted(format!("{name} is being restored or moved"), hint));
    }
    let message = |request| v1::VolumeImportRequest {
        request: Some(request),
    };
    let options = v1::VolumeImportOptions {
        name: name.clone(),
        replace: args.replace,
    };
    let first = Some(message(Request::Options(options)));
    let (upload, stream) = Upload::start(&args.file, first, move |data| message(Request::Data(data))).await?;
    let result = target.connection.local().volume_import(stream).await;
    if result.is_err() {
        upload.finish().await?;
    }
    let previous = result.map_err(rpc_error)?.into_inner().previous;
    crate::journal::record("volume", &args.name, v1::StackAction::Update, "import");
    if !previous.is_empty() {
        note_line(&format!("The previous files are in {previous}."));
    }
    let is_target = |copy: &v1::VolumeSummary| {
        node.as_ref()
            .is_none_or(|it| copy.hostname == *it || copy.node.starts_with(it))
    };
    match copies.first() {
        Some(other) if !copies.iter().any(is_target) => {
            crate::journal::warn(format!(
                "node {} has another {name}, which its tasks continue to use.",
                other.hostname
            ));
        }
        None if timeout(REPORT_TIMEOUT, await_report(&target.connection, name))
            .await
            .is_err() =>
        {
            crate::journal::warn(format!(
                "the cluster does not list {name} yet, so tasks are not placed by it."
            ));
        }
        _ => {}
    }
    print(&format!("{name}\n"))
}

/// Waits until the scheduler can place tasks by the new volume. Returns `None` if this node cannot ask a leader.
async fn await_report(connection: &Connection, name: &str) -> Option<()> {
    loop {
        let batches = connection
            .volumes()
            .list_volumes(v1::ListVolumesRequest { sizes: false })
            .await;
        let volumes = collect(batches.ok()?.into_inner(), |batch| batch.volumes)
            .await
            .ok()?;
        if volumes
            .iter()
            .any(|it| it.name == name && it.state() == VolumeState::Available)
        {
            return Some(());
        }
        sleep(REPORT_POLL).await;
    }
}
