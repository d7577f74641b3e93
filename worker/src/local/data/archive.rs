//! `Local.VolumeExport` and `Local.VolumeImport`: stream a volume or data folder as a tar archive.
//!
//! Both run in their own task, so that they clean up after a client that disconnects. An import is staged and
//! installed like a restore.

use super::registry::VolumeLock;
use super::sources::{DataSource, NodeData};
use super::{JobFailure, JobResult};
use crate::local::{LocalService, images::reader};
use shoal_agent_runtime::volumes::{DataPlace, Volumes};
use shoal_api::convert::{Details, status};
use shoal_api::limits::{CHUNK_BYTES, STREAM_CHUNKS};
use shoal_api::v1::{self, ErrorCode, volume_export_response::Response, volume_import_request::Request};
use shoal_core::data::volumes::noun;
use shoal_core::model::DataName;
use shoal_core::model::MAX_HOST_PATH_BYTES;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::slice::from_ref;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::SyncIoBridge;
use tonic::{Status, Streaming};

/// How long an export waits for its client to read. The volume's backups wait for the export.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

const END_MARKER: [u8; 1024] = [0; 1024];

pub(in crate::local) type ExportStream = ReceiverStream<Result<v1::VolumeExportResponse, Status>>;
type ExportSender = mpsc::Sender<Result<v1::VolumeExportResponse, Status>>;

impl LocalService {
    pub(in crate::local) async fn export_volume(&self, name: &str) -> Result<ExportStream, Status> {
        let data = self.node_data();
        let lock = data.lock(name).await;
        let source = data
            .exportable(name)
            .await
            .map_err(with_code(ErrorCode::NotFound))?;
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        tokio::spawn(async move {
            let result = data.export(&source, &sender).await;
            drop(lock);
            if let Err(error) = result {
                // The client may be gone.
                drop(sender.send(Err(with_code(ErrorCode::Disk)(error))).await);
            }
        });
        Ok(ReceiverStream::new(receiver))
    }

    pub(in crate::local) async fn import_volume(
        &self,
        mut requests: Streaming<v1::VolumeImportRequest>,
    ) -> Result<v1::VolumeImportResponse, Status> {
        let Some(Request::Options(options)) = requests.message().await?.and_then(|first| first.request)
        else {
            return Err(status(Details::new(
                ErrorCode::Invalid,
                "the first message of an import must be its options",
            )));
        };
        let data = self.node_data();
        let (source, replaces) = data
            .importable(&options)
            .await
            .map_err(with_code(ErrorCode::Conflict))?;
        let archive = SyncIoBridge::new(reader(requests, |message| match message.request {
            Some(Request::Data(data)) => Some(data),
            Some(Request::Options(_)) | None => None,
        }));
        let import = tokio::spawn(async move {
            let operation = Volumes::local_operation();
            let result = data.import(&operation, (&source, replaces), archive).await;
            if let Err(error) = data.runtime.volumes().discard(&operation).await {
                tracing::warn!(%error, "cannot remove the temporary files of an import");
            }
            result
        });
        let kept = import.await.map_err(JobFailure::from).flatten();
        let previous = kept
            .map_err(with_code(ErrorCode::Invalid))?
            .pop()
            .unwrap_or_default();
        Ok(v1::VolumeImportResponse { previous })
    }

    fn node_data(&self) -> NodeData {
        NodeData::new(&self.runtime, self.worker.borrow().clone())
    }
}

impl NodeData {
    /// Waits until no job uses the data. A node without a worker has no jobs.
    async fn lock(&self, name: &str) -> Option<VolumeLock> {
        Some(
            self.worker
                .as_ref()?
                .storage
                .data_jobs
                .lock([name.to_owned()].into())
                .await,
        )
    }

    async fn exportable(&self, name: &str) -> JobResult<DataSource> {
        if DataName::parse(name).is_folder() && !self.is_data_folder(name).await? {
            return Err(JobFailure(format!(
                "{name} is not a data folder of this node; list them with `shoal volume ls --cluster`"
            )));
        }
        self.verify_enclosing(name, 0).await?;
        let source = self.source(name).await?;
        source.existing_dir().map(|_| source)
    }

    async fn export(&self, source: &DataSource, sender: &ExportSender) -> JobResult<()> {
        let dir = source.existing_dir()?;
        let users = self.users(from_ref(source)).await?;
        let output = ChunkWriter {
            sender: sender.clone(),
            runtime: Handle::current(),
            buffer: Vec::new(),
        };
        let has_changed = spawn_blocking(move || DataPlace::pack(&dir, output)).await??;
        self.exportable(&source.description.name).await?;
        // A write to a mapped file does not always change the file's times.
        let has_writer = self.writer_since(from_ref(source), &users).await?.is_some();
        send(sender, Response::Data(END_MARKER.to_vec())).await?;
        let result = v1::VolumeExportResult {
            may_be_inconsistent: has_changed || has_writer,
        };
        Ok(send(sender, Response::Done(result)).await?)
    }

    /// Checks an import before its archive is read. Returns the data, and whether it has files.
    async fn importable(&self, options: &v1::VolumeImportOptions) -> JobResult<(DataSource, bool)> {
        let name = &options.name;
        let is_foreign = DataName::parse(name).is_folder() && !self.is_data_folder(name).await?;
        let source = self.source(name).await?;
        let has_files = self.has_files(&source).await?;
        if (is_foreign && has_files) || self.runtime.volumes().is_protected(source.place.clone()).await? {
            return Err(JobFailure(format!(
                "{name} is not only a service's data, so an import does not replace it; choose a data folder or an empty one"
            )));
        }
        if DataName::parse(name).is_folder() && self.worker.is_none() {
            return Err(JobFailure(
                "this node is in no cluster, so it has no data folders; import into a volume".to_owned(),
            ));
        }
        self.verify_enclosing(name, 1).await?;
        if !options.replace {
            let verified = self.ledger.verify(name, None).await;
            verified
                .map_err(|error| JobFailure(format!("{error}; to import in its place, use --replace")))?;
            if has_files {
                return Err(JobFailure(format!(
                    "{} {name} is not empty; choose another name, or use --replace, which keeps a copy of its files",
                    noun(name)
                )));
            }
        }
        self.stopped_users(from_ref(&source)).await?;
        Ok((source, has_files))
    }

    async fn import(
        &self,
        operation: &str,
        (source, replaces): (&DataSource, bool),
        archive: impl Read + Send + 'static,
    ) -> JobResult<Vec<String>> {
        let volumes = self.runtime.volumes();
        let mut destination = source.destination(replaces);
        destination.spec.mark_imported();
        let staging = volumes.stage(operation, vec![destination]).await?;
        let copy = staging.paths.first().cloned().unwrap_or_default();
        let previous = source.dir.clone();
        let unpacked = spawn_blocking(move || DataPlace::unpack(archive, &copy, previous.as_deref())).await?;
        unpacked.map_err(|error| {
            JobFailure(format!(
                "nothing was imported: {}",
                shoal_core::error_chain(&error)
            ))
        })?;
        volumes.seal(operation).await?;
        let _lock = self.lock(&source.description.name).await;
        self.install(operation, jiff::Timestamp::now(), &BTreeMap::new())
            .await
    }

    /// Returns whether the path is in one of the node's data folders. Fails unless it is in its normal form.
    async fn is_data_folder(&self, path: &str) -> JobResult<bool> {
        if path.len() > MAX_HOST_PATH_BYTES
            || path
                .split('/')
                .skip(1)
                .any(|name| matches!(name, "" | "." | ".."))
        {
            return Err(JobFailure(format!(
                "expected a folder's path of at most {MAX_HOST_PATH_BYTES} bytes without \"..\", found {path:.200}"
            )));
        }
        let folders = self.folders().await?;
        Ok(shoal_core::data::volumes::identity::enclosing(path).any(|folder| folders.contains(folder)))
    }

    /// Fails if the data, or a folder that contains it, is missing. Leaves out the innermost `skipped` of them.
    async fn verify_enclosing(&self, name: &str, skipped: usize) -> JobResult<()> {
        for name in Vec::from_iter(shoal_core::data::volumes::identity::enclosing(name).skip(skipped)) {
            self.ledger.verify(name, None).await?;
        }
        Ok(())
    }
}

/// Sends an archive from a blocking thread. Every chunk but the last is full, so all consist of whole tar blocks.
struct ChunkWriter {
    sender: ExportSender,
    runtime: Handle,
    buffer: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.runtime.block_on(send(&self.sender, Response::Data(chunk)))
    }
}

async fn send(sender: &ExportSender, response: Response) -> io::Result<()> {
    let message = Ok(v1::VolumeExportResponse {
        response: Some(response),
    });
    let sent = sender.send_timeout(message, STALL_TIMEOUT).await;
    sent.map_err(|_unread| io::Error::other("the client stopped reading the archive"))
}

fn with_code(code: ErrorCode) -> impl Fn(JobFailure) -> Status {
    move |JobFailure(message)| status(Details::new(code, message))
}
