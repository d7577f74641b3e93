//! The leader's jobs on the trash: it brings volumes back in place of others, and deletes those that nothing uses any more.

use super::{DataJob, JobResult};
use crate::data::ledger::DataLedger;
use crate::data::trash::{Deletion, Trash};
use shoal_agent_runtime::volumes::VolumeError;

impl DataJob {
    pub(super) async fn undelete(&self) -> JobResult<()> {
        let trash = Trash::new(&self.runtime);
        let ledger = DataLedger::new(&self.runtime);
        let ids = self.identities()?;
        // Nothing is replaced unless all volumes can come back.
        let mut due = Vec::new();
        for volume in &self.volumes {
            let name = &volume.name;
            let is_back = ledger
                .record_of(name)
                .await
                .is_some_and(|record| ids.get(name) == Some(&record.id));
            match trash.find(&volume.deleted, Some(name)) {
                Ok(mut deleted) => {
                    deleted.data = ids.get(name).cloned();
                    due.push((name, deleted));
                }
                Err(_) if is_back => {}
                Err(error) => return Err(error.into()),
            }
        }
        let _gate = self.runtime.volumes().block_mounts().await;
        self.stopped_users(&self.sources().await?).await?;
        for (name, deleted) in due {
            if !trash.has_left(&deleted, name) {
                self.move_to_trash(name).await?;
            }
            trash.undelete(&deleted, name).await?;
        }
        Ok(())
    }

    /// Deletes the volumes that still have the identities in the job, or all of them if it has none.
    pub(super) async fn delete(&self) -> JobResult<()> {
        let ledger = DataLedger::new(&self.runtime);
        let ids = self.identities()?;
        let _gate = self.runtime.volumes().block_mounts().await;
        for volume in &self.volumes {
            let name = &volume.name;
            let found = ledger.record_of(name).await.map(|record| record.id);
            if ids.get(name).is_none_or(|id| found.as_ref() == Some(id)) {
                self.stopped_users(&[self.data().source(name).await?]).await?;
                self.move_to_trash(name).await?;
            }
        }
        Ok(())
    }

    async fn move_to_trash(&self, name: &str) -> JobResult<()> {
        match Trash::new(&self.runtime).delete(name, Deletion::default()).await {
            Err(VolumeError::NotFound { .. }) => Ok(DataLedger::new(&self.runtime).release(name).await?),
            result => Ok(result.map(drop)?),
        }
    }
}
