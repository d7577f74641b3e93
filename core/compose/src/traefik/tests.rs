//! Loads files with Traefik's labels or with routes.

use crate::{FileError, Files, Loaded, Options, SourceFile, load};
use shoal_core::model::{HttpRoute, syntax::route::parse_route};

const USER: &str = "ann:$apr1$salt$0123456789012345678901";

struct NoFiles;

impl Files for NoFiles {
    fn read(&mut self, _path: &str) -> Result<Vec<u8>, FileError> {
        Err(FileError::NotFound)
    }
}

fn load_text(text: &str, traefik_labels: bool) -> Loaded {
    let files = vec![SourceFile {
        name: "compose.yaml".to_owned(),
        bytes: text.into(),
    }];
    load(
        &Options {
            files,
            name: Some("shop".to_owned()),
            traefik_labels,
            ..Options::default()
        },
        &mut NoFiles,
    )
}

/// Loads a service with a router `web` and these further labels, which lack the prefix `traefik.http.`.
fn with_labels(labels: &[&str]) -> Loaded {
    let base = [
        "routers.web.rule=Host(`a.test`) && PathPrefix(`/api`)",
        "services.web.loadBalancer.server.port=80",
    ];
    let labels = Vec::from_iter(
        base.iter()
            .chain(labels)
            .map(|it| format!("traefik.http.{}", it.replace('$', "$$"))),
    );
    load_text(
        &format!("services: {{web: {{image: x, deploy: {{labels: {labels:?}}}}}}}"),
        true,
    )
}

fn routes(loaded: &Loaded) -> &[HttpRoute] {
    assert!(loaded.stack.is_some(), "{:?}", loaded.diagnostics);
    &loaded.stack.as_ref().unwrap().services["web"].routing.routes
}

fn assert_refused(loaded: &Loaded, phrase: &str) {
    let is_named = loaded
        .diagnostics
        .iter()
        .any(|it| it.to_string().contains(phrase));
    assert!(
        loaded.stack.is_none() && is_named,
        "{phrase}: {:?}",
        loaded.diagnostics
    );
}

#[test]
fn common_labels_become_a_route_that_the_printed_file_keeps() {
    let loaded = with_labels(&[
        "routers.plain.rule=Host(`a.test`)",
        "routers.plain.entrypoints=web",
        "routers.plain.middlewares=secure",
        "middlewares.secure.redirectscheme.scheme=https",
        "routers.web.tls.certresolver=le",
        "routers.web.middlewares=both@swarm",
        "middlewares.both.chain.middlewares=login, strip",
        &format!("middlewares.login.basicAuth.users={USER}"),
        "middlewares.strip.stripprefix.prefixes=/api",
        "services.web.loadbalancer.sticky.cookie=true",
    ]);
    let expected = [parse_route(&format!(
        "a.test/api*:80,sticky,strip_path,basic_auth_users={USER}"
    ))
    .unwrap()];
    assert_eq!(routes(&loaded), expected);
    assert_eq!(routes(&load_text(&loaded.merged, false)), expected);
    assert_eq!(
        routes(&with_labels(&["routers.web.entrypoints=web"])),
        [parse_route("a.test/api*:80,tls=off").unwrap()]
    );
}

#[test]
fn no_restriction_is_dropped() {
    for (label, phrase) in [
        ("routers.web.middlewares=sso@file", "sso@file is not defined"),
        ("routers.web.tls.options=mtls", "tls.options"),
        ("routers.web.entrypoints=vpn", "vpn"),
        ("routers.web.priority=high", "priority"),
        ("routers.web.middleware=login", "middleware cannot"),
        ("router.web.middlewares=login", "traefik.http.router.web"),
        ("routers.other.rule=Host(`b`) && ClientIP(`::1`)", "ClientIP"),
    ] {
        assert_refused(&with_labels(&[label]), phrase);
    }
    for (option, phrase) in [
        ("ipallowlist.ipstrategy.depth=1", "ipallowlist"),
        ("ipallowlist.sourcerange=", "allow is empty"),
        ("headers.allowedhosts=a", "allowedhosts"),
        ("basicauth.usersfile=/users", "usersfile"),
        ("basicauth.users=", "basic_auth_users is empty"),
        ("basicauth.realm=x", "realm"),
        ("forwardauth.address=", "forward_auth is empty"),
        ("chain.middlewares=m", "chain.middlewares"),
    ] {
        assert_refused(
            &with_labels(&["routers.web.middlewares=m", &format!("middlewares.m.{option}")]),
            phrase,
        );
    }
    let login = format!("middlewares.m.basicauth.users={USER}");
    let twin = "routers.z.rule=Host(`a.test`) && PathPrefix(`/api`)";
    assert_refused(
        &with_labels(&["routers.web.middlewares=m", &login, twin]),
        "with other settings",
    );
}

#[test]
fn invalid_settings_under_x_shoal_are_refused() {
    for (settings, phrase) in [
        ("routes: [a.test]", "x-shoal.routes[0]"),
        (
            r#"routes: [{host: a, port: 80, response_headers: {A: "b\r\nC: d"}}]"#,
            "line break",
        ),
        ("routes: ['a:80,rate_limit=0/s']", "expected a rate"),
        ("routes: [a.test/x/../y:80]", "expected a path"),
        (
            "routes: [{host: a, port: 80, basic_auth: '${UNSET:-}'}]",
            "basic_auth is empty",
        ),
        (
            "routes: [{host: a, port: 80, tls: 'secret:cert'}]",
            "not declared",
        ),
        ("health: {tcp: 1, path: /}", "expected {http"),
        ("canary: {weight: 10}", "has no route"),
    ] {
        assert_refused(
            &load_text(
                &format!("services: {{web: {{image: x, x-shoal: {{{settings}}}}}}}"),
                false,
            ),
            phrase,
        );
    }
}

#[test]
fn the_flags_of_traefik_and_supplied_middleware_apply() {
    let file = "
x-shoal: {traefik: {middlewares: {office: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}}}
services:
  proxy: {image: 'traefik:3', command: '--entrypoints.edge.address=:443 --entrypoints.edge.http.middlewares=office@file'}
  web: {image: x, expose: [80], labels: [traefik.enable=1, 'traefik.http.routers.a.rule=Host(`a`)', traefik.http.routers.a.entrypoints=edge]}
  hidden: {image: x, expose: [80], labels: ['traefik.http.routers.b.rule=Host(`b`)']}";
    let loaded = load_text(file, false);
    assert_eq!(routes(&loaded), [parse_route("a:80,allow=10.0.0.0/8").unwrap()]);
    assert_eq!(loaded.stack.unwrap().services["hidden"].routing.routes, []);
    assert_refused(
        &load_text(&file.replace("=:443", "=10.0.0.1:443"), false),
        "may be private",
    );
}
