//! Copies a plain volume into its mirror or back, in the two passes of a move.
//!
//! The source stays untouched until the store has recorded a complete copy. A copy gets its final name only when it is complete, so
//! a late proposal of an earlier daemon is still true.

use super::{
    serving::{DATA, LABELS, Volume},
    site,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_agent_runtime::volumes::{VolumeError, VolumeSpec};
use shoal_core::{
    data::mirror::record::Proposal,
    model::{Mirror, MirrorPhase},
};
use shoal_data_protocol::{Command, DataProcess, Event, Job};
use std::{
    io::{self, Error},
    path::{Path, PathBuf},
};
use tokio::fs;

const STAGED: &str = "staged";
/// The complete plain copy, in the mirror's directory.
const PLAIN: &str = "plain";

impl Volume<'_> {
    pub(super) async fn fill(&self, mirror: &Mirror) -> io::Result<()> {
        let root = self.resource.mount_point();
        let name = &self.site.name;
        if !self.resource.is_mounted() {
            if mirror.phase == MirrorPhase::Preparing {
                self.resource.format().await?;
            }
            self.resource.mount().await?;
        }
        self.grow(mirror).await?;
        if self.resource.size() < mirror.size {
            return Ok(());
        }
        self.site
            .ledger()
            .verify_files(name)
            .await
            .map_err(Error::other)?;
        let (source, labels) = match self.site.runtime.volumes().inspect(name).await {
            Err(VolumeError::NotFound { .. }) => Default::default(),
            found => found
                .map(|it| (Some(it.mountpoint), it.labels))
                .map_err(Error::other)?,
        };
        fs::write(root.join(LABELS), serde_json::to_vec(&labels)?).await?;
        site::sync(&root.join(LABELS)).await?;
        if let Some(source) = source {
            self.copy(source, &root.join(DATA)).await?;
        } else {
            self.stop_tasks().await?;
            // A task has created the volume meanwhile, so the next attempt copies it.
            if self.site.runtime.volumes().inspect(name).await.is_ok() {
                return Ok(());
            }
            fs::create_dir_all(root.join(DATA)).await?;
            site::sync(&root).await?;
        }
        self.propose(Proposal::Advance).await
    }

    pub(super) async fn empty(&self, mirror: &Mirror) -> io::Result<()> {
        self.open(mirror).await?;
        fs::copy(
            self.resource.mount_point().join(LABELS),
            self.site.dir.join(LABELS),
        )
        .await?;
        self.copy(self.resource.mount_point().join(DATA), &self.site.dir.join(PLAIN))
            .await?;
        self.propose(Proposal::Advance).await
    }

    pub(super) async fn install(&self, mirror: &Mirror) -> io::Result<()> {
        let plain = self.site.dir.join(PLAIN);
        let dir = self.site.runtime.config().volumes_dir.join(&self.site.name);
        if fs::try_exists(&plain).await? {
            let labels =
                serde_json::from_slice(&fs::read(self.site.dir.join(LABELS)).await?).unwrap_or_default();
            fs::rename(
                plain,
                self.site
                    .vacate(
                        VolumeSpec {
                            labels,
                            ..VolumeSpec::default()
                        },
                        false,
                    )
                    .await?,
            )
            .await?;
        }
        if !fs::symlink_metadata(dir.join("_data")).await?.is_dir() {
            return Err(Error::other("the plain copy is missing"));
        }
        site::sync(&dir).await?;
        self.site
            .ledger()
            .adopt(&self.site.name, Some(mirror.data.clone()))
            .await
            .map_err(Error::other)?;
        // The standby is still connected. A retired device is deposed, which would fail the file system's last writes.
        self.resource.unmount().await?;
        self.site.set_closed(false).await?;
        self.propose(Proposal::Advance).await
    }

    /// Removes what a failed or repeated conversion has left.
    pub(super) async fn discard_staged(&self) -> io::Result<()> {
        for dir in [
            self.site.dir.join(STAGED),
            self.site.dir.join(PLAIN),
            self.resource.mount_point().join(STAGED),
        ] {
            site::remove_tree(&dir).await?;
        }
        Ok(())
    }

    async fn stop_tasks(&self) -> io::Result<()> {
        if matches!(
            self.mirror()?.phase,
            MirrorPhase::Preparing | MirrorPhase::Emptying
        ) {
            self.propose(Proposal::Advance).await?;
        }
        self.quiesce().await
    }

    async fn copy(&self, from: PathBuf, to: &Path) -> io::Result<()> {
        let staged = to.with_file_name(STAGED);
        let program = &self.context.data_program;
        site::remove_tree(&staged).await?;
        if !self.mirror()?.holds_tasks() {
            site::remove_tree(to).await?;
        }
        let (sender, mut one) = program
            .start_transfer(&Job::Send { dirs: vec![from] })
            .await
            .map_err(Error::other)?;
        let (receiver, mut two) = program
            .start_transfer(&Job::Receive {
                dirs: vec![staged.clone()],
            })
            .await
            .map_err(Error::other)?;
        // The jobs report a broken stream, with its cause.
        let relay = async { Ok(tokio::io::copy_bidirectional(&mut one, &mut two).await) };
        drop(tokio::try_join!(biased; self.supervise(receiver, false), self.supervise(sender, true), relay)?);
        let target = to.to_owned();
        tokio::task::spawn_blocking(move || {
            renameat_with(
                CWD,
                staged,
                CWD,
                &target,
                if target.exists() {
                    RenameFlags::EXCHANGE
                } else {
                    RenameFlags::NOREPLACE
                },
            )
        })
        .await??;
        site::sync(&to.with_file_name("")).await
    }

    async fn supervise(&self, mut process: DataProcess, is_sender: bool) -> io::Result<()> {
        loop {
            match process.next().await.map_err(Error::other)? {
                Event::Progress { done, total } if is_sender => self.state.send_modify(|it| {
                    it.progress = (done.min(total) * 100)
                        .checked_div(total)
                        .and_then(|it| it.try_into().ok());
                }),
                Event::Ready { .. } => {
                    self.stop_tasks().await?;
                    process.send(Command::Quiesced).await.map_err(Error::other)?;
                }
                Event::Done(_) => return Ok(()),
                _ => {}
            }
        }
    }
}
