//! `shoal backup store …`: creates, changes, lists and removes backup stores, and shows their passwords.

use super::location::{LocationArgs, read_password_file};
use crate::{
    commands::{multi::for_each_name, request_id},
    connect::Connection,
    failure::{hinted, usage},
    output::{ListArgs, note, note_line, print},
    response::{is_transient, rpc_error},
    view::backup::{restic_address, store_listing},
};
use anyhow::{Result, anyhow};
use shoal_api::v1;
use shoal_core::model::{
    BackupStore, Meta, Repository, S3Bucket, SecretText, StoreLocation, syntax::backup::parse_store_url,
};
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum StoreCommand {
    /// Add a folder or an S3 bucket for backups, and print its password
    Create(CreateArgs),
    /// Change the keys or the location of a store
    Update(UpdateArgs),
    /// List backup stores
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Print the password of a store, or of one volume's restic repository
    Password(PasswordArgs),
    /// Remove stores from the cluster; their backups are not deleted
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Use the password in this file, or - for standard input (default: generate one)
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Only restore from the store, as from that of another cluster
    #[arg(long, requires = "password_file")]
    read_only: bool,
    /// Name of the store
    name: String,
    /// s3://BUCKET/PREFIX, or the absolute path of a folder that all nodes share
    url: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// New location; the store's files must already be there
    #[arg(long)]
    url: Option<String>,
    /// Name of the store
    name: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PasswordArgs {
    /// Print the password of this volume's repository
    #[arg(long)]
    volume: Option<String>,
    /// Replica number from `shoal volume ls --cluster`, if several nodes have the volume
    #[arg(long, value_name = "NUMBER", requires = "volume")]
    replica: Option<u32>,
    /// Name of the store
    name: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Names of the stores
    #[arg(required = true, value_name = "STORE")]
    names: Vec<String>,
}

pub(super) async fn run(connection: &Connection, command: StoreCommand) -> Result<()> {
    match command {
        StoreCommand::Create(args) => create(connection, args).await,
        StoreCommand::Update(args) => update(connection, args).await,
        StoreCommand::Ls(list) => print(&store_listing(&stores(connection).await?).render(&list)?),
        StoreCommand::Password(args) => {
            let request = v1::RepositoryRef {
                volume: args.volume.unwrap_or_default(),
                replica: args.replica,
                store: Some(args.name),
            };
            let response = connection.backups().get_repository(request).await;
            let repository = Repository::try_from(response.map_err(rpc_error)?.into_inner())?;
            note_line(&format!("restic repository: {}", restic_address(&repository)));
            print(&format!("{}\n", repository.password.0))
        }
        StoreCommand::Rm(args) => {
            for_each_name(&args.names, async |name| {
                let request = v1::RemoveStoreRequest {
                    name: name.to_owned(),
                    request_id: request_id(),
                };
                connection
                    .backups()
                    .remove_store(request)
                    .await
                    .map(drop)
                    .map_err(rpc_error)
            })
            .await
        }
    }
}

async fn create(connection: &Connection, args: CreateArgs) -> Result<()> {
    let location = args.location.location(&args.url)?;
    let given = args
        .password_file
        .as_deref()
        .map(read_password_file)
        .transpose()?;
    let password = given.clone().map_or_else(generate_password, Ok)?;
    let store = BackupStore {
        name: args.name.clone(),
        meta: Meta::default(),
        location,
        password: password.clone(),
        read_only: args.read_only,
    };
    let request = v1::CreateStoreRequest {
        store: Some(store.into()),
        request_id: request_id(),
    };
    let result = connection.backups().create_store(request).await;
    match (result, given) {
        (Ok(_), Some(_)) => print(&format!("{}\n", args.name)),
        (Ok(_), None) => {
            note(
                "Keep this password outside the cluster. No backup in the store can be restored without it.",
            );
            print(&format!("{}\n", password.0))
        }
        (Err(error), None) if is_transient(&error) => {
            note(&format!(
                "The location may have been set up with the password {}. If so, try again with --password-file.",
                password.0
            ));
            Err(rpc_error(error))
        }
        (Err(error), _) => Err(rpc_error(error)),
    }
}

async fn update(connection: &Connection, args: UpdateArgs) -> Result<()> {
    let store = stores(connection)
        .await?
        .into_iter()
        .find(|store| store.name == args.name);
    let store = store.ok_or_else(|| {
        hinted(
            format!("there is no backup store {:?}", args.name),
            "`shoal backup store ls` lists the stores.",
        )
    })?;
    let location = match (
        args.url
            .as_deref()
            .map(parse_store_url)
            .transpose()
            .map_err(usage)?,
        store.location,
    ) {
        (Some(StoreLocation::S3(S3Bucket { bucket, prefix, .. })), StoreLocation::S3(old)) => {
            StoreLocation::S3(S3Bucket {
                bucket,
                prefix,
                ..old
            })
        }
        (Some(location), _) | (None, location) => location,
    };
    let location = Some(args.location.complete(location)?.into());
    let request = v1::UpdateStoreRequest {
        name: args.name.clone(),
        location,
        request_id: request_id(),
    };
    connection
        .backups()
        .update_store(request)
        .await
        .map_err(rpc_error)?;
    print(&format!("{}\n", args.name))
}

pub(crate) async fn stores(connection: &Connection) -> Result<Vec<BackupStore>> {
    let response = connection.backups().list_stores(v1::ListStoresRequest {}).await;
    let stores = response.map_err(rpc_error)?.into_inner().stores.into_iter();
    Ok(stores.map(BackupStore::try_from).collect::<Result<_, _>>()?)
}

pub(crate) fn generate_password() -> Result<SecretText> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(|error| anyhow!("cannot generate a password: {error}"))?;
    Ok(SecretText(
        bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
    ))
}
