//! `shoal volume create [NAME]`.
//!
//! Prints the name. As in Docker, an existing volume is left unchanged.

use super::{
    Client,
    update::{self, BackupFlags},
};
use crate::{
    commands::service::print_warnings,
    output::print,
    response::rpc_error,
    spec::{Pair, parse_pair},
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::{model::VolumeDriver, review};
use std::collections::BTreeMap;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Volume driver: local, or the name of a plugin
    #[arg(short, long, default_value = "local")]
    driver: String,
    /// Set a driver option; local supports type, device and o, as in mount(8)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    opt: Vec<Pair>,
    /// Set a label on the volume
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label: Vec<Pair>,
    /// Volume name (Docker's legacy flag)
    #[arg(long = "name", value_name = "VOLUME", hide = true, conflicts_with = "name")]
    named: Option<String>,
    /// Volume name (default: random)
    #[arg(value_name = "VOLUME")]
    name: Option<String>,
    #[command(flatten)]
    backup: BackupFlags,
}

pub(super) async fn run(client: &Client, args: CreateArgs) -> Result<()> {
    let request = v1::VolumeCreateRequest {
        name: args.name.or(args.named).unwrap_or_default(),
        driver: args.driver,
        options: to_map(args.opt),
        labels: to_map(args.label),
    };
    let connection = client.connect().await?;
    if !args.backup.is_empty() {
        // Store the settings first, so that invalid ones leave no volume behind.
        let settings = args.backup.settings(&connection, &request.name).await?;
        let settings = v1::SetVolumeSettingsRequest {
            creates_volume: true,
            ..settings
        };
        print_warnings(&update::save(&connection, &request.name, settings).await?);
    }
    let response = connection.local().volume_create(request).await;
    let response = response.map_err(rpc_error)?.into_inner();
    print_warnings(&response.warnings);
    let volume = response.volume.context("the daemon sent no volume")?;
    crate::journal::record("volume", &volume.name, v1::StackAction::Create, "");
    if !args.backup.is_empty() {
        let driver = VolumeDriver {
            name: volume.driver,
            options: volume.options,
        };
        print_warnings(review::data::of_driver(&volume.name, &driver).as_slice());
    }
    print(&format!("{}\n", volume.name))
}

fn to_map(pairs: Vec<Pair>) -> BTreeMap<String, String> {
    let pairs = pairs.into_iter();
    pairs
        .map(|Pair { key, value }| (key, value.unwrap_or_default()))
        .collect()
}
