//! Uploads project files as images, unless the cluster already has them, and replicates them to every
//! manager.
//!
//! An image's tag is the hash of its content, so unchanged files are recognized and keep their digest.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project, descendants},
    mounts::{Image, Images, inner_data, per_node_volumes, relative_to},
    seeds::{self, Verdict},
    tree::{Budget, Fingerprint, Tree},
};
use crate::{commands::archive::ChunkWriter, connect::Connection, progress::Omissions, response::rpc_error};
use anyhow::{Context, Result};
use futures::future::join_all;
use shoal_api::{
    limits::STREAM_CHUNKS,
    v1::{self, image_import_request::Request, image_progress::Progress},
};
use shoal_core::model::{MountSource, NodeId, NodeState, Role, StackSpec};
use std::collections::{BTreeMap, BTreeSet};
use tokio::{sync::mpsc, task::spawn_blocking};
use tokio_stream::wrappers::ReceiverStream;

pub(super) struct Shipper<'a> {
    connection: &'a Connection,
    cluster: &'a Cluster,
    plan: bool,
    /// Ends the tags of an operator's files, which must name their stack.
    suffix: String,
}

/// A local path to upload.
struct Upload {
    path: String,
    tree: Tree,
    fingerprint: Fingerprint,
    /// Set for the seed of an existing volume: the nodes on which it replaces the files.
    replaces_on: Option<BTreeSet<NodeId>>,
}

/// Reads local paths within the limits of one deploy.
#[derive(Clone, Copy)]
struct Scanner<'a> {
    project: &'a Project,
    plans: &'a BTreeMap<String, BindPlan>,
    budget: Budget,
}

impl Scanner<'_> {
    async fn scan(&mut self, path: &str) -> Result<Upload> {
        let failed = || format!("cannot ship {}", self.project.relative(path));
        let is_seed = self.plans.get(path) != Some(&BindPlan::Shipped);
        let excluded = inner_data(self.plans, path).into_iter();
        let excluded: Vec<&str> = excluded.map(|data| relative_to(data, path)).collect();
        let parts = descendants(self.plans, path)
            .filter(|(_, plan)| is_seed && matches!(plan, BindPlan::Volume { .. }));
        let parts: Vec<&str> = parts.map(|(part, _)| relative_to(part, path)).collect();
        let mut tree = Tree::scan(path, (&excluded, &parts), &mut self.budget).with_context(failed)?;
        if let Some(name) = self.project.data_file_name(path)
            && is_seed
        {
            tree = tree.in_directory(name);
        }
        let (fingerprint, tree) = spawn_blocking(move || (tree.fingerprint(), tree)).await?;
        Ok(Upload {
            path: path.to_owned(),
            tree,
            fingerprint: fingerprint.with_context(failed)?,
            replaces_on: None,
        })
    }
}

impl<'a> Shipper<'a> {
    pub(super) fn new(
        connection: &'a Connection,
        cluster: &'a Cluster,
        plan: bool,
        confined_to: Option<&String>,
    ) -> Self {
        Self {
            connection,
            cluster,
            plan,
            suffix: confined_to.map(|stack| format!("-{stack}")).unwrap_or_default(),
        }
    }

    /// Uploads the files to mount read-only and the contents ("seeds") of volumes, and returns their images. The size limit
    /// is checked before anything is uploaded.
    pub(super) async fn send(
        &self,
        stack: &StackSpec,
        project: &Project,
        plans: &BTreeMap<String, BindPlan>,
        omissions: &mut Omissions,
    ) -> Result<Images> {
        let mut images = Images::new();
        let mut uploads = Vec::new();
        let mut roots = BTreeSet::new();
        let mut scanner = Scanner {
            project,
            plans,
            budget: Budget::default(),
        };
        for (path, bind_plan) in plans {
            match bind_plan {
                BindPlan::Shipped => uploads.push(scanner.scan(path).await?),
                BindPlan::Volume { root } => drop(roots.insert(root)),
                BindPlan::Host(_) | BindPlan::Existing { .. } | BindPlan::LocalData => {}
            }
        }
        let per_node = per_node_volumes(stack, plans);
        for root in roots {
            let name = project.volume_name(&stack.name, root);
            let running = self.cluster.mount_of_volume(&name).and_then(MountSource::seed);
            // Keep the running seed unless the volume needs a new one, since a change replaces the tasks.
            images.extend(self.available(running).await.map(|seed| (root.clone(), seed)));
            let exists = self.cluster.node_with_volume(&name).is_some();
            if PathKind::detect(root) == PathKind::Missing {
                continue;
            } else if !exists || (per_node.contains(root) && !images.contains_key(root)) {
                uploads.push(scanner.scan(root).await?);
                continue;
            }
            let mut trial = scanner;
            let upload = trial.scan(root).await;
            if let Some(upload) = self.review((stack, project), root, upload, omissions).await {
                scanner = trial;
                uploads.push(upload);
            }
        }
        for upload in uploads {
            let image = self.ensure_image(upload.tree, upload.fingerprint.tag).await;
            let mut image =
                image.with_context(|| format!("cannot ship {}", project.relative(&upload.path)))?;
            if upload.replaces_on.is_some() {
                image.bytes = None;
            }
            image.replaces_on = upload.replaces_on.unwrap_or_default();
            images.insert(upload.path, image);
        }
        if !self.plan {
            self.replicate(&images).await;
        }
        Ok(images)
    }

    /// Compares the folder `root` with each copy of its volume. Returns the upload if the stack should get it as its seed.
    async fn review(
        &self,
        (stack, project): (&StackSpec, &Project),
        root: &str,
        upload: Result<Upload>,
        omissions: &mut Omissions,
    ) -> Option<Upload> {
        let name = project.volume_name(&stack.name, root);
        let path = project.relative(root);
        let mut upload = match upload {
            Ok(upload) => upload,
            Err(error) => {
                let cause = error.root_cause();
                omissions.push(format!(
                    "{path} cannot be compared with volume {name}, which keeps its files: {cause}; move it away if it holds only \
                     local data"
                ));
                return None;
            }
        };
        let tag = &upload.fingerprint.tag;
        let mount = self.cluster.mount_of_volume(&name);
        let running = mount.and_then(MountSource::seed).map(seeds::tag_of);
        for node in self
            .cluster
            .nodes
            .iter()
            .filter(|node| seeds::has_volume(node, &name))
        {
            let subject = format!(
                "changes to {path} are not deployed to volume {name} on node {}",
                node.name()
            );
            let state = match node.status.state {
                NodeState::Ready => seeds::inspect(self.connection, node, &name, tag).await,
                NodeState::Down | NodeState::Unknown => Err(anyhow::anyhow!("the node is not ready")),
            };
            match state
                .as_ref()
                .map(|state| seeds::judge(&upload.fingerprint, state))
            {
                Ok(Verdict::Replaceable) => {
                    omissions.0.extend(
                        state
                            .ok()
                            .and_then(|state| deletions(&upload.tree, &state.paths, &path, &name)),
                    );
                    upload.replaces_on.get_or_insert_default().insert(node.id.clone());
                }
                Ok(Verdict::Seeded) if mount.is_none() || running.is_some() => {
                    upload.replaces_on.get_or_insert_default();
                }
                Ok(Verdict::Seeded | Verdict::Data) => {}
                Ok(Verdict::Blocked(reason)) => {
                    let remedy = remedy(project, root, (&name, node.name()));
                    omissions.push(format!("{subject}: {reason}. {remedy}"));
                }
                Err(_) if running == Some(tag) => {}
                Err(error) => omissions.push(format!(
                    "{subject}, which cannot be checked: {error}; deploy again later"
                )),
            }
        }
        upload.replaces_on.is_some().then_some(upload)
    }

    async fn ensure_image(&self, tree: Tree, name: String) -> Result<Image> {
        let hash = name.rsplit(':').next().unwrap_or_default().to_owned();
        let mut running = self
            .cluster
            .running
            .values()
            .flat_map(|container| container.images());
        let running = running.find(|(image, _)| image.starts_with(&name));
        if let Some(image) = self.available(running.map(|(image, _)| image)).await {
            return Ok(image);
        }
        let name = name + &self.suffix;
        let request = v1::ImageResolveRequest {
            reference: name.clone(),
        };
        let stored = self.connection.local().image_resolve(request).await;
        let bytes = tree.bytes;
        let digest = match stored.map_err(rpc_error)?.into_inner().digest {
            digest if !digest.is_empty() => digest,
            // With `--plan`, upload nothing. Any digest that differs from the running one shows the change.
            _ if self.plan => format!("sha256:{hash}"),
            _ => self.upload(&name, tree).await?,
        };
        Ok(Image {
            reference: format!("{name}@{digest}"),
            bytes: Some(bytes),
            replaces_on: BTreeSet::new(),
        })
    }

    /// Returns the image at `reference`, which the running stack uses, if the cluster still has it.
    async fn available(&self, reference: Option<&str>) -> Option<Image> {
        let reference = reference?.to_owned();
        let exists = self.plan || fetch(self.connection, &reference).await.is_ok();
        exists.then_some(Image {
            reference,
            bytes: None,
            replaces_on: BTreeSet::new(),
        })
    }

    /// Imports the tree on the connected node and returns the image's digest.
    async fn upload(&self, name: &str, tree: Tree) -> Result<String> {
        let message = |request| v1::ImageImportRequest {
            request: Some(request),
        };
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        let options = v1::ImageImportOptions {
            reference: name.to_owned(),
            message: format!("project files{}", self.suffix),
            ..v1::ImageImportOptions::default()
        };
        sender.send(message(Request::Options(options))).await?;
        let writer = spawn_blocking(move || {
            let mut chunks = ChunkWriter::new(sender, |data| message(Request::Data(data)));
            let written = tree.write(&mut chunks);
            chunks.finish(written)
        });
        let imported = async {
            let response = self
                .connection
                .local()
                .image_import(ReceiverStream::new(receiver))
                .await;
            let mut progress = response.map_err(rpc_error)?.into_inner();
            while let Some(step) = progress.message().await.map_err(rpc_error)? {
                if let Some(Progress::Done(image)) = step.progress {
                    return Ok(image.digest);
                }
            }
            anyhow::bail!("the manager did not store the files")
        }
        .await;
        // Report a local read error first: it explains why the archive ended early.
        writer.await??;
        imported
    }

    /// Copies the images to the other managers. A manager that fails here catches up later on its own.
    async fn replicate(&self, images: &Images) {
        let others = self.cluster.nodes.iter().filter(|node| {
            let is_local = self.cluster.local_node.as_ref() == Some(&node.id);
            node.spec.role == Role::Manager && node.status.state == NodeState::Ready && !is_local
        });
        let copies = others.map(|node| async move {
            let copy = async {
                let connection = self.connection.clone().for_node(node.id.as_str())?;
                for image in images.values() {
                    fetch(&connection, &image.reference).await?;
                }
                anyhow::Ok(())
            };
            if let Err(error) = copy.await {
                let name = self.cluster.node_name(&node.id);
                crate::journal::warn(format!(
                    "manager {name} has no copy of the project files yet: {error:#}"
                ));
            }
        });
        join_all(copies).await;
    }
}

/// Describes the files of a volume that the local `folder` lacks, as a fresh clone lacks the uploads of another checkout.
fn deletions(local: &Tree, stored: &[String], folder: &str, volume: &str) -> Option<String> {
    // A name that is not UTF-8 arrives altered, and cannot be compared.
    let mut absent = stored
        .iter()
        .filter(|path| !local.contains(path) && !path.contains(char::REPLACEMENT_CHARACTER));
    let first = absent.next()?;
    let others = match absent.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "this deletes {first:?}{others} from volume {volume}, to match {folder}; `shoal stack rollback` undoes that until a \
         task writes there. Move {folder} away to keep the volume as it is, or bind it with :ro if it holds only code"
    ))
}

/// Explains how to replace the files of a volume with the local ones, or to keep them without a warning.
fn remedy(project: &Project, root: &str, (volume, node): (&str, &str)) -> String {
    let (dir, member) = match project.data_file_name(root) {
        Some(name) => (root.strip_suffix(name).unwrap_or(root), format!("./{name}")),
        None => (root, ".".to_owned()),
    };
    let quote = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    format!(
        "To set aside all its files, including those that tasks wrote, stop its services (`service scale`, or `service rm` for \
         a global one), run `tar -C {} -c {} | shoal volume import --replace {volume} --node {}` and deploy again. To keep \
         them without this warning, move the local copy away",
        quote(dir),
        quote(&member),
        quote(node)
    )
}

async fn fetch(connection: &Connection, image: &str) -> Result<()> {
    let request = v1::ProjectFilesFetchRequest {
        image: image.to_owned(),
    };
    let fetched = connection.local().project_files_fetch(request).await;
    fetched.map(drop).map_err(rpc_error)
}
