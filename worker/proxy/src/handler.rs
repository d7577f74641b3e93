//! Decides about one request: finds its route, and then redirects, authenticates or forwards it.

use crate::{
    access_log::Entry,
    body::{Content, Refusal, RequestBody, ResponseBody, text_response},
    client::Client,
    compression::{self, Encoded},
    dashboard,
    early_response::ClientBody,
    exchange::Exchange,
    headers::{self, Authority, Origin},
    limits, pages, path,
    table::{Route, Table},
    upstream,
};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header, request::Parts};
use http_body::Body as _;
use http_body_util::Either;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use shoal_core::{
    model::{HttpRoute, syntax::route::HttpUrl},
    routing::routes::ProxyConfig,
};
use std::{borrow::Cow, convert::Infallible, ops::ControlFlow, sync::Arc};

const BAD_URL: Refusal = Refusal(StatusCode::BAD_REQUEST, "the URL is invalid");
const NOT_LOCAL: Refusal = Refusal(
    StatusCode::FORBIDDEN,
    "a route for localhost answers only its own machine",
);
const NO_AUTHENTICATION: Refusal = Refusal(
    StatusCode::SERVICE_UNAVAILABLE,
    "the route's authentication is not available",
);

type Outcome = Result<Response<Content>, Refusal>;

/// The result of matching a request.
struct Target {
    route: Arc<Route>,
    authority: Authority,
    origin: Origin,
}

pub(crate) async fn handle(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Result<Response<Encoded>, Infallible> {
    let (mut head, body) = request.into_parts();
    let body = ClientBody::new(body, &head.headers);
    let is_http1 = head.version < Version::HTTP_2;
    let upgraded = head.extensions.remove::<OnUpgrade>();
    let mut exchange = Exchange::begin(client);
    let matched = find_target(&exchange.client.proxy.table(), &mut exchange, &mut head);
    let compresses =
        exchange.route.as_ref().is_some_and(|it| it.spec.options.compress) && head.method != Method::HEAD;
    let encodings = compresses.then(|| {
        head.headers
            .get(header::ACCEPT_ENCODING)
            .cloned()
            .unwrap_or(HeaderValue::from_static("identity"))
    });
    let outcome = match matched {
        Ok(ControlFlow::Continue(target)) => serve(&mut exchange, &target, head, body).await,
        Ok(ControlFlow::Break(response)) => Ok(response),
        Err(refusal) => Err(refusal),
    };
    exchange.error = outcome.as_ref().err().map(|refusal| refusal.1).or(exchange.error);
    let mut response = outcome.unwrap_or_else(|refusal| match &exchange.route {
        Some(route) => route.pages.refuse(refusal),
        None => refusal.into_response(),
    });
    if let Some(route) = &exchange.route {
        headers::edit(response.headers_mut(), &route.spec.options.response_headers);
    }
    exchange.begin_response(response.status().as_u16());
    if let Some(upgraded) = upgraded
        && response.status() == StatusCode::SWITCHING_PROTOCOLS
    {
        tokio::spawn(upstream::tunnel(
            exchange,
            upgraded,
            hyper::upgrade::on(&mut response),
        ));
        return Ok(response.map(|content| {
            Either::Left(ResponseBody {
                content,
                exchange: None,
            })
        }));
    }
    if is_http1 && exchange.client.closing.is_cancelled() {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let response = response.map(|content| ResponseBody {
        content,
        exchange: Some(exchange),
    });
    Ok(match encodings {
        Some(accepted) => Box::pin(compression::encode(response, accepted)).await,
        None => response.map(Either::Left),
    })
}

/// Finds the request's route and normalises its URL. Answers ACME challenges and redirects to HTTPS.
fn find_target(
    table: &Table,
    exchange: &mut Exchange,
    head: &mut Parts,
) -> Result<ControlFlow<Response<Content>, Target>, Refusal> {
    let settings = &table.config.settings;
    // Load balancers send any Host or none, and would fill the log.
    if !settings.options.health_path.is_empty() && head.uri.path() == settings.options.health_path {
        return Ok(ControlFlow::Break(text_response(
            StatusCode::OK,
            "ok\n".to_owned(),
        )));
    }
    let origin = Origin::of(&head.headers, &exchange.client, settings);
    exchange.entry = settings.access_log.then(|| Entry::new(head, origin.address));
    let authority = Authority::of(head)?;
    headers::check_framing(&head.headers)?;
    if head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
        return Err(BAD_URL);
    }
    head.uri = match (path::resolve_dots(head.uri.path()), head.uri.path_and_query()) {
        (Cow::Borrowed(_), Some(target)) if target.as_str().starts_with('/') => target.clone().into(),
        (path, _) => with_path(&head.uri, &path)?,
    };
    let site = table
        .site(&authority.host)
        .ok_or(Refusal(StatusCode::NOT_FOUND, "no route matches this host"))?;
    if let Some(answer) = challenge_answer(site.first(), head.uri.path(), &table.config) {
        return Ok(ControlFlow::Break(text_response(StatusCode::OK, answer)));
    }
    let route = Arc::clone(path::select(site, head.uri.path())?);
    // Anyone can send such a name, while its users rely on it being private.
    if route.spec.is_local() && !exchange.client.peer.is_local(origin.address) {
        return Err(NOT_LOCAL);
    }
    exchange.set_route(&route);
    if !origin.is_https && route.spec.requires_https() {
        // A client that has reached another port through port 80 is behind something that maps 443 too.
        let is_mapped = authority.port.is_none_or(|port| port == 80) && settings.http_port != 80;
        let port = (!is_mapped).then_some(settings.https_port);
        return redirect(head, &base_url("https", &authority.host, port)).map(ControlFlow::Break);
    }
    Ok(ControlFlow::Continue(Target {
        route,
        authority,
        origin,
    }))
}

async fn serve(exchange: &mut Exchange, target: &Target, mut head: Parts, body: ClientBody) -> Outcome {
    let Target {
        route,
        authority,
        origin,
    } = target;
    let spec = &route.spec;
    let upgrade = headers::upgrade(&head);
    if let Some(refusal) = limits::check(exchange, spec, origin.address, body.size_hint().lower()) {
        return Ok(refusal);
    }
    if let Some(response) = route.pages.maintenance(origin.address) {
        exchange.error = Some(pages::IN_MAINTENANCE.1);
        return Ok(response);
    }
    headers::prepare(
        &mut head.headers,
        &exchange.client,
        *origin,
        authority,
        &route.reserved_headers,
    );
    let mut cookies = Vec::new();
    if spec.has_auth()
        && let Some(denial) = Box::pin(authenticate(exchange, route, &mut head, &mut cookies)).await?
    {
        return Ok(denial);
    }
    if spec.strip_path && !spec.path.is_empty() {
        strip_path(&mut head, &spec.path)?;
    }
    headers::edit(&mut head.headers, &spec.options.request_headers);
    if let Some(protocol) = upgrade {
        headers::set_upgrade(&mut head.headers, protocol);
    }
    if route.is_dashboard {
        return Box::pin(dashboard::send(&exchange.client.proxy, head)).await;
    }
    let Some(pool) = &route.pool else {
        return match spec.redirect.as_deref().unwrap_or_default() {
            url if url.contains("://") => redirect(&head, url),
            host => redirect(&head, &base_url(origin.scheme(), host, authority.port)),
        };
    };
    if route.pages.is_stopped && pool.is_empty() {
        return Err(pages::STOPPED);
    }
    let cookie = spec
        .sticky
        .then(|| headers::cookie(&head.headers, &pool.cookie_name))
        .flatten();
    let request = Request::from_parts(head, RequestBody::new(body, &exchange.client, route));
    let mut response = upstream::send(exchange, pool, cookie.as_deref(), request).await?;
    let chosen = exchange.lease.as_ref().map(|lease| &lease.backend.cookie);
    if spec.sticky
        && chosen != cookie.as_ref()
        && let Some(chosen) = chosen
    {
        let secure = if origin.is_https { "; Secure" } else { "" };
        let cookie = format!(
            "{}={chosen}; Path=/; HttpOnly; SameSite=Lax{secure}",
            pool.cookie_name
        );
        cookies.push(value(&cookie)?);
    }
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

fn strip_path(head: &mut Parts, prefix: &str) -> Result<(), Refusal> {
    let prefix = prefix.trim_end_matches('/');
    let rest = &head.uri.path()[prefix.len()..];
    // With a slash added, `/apiadmin` would reach `/admin` without passing the route for `/api/admin`.
    if !rest.is_empty() && !rest.starts_with('/') {
        return Err(Refusal(StatusCode::NOT_FOUND, "no route matches this path"));
    }
    head.uri = with_path(&head.uri, rest)?;
    head.headers.insert("x-forwarded-prefix", value(prefix)?);
    Ok(())
}

/// Applies the route's authentication. Returns the response of a service that denies the request.
/// `cookies` receives those that its approval sets.
async fn authenticate(
    exchange: &mut Exchange,
    route: &Route,
    head: &mut Parts,
    cookies: &mut Vec<HeaderValue>,
) -> Result<Option<Response<Content>>, Refusal> {
    if route.spec.has_basic_auth() {
        route
            .users
            .as_ref()
            .ok_or(NO_AUTHENTICATION)?
            .check(head.headers.get(header::AUTHORIZATION))
            .await?;
    }
    let Some(url) = &route.spec.forward_auth else {
        return Ok(None);
    };
    let (url, pool) = HttpUrl::parse(url)
        .zip(route.auth_pool.as_ref())
        .ok_or(NO_AUTHENTICATION)?;
    let mut request = Request::get(url.target)
        .body(RequestBody::default())
        .or(Err(NO_AUTHENTICATION))?;
    let fields = request.headers_mut();
    fields.clone_from(&head.headers);
    fields.remove(header::CONTENT_LENGTH);
    fields.insert(header::HOST, value(url.host)?);
    fields.insert("x-forwarded-method", value(head.method.as_str())?);
    fields.insert("x-forwarded-uri", value(&head.uri.to_string())?);
    let response = upstream::send(exchange, pool, None, request).await?;
    if !response.status().is_success() {
        return Ok(Some(response));
    }
    for (name, field) in response.headers() {
        if route.spec.auth_headers.iter().any(|it| name == it.as_str()) {
            if name == header::SET_COOKIE {
                cookies.push(field.clone());
            } else {
                head.headers.append(name, field.clone());
            }
        }
    }
    Ok(None)
}

/// Returns the answer to an HTTP-01 challenge while the cluster has an order open. At other times a task may have one.
fn challenge_answer(route: &HttpRoute, path: &str, config: &ProxyConfig) -> Option<String> {
    let token = path.strip_prefix("/.well-known/acme-challenge/")?;
    let is_token = !token.is_empty()
        && token
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let thumbprint = &config.thumbprint;
    let has_order = config.ordering.as_ref().is_none_or(|it| it.contains(&route.host));
    (is_token && has_order && route.uses_acme() && !thumbprint.is_empty())
        .then(|| format!("{token}.{thumbprint}"))
}

fn redirect(head: &Parts, base: &str) -> Outcome {
    // Only 308 keeps the method, but some old clients follow only 301.
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    let status = if is_read {
        StatusCode::MOVED_PERMANENTLY
    } else {
        StatusCode::PERMANENT_REDIRECT
    };
    let mut response = text_response(status, format!("{status}\n"));
    response
        .headers_mut()
        .insert(header::LOCATION, value(&format!("{base}{}", head.uri))?);
    Ok(response)
}

fn base_url(scheme: &str, host: &str, port: Option<u16>) -> String {
    match (scheme, port) {
        (_, None) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    }
}

/// Returns a relative URL with this path and the query of `uri`.
fn with_path(uri: &Uri, path: &str) -> Result<Uri, Refusal> {
    let path = if path.is_empty() { "/" } else { path };
    let target = uri
        .query()
        .map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    Uri::builder().path_and_query(target).build().or(Err(BAD_URL))
}

fn value(text: &str) -> Result<HeaderValue, Refusal> {
    HeaderValue::from_str(text).or(Err(BAD_URL))
}
