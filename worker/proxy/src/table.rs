//! The routes by host and path.
//!
//! A table is immutable. Its successor takes over the pools, certificates and counters that still apply, so a
//! change does not touch the connections of other routes.

use crate::{basic_auth::Users, metrics::RouteMetrics, pages::Pages, pool::Pool, tls::Certificate};
use http::HeaderName;
use shoal_core::{
    model::{ANY_HOST, HttpRoute, RouteProtocol, ServiceId, syntax::route::HttpUrl},
    routing::routes::{ProxyConfig, auth_target, certificate_key, dashboard_route, secret_key},
};
use shoal_http_protocol::RoutedService;
use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// The longest silence during a request, unless its route sets another.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

type PoolKey = (ServiceId, u16, RouteProtocol);

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) config: Arc<ProxyConfig>,
    pub(crate) services: Vec<Arc<RoutedService>>,
    pub(crate) pools: HashMap<PoolKey, Arc<Pool>>,
    sites: HashMap<String, Site>,
    /// Notified when a request finds no task, so that a service can be scaled up from zero.
    pub(crate) starved: Arc<Notify>,
}

/// The routes of one host.
pub(crate) struct Site {
    /// Never empty. The longest path comes first.
    routes: Vec<Arc<Route>>,
    pub(crate) certificate: Arc<Certificate>,
}

#[derive(Default)]
pub(crate) struct Route {
    pub(crate) spec: HttpRoute,
    pub(crate) service: String,
    pub(crate) is_dashboard: bool,
    /// `None` for a redirect and for the dashboard.
    pub(crate) pool: Option<Arc<Pool>>,
    /// `None` without basic authentication, and until its secret has arrived.
    pub(crate) users: Option<Arc<Users>>,
    /// `None` without forward authentication, and if that service has no route.
    pub(crate) auth_pool: Option<Arc<Pool>>,
    /// The `auth_headers` of all routes of the service. Its tasks trust them, so no client may send them.
    pub(crate) reserved_headers: Arc<[HeaderName]>,
    pub(crate) metrics: Arc<RouteMetrics>,
    pub(crate) pages: Pages,
}

impl Table {
    pub(crate) fn build(old: &Self, config: Arc<ProxyConfig>, services: Vec<Arc<RoutedService>>) -> Self {
        let mut table = Self {
            config,
            pools: pools(old, &services),
            services: services.clone(),
            sites: HashMap::new(),
            starved: Arc::clone(&old.starved),
        };
        let old_routes: HashMap<_, _> = old.routes().map(|it| (it.spec.key(), it)).collect();
        let mut auth_pools = HashMap::new();
        let mut pages = HashMap::new();
        let served = if table.config.omits_routes {
            &[]
        } else {
            services.as_slice()
        };
        for service in served {
            let reserved: BTreeSet<_> = service
                .routes
                .iter()
                .flat_map(|spec| &spec.auth_headers)
                .collect();
            let reserved: Arc<[_]> = reserved.iter().filter_map(|name| name.parse().ok()).collect();
            for spec in &service.routes {
                let before = old_routes.get(&spec.key());
                let route = Route {
                    spec: spec.clone(),
                    service: service.name.clone(),
                    is_dashboard: false,
                    pool: table.pools.get(&pool_key(service, spec)).cloned(),
                    users: table.users(spec, before.and_then(|it| it.users.as_ref())),
                    auth_pool: auth_pools
                        .entry(&spec.forward_auth)
                        .or_insert_with(|| table.auth_pool(spec))
                        .clone(),
                    reserved_headers: Arc::clone(&reserved),
                    pages: Pages::new(&table.config, &service.id, spec, &mut pages),
                    metrics: before.map(|it| Arc::clone(&it.metrics)).unwrap_or_default(),
                };
                let new_site = || Site {
                    routes: Vec::new(),
                    certificate: certificate(old, &table.config, spec),
                };
                table
                    .sites
                    .entry(spec.host.clone())
                    .or_insert_with(new_site)
                    .routes
                    .push(Arc::new(route));
            }
        }
        for site in table.sites.values_mut() {
            site.routes.sort_by_key(|route| Reverse(route.spec.specificity()));
        }
        if !table.config.dashboard_host.is_empty() {
            table.sites.insert(
                table.config.dashboard_host.clone(),
                dashboard_site(old, &table.config),
            );
        }
        table
    }

    /// Finds a lower-case host name, or else the wildcard for its first label, or else the default.
    pub(crate) fn site(&self, host: &str) -> Option<&Site> {
        self.sites
            .get(host)
            .or_else(|| self.sites.get(&format!("*.{}", host.split_once('.')?.1)))
            .or_else(|| self.sites.get(ANY_HOST))
    }

    /// Returns the site for a TLS client that names no host, as none does for an address. Behind NAT, `local` is another address.
    pub(crate) fn unnamed_site(&self, local: Option<IpAddr>) -> Option<&Site> {
        let any_address = || {
            self.sites
                .iter()
                .filter(|(host, _)| host.parse::<IpAddr>().is_ok())
                .min_by_key(|it| it.0)
                .map(|it| it.1)
        };
        local
            .and_then(|it| self.sites.get(&it.to_canonical().to_string()))
            .or_else(any_address)
            .or_else(|| self.sites.get(ANY_HOST))
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.sites.values().flat_map(|site| &site.routes)
    }

    /// Returns the pool that serves all routes which `pool` served in `old`, if they still lead to the same service.
    pub(crate) fn successor(&self, old: &Self, pool: &Arc<Pool>) -> Option<Arc<Pool>> {
        let is_same = |it: Option<&Arc<Pool>>, pool: &Arc<Pool>| it.is_some_and(|it| Arc::ptr_eq(it, pool));
        let served = old.routes().filter(|route| is_same(route.pool.as_ref(), pool));
        let mut successors = served.map(|old| {
            let mut routes = self.sites.get(&old.spec.host)?.routes.iter();
            let route = routes.find(|it| it.spec.key() == old.spec.key() && it.service == old.service)?;
            route.pool.as_ref()
        });
        let first = successors.next()??;
        successors.all(|it| is_same(it, first)).then(|| Arc::clone(first))
    }

    fn users(&self, spec: &HttpRoute, before: Option<&Arc<Users>>) -> Option<Arc<Users>> {
        let mut file = spec.has_basic_auth().then(|| spec.basic_auth_users.join("\n"))?;
        if let Some(name) = &spec.basic_auth {
            file.extend(["\n", &self.config.credentials.get(&secret_key(name))?.0]);
        }
        before
            .filter(|users| users.file == file)
            .cloned()
            .or_else(|| Users::parse(file).map(Arc::new))
    }

    fn auth_pool(&self, spec: &HttpRoute) -> Option<Arc<Pool>> {
        let url = HttpUrl::parse(spec.forward_auth.as_ref()?)?;
        let candidates = self.services.iter().flat_map(|service| {
            service
                .routes
                .iter()
                .map(move |route| (service.name.as_str(), route, (service, route)))
        });
        let (service, route) = auth_target(&url, candidates)?;
        self.pools.get(&pool_key(service, route)).cloned()
    }
}

impl Site {
    /// Returns a route for the settings that all of them share: the host and `tls`.
    pub(crate) fn first(&self) -> &HttpRoute {
        &self.routes[0].spec
    }

    pub(crate) fn has_paths(&self) -> bool {
        !self.first().path.is_empty()
    }

    pub(crate) fn route(&self, path: &str) -> Option<&Arc<Route>> {
        self.routes.iter().find(|route| route.spec.covers(path))
    }

    /// Returns the routes that take precedence over `route`.
    pub(crate) fn routes_before(&self, route: &Arc<Route>) -> impl Iterator<Item = &HttpRoute> {
        self.routes
            .iter()
            .take_while(move |it| !Arc::ptr_eq(it, route))
            .map(|it| &it.spec)
    }
}

impl Route {
    pub(crate) fn timeout(&self) -> Duration {
        self.spec.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }
}

fn pool_key(service: &RoutedService, route: &HttpRoute) -> PoolKey {
    (service.id.clone(), route.port, route.protocol)
}

fn pools(old: &Table, services: &[Arc<RoutedService>]) -> HashMap<PoolKey, Arc<Pool>> {
    let mut pools = HashMap::new();
    for service in services {
        for route in service.routes.iter().filter(|route| route.port != 0) {
            pools.entry(pool_key(service, route)).or_insert_with_key(|key| {
                let pool = old
                    .pools
                    .get(key)
                    .cloned()
                    .unwrap_or_else(|| Arc::new(Pool::new(&service.id, route, Arc::clone(&old.starved))));
                pool.update(service);
                pool
            });
        }
    }
    pools
}

/// Returns the dashboard's site. Workers have it too, so that no wildcard route matches its host.
fn dashboard_site(old: &Table, config: &ProxyConfig) -> Site {
    let spec = dashboard_route(&config.dashboard_host);
    let before = old
        .sites
        .get(&spec.host)
        .map(|site| &site.routes[0])
        .filter(|route| route.is_dashboard);
    // Neither a route's key nor, after a demotion, the dashboard's may be carried over.
    let certificate = if before.is_some() && old.config.serves_dashboard == config.serves_dashboard {
        certificate(old, config, &spec)
    } else {
        certificate(&Table::default(), config, &spec)
    };
    let route = before.cloned().unwrap_or_else(|| {
        Arc::new(Route {
            spec,
            is_dashboard: true,
            ..Route::default()
        })
    });
    Site {
        routes: vec![route],
        certificate,
    }
}

/// Returns a host's chain and key. Until its own are issued, those of its wildcard serve.
fn pem_of<'a>(config: &'a ProxyConfig, spec: &HttpRoute) -> Option<&'a shoal_core::model::SecretText> {
    config.credentials.get(&certificate_key(spec)).or_else(|| {
        if spec.host == config.dashboard_host {
            return None;
        }
        let host = format!("*.{}", spec.host.split_once('.')?.1);
        config.credentials.get(&certificate_key(&HttpRoute {
            host,
            ..HttpRoute::default()
        }))
    })
}

/// Returns a host's certificate. The previous one stays while the new one is missing or unusable.
fn certificate(old: &Table, config: &ProxyConfig, spec: &HttpRoute) -> Arc<Certificate> {
    let site = old.sites.get(&spec.host);
    let before = site.and_then(|site| pem_of(&old.config, site.first()));
    if let Some(pem) = pem_of(config, spec).filter(|pem| Some(*pem) != before) {
        match Certificate::parse(&pem.0) {
            Ok(certificate) => return Arc::new(certificate),
            Err(error) => tracing::warn!(host = spec.host, %error, "cannot use a certificate"),
        }
    }
    site.map(|site| Arc::clone(&site.certificate)).unwrap_or_default()
}
