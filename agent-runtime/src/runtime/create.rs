//! Creates a container: its snapshot, run directory and shim, up to the point where the program can be
//! started.
//!
//! Idempotent for the same spec, and rolls back on failure.

use std::process::Stdio;
use std::sync::Arc;

use shoal_images::error_chain;
use shoal_images::image::Digest;
use shoal_images::snapshot::{Rootfs, SnapshotError, SnapshotRequest};
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::message::{FailureKind, Reply, Request};

use crate::cdi::AppliedCdi;
use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;
use crate::oci_spec::SpecError;
use crate::payloads::PayloadFiles;

use super::bundle::{self, BundleInputs, io_error};
use super::client::{self, ShimClient, unexpected};
use super::{Inner, Runtime, unblock};

/// Error from creating a container. Any partial state is rolled back.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The ID belongs to a container with a different spec.
    #[error("container {0} exists with another spec")]
    Exists(ContainerId),
    /// The image is not on this node.
    #[error("image {reference} ({digest}) is not on this node")]
    ImageMissing {
        /// The reference as the user wrote it.
        reference: String,
        /// The image's digest.
        digest: String,
    },
    /// The spec is invalid or cannot be satisfied.
    #[error("{field}: {message}")]
    Spec {
        /// The invalid field.
        field: String,
        /// The problem and how to fix it.
        message: String,
    },
    /// The program cannot be run: not found (127) or not executable (126), as Docker reports them.
    #[error("{message}")]
    Command {
        /// The error message.
        message: String,
        /// 126 or 127.
        exit_code: i32,
    },
    /// The root file system could not be prepared.
    #[error("preparing the root file system of container {id}: {message}")]
    Snapshot {
        /// The container ID.
        id: ContainerId,
        /// The error message.
        message: String,
    },
    /// `shoal-spawn` failed to set up the container.
    #[error("creating container {id}: {message}")]
    Spawn {
        /// The container ID.
        id: ContainerId,
        /// The error message.
        message: String,
    },
    /// A file, directory or process could not be created.
    #[error("creating container {id}: {action}")]
    Io {
        /// The container ID.
        id: ContainerId,
        /// The step that failed.
        action: String,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl CreateError {
    pub(super) fn from_spec(error: SpecError) -> Self {
        Self::Spec {
            field: error.field,
            message: error.message,
        }
    }
}

/// The existing state for a container ID.
enum Existing {
    Absent,
    SameSpec,
    OtherSpec,
    /// Leftovers of an interrupted creation.
    Incomplete,
}

impl Runtime {
    /// Creates a container without starting its program. Idempotent for the same ID and spec.
    pub async fn create(&self, spec: ContainerSpec) -> Result<(), CreateError> {
        self.create_with(spec, None).await
    }

    /// Like [`Self::create`], with secrets and configs. One [`PayloadFiles`] must not be used for two
    /// containers.
    pub async fn create_with(
        &self,
        spec: ContainerSpec,
        payloads: Option<&PayloadFiles>,
    ) -> Result<(), CreateError> {
        let entry = self.inner.entry(&spec.id);
        let _guard = entry.lock().await;
        self.inner.crash_point("shoald.create.1-locked");
        let directory = self.inner.run_dir(&spec.id);
        match check_existing(&directory, &spec) {
            Existing::Absent => {}
            Existing::SameSpec => return Ok(()),
            Existing::OtherSpec => return Err(CreateError::Exists(spec.id)),
            Existing::Incomplete => self.roll_back(&spec.id).await,
        }
        let id = spec.id.clone();
        let created = self.create_new(spec, &directory, payloads).await;
        match created {
            Ok(()) => self.inner.monitor(&entry, &id),
            Err(_) => self.roll_back(&id).await,
        }
        created
    }

    async fn create_new(
        &self,
        spec: ContainerSpec,
        directory: &RunDir,
        payloads: Option<&PayloadFiles>,
    ) -> Result<(), CreateError> {
        if !payloads.map_or(spec.payloads.is_empty(), |payloads| payloads.matches_spec(&spec)) {
            return Err(CreateError::Spec {
                field: "payloads".to_owned(),
                message: "the contents of its secrets and configs were not provided".to_owned(),
            });
        }
        let variables = payloads.map(PayloadFiles::variables).transpose();
        let variables = variables.map_err(io_error(&spec, "setting its variables from secrets"))?;
        let has_database = Box::pin(self.prepare_logs(&spec)).await;
        let has_database = has_database.map_err(io_error(&spec, "looking for the logs of its databases"))?;
        let durable = spec.is_durable() || has_database;
        let rootfs = self.prepare_rootfs(&spec, durable).await?;
        self.inner.crash_point("shoald.create.2-snapshot-prepared");
        bundle::create_run_dir(directory, &spec)?;
        self.inner.crash_point("shoald.create.3-directory-made");
        let id_range = self.inner.claim_id_range(&spec)?;
        let shifted = payloads
            .zip(id_range)
            .map(|(files, range)| files.shifted(range))
            .transpose();
        let shifted = shifted.map_err(io_error(&spec, "giving it its secrets and configs"))?;
        let payloads = shifted.as_ref().or(payloads);
        // The stored spec lacks these variables, so that `commit` does not put them into an image.
        let mut spec = spec;
        spec.env.extend(variables.into_iter().flatten());
        let spec = Arc::new(spec);
        let rootfs = self.write_bundle(&spec, directory, rootfs, durable).await?;
        self.inner.crash_point("shoald.create.4-bundle-written");
        let inner = Arc::clone(&self.inner);
        let id = spec.id.clone();
        let launched = unblock(move || launch_shim(&inner, &id, rootfs)).await;
        launched.map_err(io_error(&spec, "starting its shim"))?.detach();
        let spawn = self.inner.spawn.descriptor();
        let spawn = spawn.map_err(io_error(&spec, "copying shoal-spawn into memory"))?;
        self.inner.crash_point("shoald.create.5-shim-running");
        let shim = ShimClient::connect(directory.path())
            .await
            .map_err(io_error(&spec, "connecting to its shim"))?;
        let mut descriptors = vec![spawn];
        if !spec.payloads.is_empty() {
            descriptors.extend(payloads.map(PayloadFiles::mount));
        }
        let reply = shim.call(&Request::Create, &descriptors).await;
        match reply.map_err(io_error(&spec, "waiting for its shim"))? {
            Reply::Created { .. } => {}
            Reply::Failed {
                kind: FailureKind::Command,
                code,
                message,
            } => {
                return Err(CreateError::Command {
                    message,
                    exit_code: code,
                });
            }
            Reply::Failed { message, .. } => {
                return Err(CreateError::Spawn {
                    id: spec.id.clone(),
                    message,
                });
            }
            other => return Err(io_error(&spec, "waiting for its shim")(unexpected(&other))),
        }
        super::sharing::check_joined(&self.inner, &spec)?;
        super::reserve::enforce(&self.inner).await;
        self.inner.crash_point("shoald.create.6-created");
        Ok(())
    }

    async fn prepare_rootfs(&self, spec: &ContainerSpec, durable: bool) -> Result<Rootfs, CreateError> {
        let parsed = |digest: &str, field: &str| {
            digest.parse::<Digest>().map_err(|error| CreateError::Spec {
                field: field.to_owned(),
                message: format!("{error}"),
            })
        };
        let digest = parsed(&spec.image.digest, "image.digest")?;
        let mounted = spec.mounted_images().map(|image| parsed(image, "mounts"));
        let request = SnapshotRequest {
            id: spec.layer.as_ref().unwrap_or(&spec.id).to_string(),
            image: digest.clone(),
            mounted: mounted.collect::<Result<_, _>>()?,
            persistent: spec.layer.is_some(),
            durable,
        };
        self.inner
            .snapshots
            .prepare_with(request)
            .await
            .map_err(|error| match error {
                SnapshotError::NoImage { image } if image == digest => CreateError::ImageMissing {
                    reference: spec.image.reference.clone(),
                    digest: spec.image.digest.clone(),
                },
                other => CreateError::Snapshot {
                    id: spec.id.clone(),
                    message: error_chain(&other),
                },
            })
    }

    async fn write_bundle(
        &self,
        spec: &Arc<ContainerSpec>,
        directory: &RunDir,
        rootfs: Rootfs,
        durable: bool,
    ) -> Result<Rootfs, CreateError> {
        let snapshot = |error: &dyn std::error::Error| CreateError::Snapshot {
            id: spec.id.clone(),
            message: error_chain(error),
        };
        let digest: Digest = spec.image.digest.parse().map_err(|error| snapshot(&error))?;
        let image = self
            .inner
            .images
            .config(&digest)
            .await
            .map_err(|error| snapshot(&error))?;
        let apparmor = self.inner.apparmor.profile_for(spec).await;
        let apparmor = apparmor.map_err(CreateError::from_spec)?;
        let volumes = Box::pin(super::volumes::ensure(&self.inner, spec, &rootfs)).await?;
        let inner = Arc::clone(&self.inner);
        let spec = Arc::clone(spec);
        let directory = directory.clone();
        let id = spec.id.clone();
        let filled = tokio::task::spawn_blocking(move || {
            let mut spec = Arc::unwrap_or_clone(spec);
            super::plugins::prepare(&inner, &mut spec)?;
            let AppliedCdi { spec, devices, hooks } =
                AppliedCdi::new(&spec, &inner.config.cdi_dirs).map_err(CreateError::from_spec)?;
            let inputs = BundleInputs {
                inner: &inner,
                spec: &spec,
                devices,
                hooks,
                image: &image,
                rootfs: &rootfs,
                durable,
                volumes,
                apparmor,
                id_range: super::id_ranges::recorded(&directory),
            };
            bundle::write_files(&inputs, &directory)?;
            Ok(rootfs)
        });
        filled.await.unwrap_or_else(|error| {
            Err(CreateError::Spawn {
                id,
                message: error.to_string(),
            })
        })
    }

    /// Rolls back a failed creation. Anything that cannot be removed now is cleaned up at the next daemon
    /// start.
    async fn roll_back(&self, id: &ContainerId) {
        if let Err(error) = self.tear_down(id).await {
            tracing::warn!(container = %id, error = %error_chain(&error), "failed to clean up partly created container");
        }
    }
}

fn check_existing(directory: &RunDir, spec: &ContainerSpec) -> Existing {
    if !directory.path().exists() {
        return Existing::Absent;
    }
    let complete = [layout::INIT_PID, layout::EXIT]
        .iter()
        .any(|name| directory.join(name).exists());
    match bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)) {
        Ok(stored) if complete && stored == *spec => Existing::SameSpec,
        Ok(_) if complete => Existing::OtherSpec,
        _ => Existing::Incomplete,
    }
}

/// Starts the shim in the run directory, passing the listening socket as stdin and the snapshot's lock as
/// stdout. Blocks until the new process has been scheduled and has called `execve`.
fn launch_shim(inner: &Inner, id: &ContainerId, rootfs: Rootfs) -> std::io::Result<LaunchedShim> {
    // The first call copies `shoal-spawn`, so make it here rather than on the event loop.
    inner.spawn.descriptor()?;
    let directory = inner.run_dir(id);
    let listener = client::listen_in(directory.path())?;
    let child = tokio::process::Command::new(&inner.config.shim)
        .arg(&inner.config.tag)
        .arg(id.as_str())
        .current_dir(directory.path())
        .env_clear()
        .stdin(Stdio::from(listener))
        .stdout(Stdio::from(rootfs.lock))
        .stderr(Stdio::null())
        .spawn()?;
    Ok(LaunchedShim(Some(child)))
}

/// A new shim. Dropping it kills the shim, because the creation was cancelled while it was being launched.
struct LaunchedShim(Option<tokio::process::Child>);

impl LaunchedShim {
    fn detach(mut self) {
        if let Some(mut child) = self.0.take() {
            // The shim outlives the daemon, but the daemon must reap it if it exits first.
            tokio::spawn(async move { child.wait().await });
        }
    }
}

impl Drop for LaunchedShim {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _already_exited = child.start_kill();
        }
    }
}
