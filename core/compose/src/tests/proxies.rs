//! Tests which stacks get the warning about a proxy that sees one node.

use crate::tests::load_text;
use shoal_core::review::{Finding, proxies};

const SOCKET: &str = "volumes: ['/var/run/docker.sock:/tmp/docker.sock:ro']";
const TRAEFIK: &str = "image: x, command: [--providers.docker]";
const LABELS: &str = "labels: [traefik.enable=true]";

fn warnings(proxy: &str, web: &str) -> Vec<String> {
    let loaded = load_text(&format!(
        "services: {{edge: {{{SOCKET}, {proxy}}}, web: {{image: x, {web}}}}}"
    ));
    assert!(loaded.stack.is_some(), "{:?}", loaded.diagnostics);
    let services = loaded.stack.unwrap().services;
    Finding::messages(proxies::among(
        &Vec::from_iter(&services),
        &services.keys().collect(),
    ))
}

fn placed(keys: &str, constraint: &str) -> String {
    format!("{keys}, deploy: {{placement: {{constraints: ['{constraint}']}}}}")
}

#[test]
fn warns_with_the_remedy() {
    let on = |constraint, other| (placed(TRAEFIK, constraint), placed(LABELS, other));
    let pair = |proxy: &str, web: &str| (proxy.to_owned(), web.to_owned());
    for ((proxy, web), remedy) in [
        (pair(TRAEFIK, LABELS), "--traefik-labels"),
        (pair("image: socket-proxy", LABELS), "--traefik-labels"),
        (
            pair("image: traefik, deploy: {mode: global}", LABELS),
            "--traefik-labels",
        ),
        (
            pair(
                "image: x, command: [--providers.swarm, --providers.docker]",
                LABELS,
            ),
            "--traefik-labels",
        ),
        (on("node.role==manager", "node.role==manager"), "--traefik-labels"),
        (on("node.hostname==a", "node.hostname==b"), "--traefik-labels"),
        (pair("image: x", "labels: {caddy_0: a.test}"), "x-shoal.routes"),
        (
            pair("image: nginx-proxy", "environment: [VIRTUAL_HOST=a.test]"),
            "x-shoal.routes",
        ),
    ] {
        let found = warnings(&proxy, &web);
        assert_eq!(found.len(), 1, "{proxy} {web}");
        assert!(
            found[0].starts_with("edge ") && found[0].contains(" of web "),
            "{found:?}"
        );
        assert!(found[0].contains(remedy), "{found:?}");
    }
}

#[test]
fn accepts_files_that_work_on_several_nodes() {
    let pair = |proxy: &str, web: &str| (proxy.to_owned(), web.to_owned());
    for (proxy, web) in [
        pair(TRAEFIK, "labels: [traefik.enable=false]"),
        pair(&format!("{TRAEFIK}, {LABELS}"), "labels: [a=b]"),
        pair("image: traefik", "deploy: {labels: [traefik.enable=true]}"),
        pair(
            "image: traefik, environment: [TRAEFIK_PROVIDERS_SWARM=true]",
            LABELS,
        ),
        pair(
            "image: traefik, command: --providers.docker.swarmMode=true",
            LABELS,
        ),
        pair("image: containrrr/watchtower", LABELS),
        pair("image: caddy", "deploy: {labels: {caddy: a.test}}"),
        pair(TRAEFIK, &format!("{LABELS}, deploy: {{mode: global}}")),
        pair(
            TRAEFIK,
            &format!("{LABELS}, x-shoal: {{placement: {{near: [edge]}}}}"),
        ),
        pair(
            TRAEFIK,
            &format!("{LABELS}, x-shoal: {{routes: [{{host: a.test, port: 80}}]}}"),
        ),
        (
            placed(TRAEFIK, "node.hostname == a"),
            placed(LABELS, "node.hostname==a"),
        ),
        (
            placed(TRAEFIK, "node.labels.edge==1"),
            placed(LABELS, "node.labels.edge==1"),
        ),
    ] {
        assert_eq!(warnings(&proxy, &web), [""; 0], "{proxy} {web}");
    }
}
