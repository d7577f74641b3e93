//! Gives a new cluster its backup store and its own schedule.

use crate::{
    commands::{
        Client,
        backup::{
            location::read_password_file,
            store::{generate_password, stores},
        },
        cluster::{
            backup,
            update::{self, fetch_cluster},
        },
        request_id,
    },
    context::{context_path, write_private},
    output::note_line,
    response::rpc_error,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use shoal_core::data::volumes::policy::{DEFAULT_STORE, default_policy};
use shoal_core::model::{BackupStore, Meta, StoreLocation};

/// Lets a server's staged release try the bucket's keys.
pub(super) async fn probe(server: &super::Server, location: Option<&StoreLocation>) -> Result<()> {
    let Some(location @ StoreLocation::S3(_)) = location else {
        return Ok(());
    };
    let script = "/var/cache/shoal/staged/usr/libexec/shoal/shoal-data probe";
    let result = server
        .feed(script, &[], serde_json::to_vec(location)?.as_slice())
        .await;
    result
        .map(drop)
        .context("cannot use the store for backups, so nothing was installed; check --backup and the keys")
}

pub(super) async fn create_store(client: &Client, context: &str, location: StoreLocation) -> Result<()> {
    let connection = client.connect().await?;
    if let Some(store) = stores(&connection)
        .await?
        .iter()
        .find(|it| it.name == DEFAULT_STORE)
    {
        let is_same = match (&store.location, &location) {
            (StoreLocation::S3(old), StoreLocation::S3(new)) => {
                (&old.endpoint, &old.bucket, &old.prefix) == (&new.endpoint, &new.bucket, &new.prefix)
            }
            (old, new) => old == new,
        };
        ensure!(
            is_same,
            "the store {DEFAULT_STORE} is elsewhere: omit --backup, or use `shoal backup store update`"
        );
        let request = v1::UpdateStoreRequest {
            name: store.name.clone(),
            location: Some(location.into()),
            request_id: request_id(),
        };
        return connection
            .backups()
            .update_store(request)
            .await
            .map(drop)
            .map_err(rpc_error);
    }
    // Saved first, so that an interrupted command finds the password of the store that it has begun.
    let path = context_path(context)?.with_extension("backup-password");
    if !path.exists() {
        write_private(&path, &format!("{}\n", generate_password()?.0))?;
    }
    let store = BackupStore {
        name: DEFAULT_STORE.to_owned(),
        meta: Meta::default(),
        location,
        password: read_password_file(&path)?,
        read_only: false,
    };
    let request = v1::CreateStoreRequest {
        store: Some(store.into()),
        request_id: request_id(),
    };
    connection
        .backups()
        .create_store(request)
        .await
        .map(drop)
        .map_err(rpc_error)
}

/// Schedules the cluster's backups unless it has a policy.
pub(super) async fn schedule(client: &Client, context: &str) -> Result<()> {
    if fetch_cluster(&client.connect().await?)
        .await?
        .spec
        .is_some_and(|it| it.backup.is_none())
    {
        backup::to_store(client, DEFAULT_STORE.to_owned()).await?;
        let mut args = update::UpdateArgs::default();
        args.backup.backup_to = Some(DEFAULT_STORE.to_owned());
        args.backup.backup_every = Some(std::time::Duration::from_secs(24 * 3600));
        args.backup.backup_keep = Some(default_policy().keep);
        Box::pin(update::run(client, args)).await?;
    }
    let path = context_path(context)?.with_extension("backup-password");
    if path.exists() {
        note_line(&format!(
            "Copy {} to a safe place. No backup can be restored without this password.",
            path.display()
        ));
    }
    Ok(())
}
