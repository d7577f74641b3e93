//! `shoal volume update`, and the backup flags that `volume create` shares with it.
//!
//! The settings apply to the volumes of that name on all nodes, and take precedence over a compose file's.

use super::Client;
use crate::{
    commands::{request_id, service::print_warnings},
    connect::Connection,
    failure::usage,
    output::print,
    response::rpc_error,
    spec::one_of,
    units::parse_duration,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{
    BackupHooks, BackupPolicy, Chunking, Consistency, Hook, Retention, syntax::backup::parse_retention,
};
use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "Backups")]
pub(crate) struct BackupFlags {
    /// Backup store of the volume
    #[arg(long, value_name = "STORE")]
    backup_to: Option<String>,
    /// Interval between backups, such as 1h; 0 backs up only on request
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    backup_every: Option<Duration>,
    /// Times of backups as a cron expression, such as "30 2 * * *"
    #[arg(long, value_name = "CRON", conflicts_with = "backup_every")]
    backup_cron: Option<String>,
    /// Time zone of --backup-cron (at first: UTC)
    #[arg(long, value_name = "ZONE", requires = "backup_cron")]
    backup_timezone: Option<String>,
    /// Backups to keep: all (the default), or counts such as last=3,hourly=24,daily=7,weekly=4,monthly=6,yearly=1
    #[arg(long, value_name = "RULES", value_parser = parse_retention)]
    backup_keep: Option<Retention>,
    /// Freeze the containers for the last pass (the default), stop them, or read the files live
    #[arg(long, value_name = "CONSISTENCY", value_parser = one_of(Consistency::NAMES))]
    backup_consistency: Option<Consistency>,
    /// Longest time for which the containers are frozen [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    backup_max_pause: Option<Duration>,
    /// Chunks of a new repository: fixed (the default) for databases, content for large collections of files
    #[arg(long, value_name = "CHUNKS", value_parser = one_of(Chunking::NAMES))]
    backup_chunks: Option<Chunking>,
    /// Leave out matching paths, such as /cache or *.tmp; repeat it for each pattern, or give "" for none
    #[arg(long, value_name = "PATTERN")]
    backup_exclude: Vec<String>,
    /// Shell command to run in a container of the volume before each backup; empty for none
    #[arg(long, value_name = "COMMAND")]
    pre_backup: Option<String>,
    /// Shell command to run after each backup, even a failed one; empty for none
    #[arg(long, value_name = "COMMAND")]
    post_backup: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Volume name, or the path of a project folder
    #[arg(value_name = "VOLUME")]
    name: String,
    /// Remove the settings that these flags made; those of a compose file apply again
    #[arg(long, conflicts_with = "BackupFlags")]
    backup_rm: bool,
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    mirror: super::mirror::MirrorFlags,
}

pub(super) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    let mirror = args.mirror.change();
    let has_backup = args.backup_rm || !args.backup.is_empty();
    if mirror.is_none() && !has_backup {
        return Err(usage("expected --backup-to or another setting to change"));
    }
    let connection = client.connect().await?;
    if has_backup {
        let request = if args.backup_rm {
            v1::SetVolumeSettingsRequest::default()
        } else {
            args.backup.settings(&connection, &args.name).await?
        };
        print_warnings(&save(&connection, &args.name, request).await?);
    }
    if let Some(change) = mirror {
        super::mirror::apply(&connection, &args.name, change).await?;
    }
    print(&format!("{}\n", args.name))
}

/// Stores a volume's settings, and returns the manager's warnings.
pub(super) async fn save(
    connection: &Connection,
    name: &str,
    settings: v1::SetVolumeSettingsRequest,
) -> Result<Vec<String>> {
    let request = v1::SetVolumeSettingsRequest {
        name: name.to_owned(),
        request_id: request_id(),
        ..settings
    };
    Ok(connection
        .volumes()
        .set_volume_settings(request)
        .await
        .map_err(rpc_error)?
        .into_inner()
        .warnings)
}

impl BackupFlags {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the volume's current settings with the flags applied.
    pub(super) async fn settings(
        &self,
        connection: &Connection,
        name: &str,
    ) -> Result<v1::SetVolumeSettingsRequest> {
        let request = v1::GetVolumeSettingsRequest {
            name: name.to_owned(),
        };
        let current = connection
            .volumes()
            .get_volume_settings(request)
            .await
            .map_err(rpc_error)?
            .into_inner();
        let mut hooks = BackupHooks::try_from(current.hooks.unwrap_or_default())?;
        for (list, command) in [
            (&mut hooks.pre, &self.pre_backup),
            (&mut hooks.post, &self.post_backup),
        ] {
            if let Some(command) = command {
                let hook = Hook {
                    command: ["/bin/sh", "-c", command].map(str::to_owned).into(),
                    ..Hook::default()
                };
                *list = Vec::from_iter((!command.is_empty()).then_some(hook));
            }
        }
        let changes_policy = !Self {
            pre_backup: None,
            post_backup: None,
            ..self.clone()
        }
        .is_empty();
        let policy = if changes_policy {
            Some(
                self.apply(current.effective_policy.map(TryInto::try_into).transpose()?)?
                    .into(),
            )
        } else {
            current.policy
        };
        Ok(v1::SetVolumeSettingsRequest {
            policy,
            hooks: Some(hooks.into()),
            ..v1::SetVolumeSettingsRequest::default()
        })
    }

    fn apply(&self, current: Option<BackupPolicy>) -> Result<BackupPolicy> {
        let base = current.or_else(|| self.backup_to.clone().map(BackupPolicy::new));
        let mut base =
            base.ok_or_else(|| usage("the volume has no backup store yet; name one with --backup-to"))?;
        base.set_schedule(
            self.backup_every,
            self.backup_cron.clone(),
            self.backup_timezone.clone(),
        );
        if !self.backup_exclude.is_empty() {
            base.exclude.clone_from(&self.backup_exclude);
            base.exclude.retain(|pattern| !pattern.is_empty());
        }
        Ok(BackupPolicy {
            store: self.backup_to.clone().unwrap_or(base.store),
            keep: self.backup_keep.unwrap_or(base.keep),
            consistency: self.backup_consistency.unwrap_or(base.consistency),
            max_pause: self.backup_max_pause.unwrap_or(base.max_pause),
            chunking: self.backup_chunks.unwrap_or(base.chunking),
            ..base
        })
    }
}
