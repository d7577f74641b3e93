//! Prints the addresses at which a stack can be reached.

use crate::{
    commands::service::list_services,
    connect::Connection,
    output::{one_line, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{HttpRoute, Protocol, RoutingSettings};
use std::net::SocketAddr;

pub(super) async fn print_urls(connection: &Connection, stack: &str, is_local: bool) -> Result<()> {
    let settings = connection
        .routing()
        .list_routes(v1::ListRoutesRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner()
        .settings;
    let settings: RoutingSettings = settings.map(TryInto::try_into).transpose()?.unwrap_or_default();
    for service in list_services(connection, stack.to_owned())
        .await?
        .into_iter()
        .map(|it| it.service)
    {
        let routes = service
            .spec
            .routing
            .routes
            .iter()
            .filter(|it| it.redirect.is_none())
            .map(|it| url(it, &settings));
        let ports = service
            .endpoint
            .ports
            .iter()
            .filter(|it| it.protocol == Protocol::Tcp && it.published != 0);
        let ports = ports.map(|it| match it.host_ip.filter(|it| !it.is_unspecified()) {
            Some(address) => SocketAddr::new(address, it.published).to_string(),
            None if is_local => format!("localhost:{}", it.published),
            None => format!("port {} of the nodes", it.published),
        });
        routes
            .chain(ports)
            .try_for_each(|it| print(&format!("{}: {}\n", service.spec.name, one_line(&it))))?;
    }
    Ok(())
}

fn url(route: &HttpRoute, settings: &RoutingSettings) -> String {
    let (scheme, port, usual) = if route.requires_https() {
        ("https", settings.https_port, 443)
    } else {
        ("http", settings.http_port, 80)
    };
    let port = if port == usual {
        String::new()
    } else {
        format!(":{port}")
    };
    format!("{scheme}://{}{port}{}", route.host, route.path)
}
