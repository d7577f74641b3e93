//! `shoal route …`: lists routes, and repeats or forces orders of certificates.
//!
//! Routes belong to services, so `service create`, `service update` and `stack deploy` change them.

use super::{Client, now, request_id, service::print_warnings};
use crate::{
    connect::Connection,
    output::{ListArgs, print},
    response::rpc_error,
    view::route::listing,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use shoal_core::model::HttpRoute;
use std::{collections::BTreeSet, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum RouteCommand {
    /// List routes
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Replace a host's certificate and key now, and wait for the new ones
    Renew {
        /// Host name
        host: String,
    },
    /// Repeat failed orders of certificates now
    Retry {
        /// Host name (default: all hosts)
        host: Option<String>,
    },
}

pub(crate) async fn run(client: &Client, command: RouteCommand) -> Result<()> {
    let connection = client.connect().await?;
    let mut routing = connection.routing();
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
        RouteCommand::Renew { host } => renew(&connection, &host.to_ascii_lowercase()).await,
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

/// Requests an order and waits for its result. The leader limits the time that an order takes.
async fn renew(connection: &Connection, host: &str) -> Result<()> {
    let state = async || {
        let list = connection
            .routing()
            .list_routes(v1::ListRoutesRequest {})
            .await
            .map_err(rpc_error)?
            .into_inner();
        ensure!(
            list.settings.is_some_and(|it| !it.acme.is_empty()),
            "the cluster has no ACME server"
        );
        let found = list
            .routes
            .into_iter()
            .chain(list.dashboard)
            .find(|it| it.route.as_ref().is_some_and(|it| it.host == host));
        Ok(found
            .with_context(|| format!("no route has the host {host:?}"))?
            .certificate
            .unwrap_or_default())
    };
    let request = v1::RetryOrdersRequest {
        host: Some(host.to_owned()),
        request_id: request_id(),
    };
    connection
        .routing()
        .renew_certificate(request)
        .await
        .map_err(rpc_error)?;
    loop {
        let now = state().await?;
        // The request has set the time of the next attempt to 0, and the end of an order sets it again.
        ensure!(
            now.next_attempt == 0 || now.error.is_empty(),
            "the order has failed, and will be repeated: {}",
            crate::output::one_line(&now.error)
        );
        if now.next_attempt != 0 && now.order.is_none() {
            return print(&format!("{host} has a new certificate.\n"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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
        let route = HttpRoute::try_from(summary.route?).ok()?;
        let error = summary.certificate?.error;
        if error.is_empty() {
            return None;
        }
        let secret = route.tls.secret()?;
        Some(format!("route {route}: secret {secret}: {error}"))
    });
    print_warnings(&warnings.collect::<Vec<_>>());
}
