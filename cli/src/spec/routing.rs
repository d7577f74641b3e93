//! The flags for routes, the clients of published ports, canaries, and HTTP and TCP health checks.

use clap::Args;
use shoal_core::model::{
    CanarySpec, HttpRoute, NetworkProbe, PortSource, ServiceSpec,
    syntax::route::{parse_percent, parse_promotion, parse_route},
};

#[derive(Clone, Debug, Default, Args)]
pub(super) struct UpdateRoutes {
    /// Add a route, or replace the one with this host and path: HOST[/PATH]:PORT[,OPTION=VALUE…]
    #[arg(long, value_name = "ROUTE", value_parser = parse_route)]
    route_add: Vec<HttpRoute>,
    /// Remove the route with this HOST[/PATH]
    #[arg(long, value_name = "ROUTE", value_parser = parse_route)]
    route_rm: Vec<HttpRoute>,
    /// Add a subnet to the only ones that published ports accept
    #[arg(long, value_name = "[TARGET=]SUBNET")]
    publish_from_add: Vec<PortSource>,
    /// Remove such a subnet. A port that has none left accepts all clients
    #[arg(long, value_name = "[TARGET=]SUBNET")]
    publish_from_rm: Vec<PortSource>,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct CanaryFlags {
    /// Start each update with this many extra tasks, and wait for their promotion (0 = none)
    #[arg(long, value_name = "NUMBER")]
    canary_replicas: Option<u32>,
    /// Share of the routed requests for the canaries (default: as for other tasks)
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    canary_weight: Option<u32>,
    /// Promote the canaries once they have been healthy for this long (default manual)
    #[arg(long, value_name = "DURATION|manual")]
    canary_promote: Option<String>,
    /// Fail the update if a larger share of the canaries' requests fails
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    canary_max_errors: Option<u32>,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct ProbeFlags {
    /// Check health with an HTTP request, which needs no tool in the image
    #[arg(long, value_name = "[HOST:]PORT[/PATH]", value_parser = parse_http_probe, conflicts_with_all = ["health_tcp", "health_cmd", "no_healthcheck"])]
    health_http: Option<NetworkProbe>,
    /// Check health by connecting to this TCP port
    #[arg(long, value_name = "PORT", conflicts_with_all = ["health_cmd", "no_healthcheck"])]
    health_tcp: Option<u16>,
}

impl UpdateRoutes {
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), String> {
        let sources = &mut spec.routing.publish_from;
        if let Some(unknown) = self.publish_from_rm.iter().find(|it| !sources.contains(it)) {
            return Err(format!("--publish-from-rm: the service does not list {unknown}"));
        }
        sources.retain(|it| !self.publish_from_rm.contains(it) && !self.publish_from_add.contains(it));
        sources.extend(&self.publish_from_add);
        let routes = &mut spec.routing.routes;
        let find =
            |routes: &[HttpRoute], other: &HttpRoute| routes.iter().position(|it| it.key() == other.key());
        for route in &self.route_rm {
            routes.remove(find(routes, route).ok_or_else(|| format!("the service has no route {route}"))?);
        }
        for route in &self.route_add {
            match find(routes, route) {
                Some(index)
                    if (routes[index].has_auth() && !route.has_auth())
                        || (!routes[index].options.allow.is_empty() && route.options.allow.is_empty()) =>
                {
                    return Err(format!(
                        "this would remove the authentication or allow list of {route}; add --route-rm {route} to confirm that"
                    ));
                }
                Some(index) => routes[index] = route.clone(),
                None => routes.push(route.clone()),
            }
        }
        Ok(())
    }
}

impl CanaryFlags {
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), String> {
        let promote = self.canary_promote.as_deref().map(parse_promotion).transpose();
        let promote = promote.map_err(|error| format!("--canary-promote: {error}"))?;
        if promote.is_some()
            || self
                .canary_replicas
                .or(self.canary_weight)
                .or(self.canary_max_errors)
                .is_some()
        {
            let old = spec.routing.canary.unwrap_or_default();
            let canary = CanarySpec {
                replicas: self.canary_replicas.unwrap_or(old.replicas),
                weight: self.canary_weight.or(old.weight),
                promote_after: promote.unwrap_or(old.promote_after),
                max_errors: self.canary_max_errors.or(old.max_errors),
            };
            spec.routing.canary = (canary.replicas > 0).then_some(canary);
        }
        Ok(())
    }
}

impl ProbeFlags {
    /// Applies the flags after the other health flags. A new probe replaces a command, and the reverse.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) {
        let container = &mut spec.task.container;
        let tcp = self.health_tcp.map(|port| NetworkProbe {
            port,
            ..NetworkProbe::default()
        });
        if let Some(probe) = self.health_http.clone().or(tcp) {
            container.probe = Some(probe);
            container.health.iter_mut().for_each(|health| health.test = None);
        } else if container
            .health
            .as_ref()
            .is_some_and(|health| health.test.is_some())
        {
            container.probe = None;
        }
    }
}

fn parse_http_probe(text: &str) -> Result<NetworkProbe, String> {
    let (address, path) = text.find('/').map_or((text, "/"), |at| text.split_at(at));
    let (host, port) = address
        .split_once(':')
        .map_or((None, address), |(host, port)| (Some(host.to_owned()), port));
    let port = port
        .parse()
        .or(Err("expected a port and a path, such as 8000/up"))?;
    Ok(NetworkProbe {
        port,
        path: Some(path.to_owned()),
        host,
    })
}
