//! `shoal route …`: lists routes, and repeats failed orders of certificates.
//!
//! Routes belong to services, so `service create`, `service update` and `stack deploy` change them.

use super::{Client, now, request_id, service::print_warnings};
use crate::{
    connect::Connection,
    output::{ListArgs, print},
    response::rpc_error,
    view::route::listing,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::HttpRoute;
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum RouteCommand {
    /// List routes
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Repeat failed orders of certificates now
    Retry {
        /// Host name (default: all hosts)
        host: Option<String>,
    },
}

pub(crate) async fn run(client: &Client, command: RouteCommand) -> Result<()> {
    let mut routing = client.connect().await?.routing();
    match command {
        RouteCommand::Ls(list) => {
            let response = routing
                .list_routes(v1::ListRoutesRequest {})
                .await
                .map_err(rpc_error)?
                .into_inner();
            print_warnings(&response.problems);
            print(&listing(response, now())?.render(&list)?)
        }
        RouteCommand::Retry { host } => {
            routing
                .retry_orders(v1::RetryOrdersRequest {
                    host,
                    request_id: request_id(),
                })
                .await
                .map_err(rpc_error)?;
            print("Failed orders are repeated now. `shoal route ls` shows the result.\n")
        }
    }
}

/// Warns of the secrets whose certificates the routes of these services cannot use.
pub(crate) async fn warn_of_bad_certificates(connection: &Connection, services: &[v1::StackChange]) {
    // The deploy has succeeded, so a failure of this check must not fail the command.
    let Ok(response) = connection.routing().list_routes(v1::ListRoutesRequest {}).await else {
        return;
    };
    let services: BTreeSet<_> = services.iter().map(|change| &change.service).collect();
    let own = response
        .into_inner()
        .routes
        .into_iter()
        .filter(|summary| services.contains(&summary.service));
    let warnings = own.filter_map(|summary| {
        let (route, error) = (
            HttpRoute::try_from(summary.route?).ok()?,
            summary.certificate?.error,
        );
        let secret = route.tls.secret().filter(|_| !error.is_empty())?;
        Some(format!("route {route}: secret {secret}: {error}"))
    });
    print_warnings(&warnings.collect::<Vec<_>>());
}
