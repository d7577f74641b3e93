//! `shoal alert …`: manages the receivers of alerts.

use super::{Client, request_id};
use crate::{
    input::{read_text, read_text_from},
    output::{Column, ListArgs, Listing, print},
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::{AlertFormat, AlertReceiver, AlertSpec, SecretText};
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum AlertCommand {
    /// Send a test message to a receiver, and add it
    Add(AddArgs),
    /// List receivers
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove a receiver
    #[command(visible_alias = "remove")]
    Rm {
        /// Name of the receiver
        name: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Name of the receiver
    name: String,
    /// File with the URL of a webhook or mail server, or - for standard input
    #[arg(long, value_name = "FILE")]
    url_file: PathBuf,
    /// Format of a webhook's messages
    #[arg(long, value_enum, default_value = "json", conflicts_with_all = ["heartbeat", "mail_to"])]
    format: WebhookFormat,
    /// Request the URL every minute instead of sending alerts, so that a monitor notices a dead cluster
    #[arg(long, conflicts_with = "mail_to")]
    heartbeat: bool,
    /// Sender of the mails
    #[arg(long, value_name = "ADDRESS", requires = "mail_to")]
    mail_from: Option<String>,
    /// Recipient of the mails (repeatable)
    #[arg(long, value_name = "ADDRESS", requires = "mail_from")]
    mail_to: Vec<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum WebhookFormat {
    Json,
    Slack,
    Discord,
    Teams,
    Ntfy,
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Format", "FORMAT"),
    Column::new("Host", "HOST"),
    Column::new("Open", "OPEN PROBLEMS"),
    Column::new("Error", "ERROR"),
];

pub(crate) async fn run(client: &Client, command: AlertCommand) -> Result<()> {
    let mut alerts = client.connect().await?.alerts();
    match command {
        AlertCommand::Add(args) => {
            let request = v1::AddAlertRequest {
                name: args.name.clone(),
                spec: Some(args.spec()?.into()),
                request_id: request_id(),
            };
            alerts.add_alert(request).await.map_err(rpc_error)?;
            print(&format!("{}\n", args.name))
        }
        AlertCommand::Rm { name } => {
            let request = v1::RemoveAlertRequest {
                name: name.clone(),
                request_id: request_id(),
            };
            alerts.remove_alert(request).await.map_err(rpc_error)?;
            print(&format!("{name}\n"))
        }
        AlertCommand::Ls(list) => {
            let response = alerts
                .list_alerts(v1::ListAlertsRequest {})
                .await
                .map_err(rpc_error)?;
            let mut listing = Listing::new(COLUMNS);
            for (name, receiver) in response.into_inner().alerts {
                let AlertReceiver {
                    spec,
                    notified,
                    error,
                    is_partly_delivered: _,
                } = receiver.try_into()?;
                listing.push(vec![
                    name.into(),
                    spec.format.name().into(),
                    spec.url.0.into(),
                    notified.len().into(),
                    error.into(),
                ]);
            }
            print(&listing.render(&list)?)
        }
    }
}

impl AddArgs {
    fn spec(&self) -> Result<AlertSpec> {
        let url = if self.url_file.as_os_str() == "-" {
            read_text_from(std::io::stdin())
        } else {
            read_text(&self.url_file)
        };
        Ok(AlertSpec {
            // The error omits the path, which may be the URL by mistake.
            url: SecretText(
                url.context("cannot read the file of --url-file")?
                    .trim()
                    .to_owned(),
            ),
            format: match self.format {
                _ if self.heartbeat => AlertFormat::Heartbeat,
                _ if self.mail_from.is_some() => AlertFormat::Mail,
                WebhookFormat::Json => AlertFormat::Json,
                WebhookFormat::Slack => AlertFormat::Slack,
                WebhookFormat::Discord => AlertFormat::Discord,
                WebhookFormat::Teams => AlertFormat::Teams,
                WebhookFormat::Ntfy => AlertFormat::Ntfy,
            },
            mail_from: self.mail_from.clone().unwrap_or_default(),
            mail_to: self.mail_to.clone(),
        })
    }
}
