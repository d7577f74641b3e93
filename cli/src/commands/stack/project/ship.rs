//! Uploads project files as images, unless the cluster already has them, and replicates them to every
//! manager.
//!
//! An image's tag is the hash of its content, so unchanged files are recognized and keep their digest.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project, descendants},
    mounts::{Image, Images, inner_data, per_node_volumes, relative_to},
    tree::{Budget, Tree},
};
use crate::{commands::archive::ChunkWriter, connect::Connection, output::note, response::rpc_error};
use anyhow::{Context, Result};
use futures::future::join_all;
use shoal_api::{
    limits::STREAM_CHUNKS,
    v1::{self, image_import_request::Request, image_progress::Progress},
};
use shoal_core::model::{MountSource, NodeState, PROJECT_REPOSITORY, Role, StackSpec};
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

    /// Uploads the files to mount read-only and the initial contents ("seeds") of volumes, and returns their
    /// images. The size limit is checked before anything is uploaded.
    pub(super) async fn send(
        &self,
        stack: &StackSpec,
        project: &Project,
        plans: &BTreeMap<String, BindPlan>,
    ) -> Result<Images> {
        let (mut images, mut trees) = (Images::new(), Vec::new());
        let mut budget = Budget::default();
        let mut scan = |path: &str, dirs: &[&str]| -> Result<()> {
            let excluded: Vec<&str> = inner_data(plans, path)
                .into_iter()
                .map(|data| relative_to(data, path))
                .collect();
            let tree = Tree::scan(path, (&excluded, dirs), &mut budget);
            let tree = tree.with_context(|| format!("cannot ship {}", project.relative(path)))?;
            trees.push((path.to_owned(), tree));
            Ok(())
        };
        let mut roots = BTreeSet::new();
        for (path, bind_plan) in plans {
            match bind_plan {
                BindPlan::Shipped => scan(path, &[])?,
                BindPlan::Volume { root } => drop(roots.insert(root)),
                BindPlan::Host(_) | BindPlan::Existing { .. } | BindPlan::LocalData => {}
            }
        }
        let per_node = per_node_volumes(stack, plans);
        for root in roots {
            let name = project.volume_name(&stack.name, root);
            // Reuse the seed image of the running stack: a different one would change the spec and needlessly
            // replace the tasks.
            let running = self.cluster.mount_of_volume(&name).and_then(MountSource::seed);
            if let Some(seed) = self.available(running).await {
                images.insert(root.clone(), seed);
            } else if per_node.contains(root) || self.cluster.node_with_volume(&name).is_none() {
                let parts = descendants(plans, root)
                    .filter(|(_, bind_plan)| matches!(bind_plan, BindPlan::Volume { .. }));
                let parts: Vec<&str> = parts.map(|(path, _)| relative_to(path, root)).collect();
                if !parts.is_empty() || PathKind::detect(root) == PathKind::Dir {
                    scan(root, &parts)?;
                }
            }
        }
        for (path, tree) in trees {
            let image = self.ensure_image(tree).await;
            let image = image.with_context(|| format!("cannot ship {}", project.relative(&path)))?;
            images.insert(path, image);
        }
        if !self.plan {
            self.replicate(&images).await;
        }
        Ok(images)
    }

    async fn ensure_image(&self, tree: Tree) -> Result<Image> {
        let (tree, hash) = spawn_blocking(move || tree.hash().map(|hash| (tree, hash))).await??;
        let name = format!("{PROJECT_REPOSITORY}:{hash}");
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
        })
    }

    /// Returns the image at `reference`, which the running stack uses, if the cluster still has it.
    async fn available(&self, reference: Option<&str>) -> Option<Image> {
        let reference = reference?.to_owned();
        let exists = self.plan || fetch(self.connection, &reference).await.is_ok();
        exists.then_some(Image {
            reference,
            bytes: None,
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
                note(&format!(
                    "warning: manager {name} has no copy of the project files yet: {error:#}"
                ));
            }
        });
        join_all(copies).await;
    }
}

async fn fetch(connection: &Connection, image: &str) -> Result<()> {
    let request = v1::ProjectFilesFetchRequest {
        image: image.to_owned(),
    };
    let fetched = connection.local().project_files_fetch(request).await;
    fetched.map(drop).map_err(rpc_error)
}
