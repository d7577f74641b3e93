//! Sends the same requests to Traefik and to the translation of its labels, for generated routers.

use super::{Background, shoal, wait_for};
use anyhow::{Result, ensure};
use serde_json::json;
use shoal_tests::{Dice, Host, Netns, client, skips_without};
use std::process::Stdio;

const SITES: usize = 20;

/// The password is `word`.
const COMMON: [&str; 5] = [
    "middlewares.auth.basicauth.users=user:$$apr1$$salt$$MVjX33ozsQ7p7OnljxODO1",
    "middlewares.office.ipallowlist.sourcerange=127.0.0.2",
    "middlewares.both.chain.middlewares=office,auth",
    "middlewares.secure.redirectscheme.scheme=https",
    "services.web.loadbalancer.server.port=8000",
];
const MATCHERS: [&str; 8] = [
    "",
    "",
    " && PathPrefix(`/a`)",
    " && PathPrefix(`/a/`)",
    " && PathPrefix(`/ab`)",
    " && Path(`/a`)",
    " && PathPrefix(`/a/b`)",
    " && (Path(`/a/b`) || PathPrefix(`/c`))",
];
const PATHS: [&str; 15] = [
    "", "a", "a/", "ab", "a.php", "a/b", "a/bc", "a/b/", "c", "A", "/a", "%61", "a//b", "c/../a", "a;x/b",
];

/// Returns the labels of one host's routers. Each names itself in the responses that its middleware has let through.
fn site(dice: &mut Dice, site: usize) -> Vec<String> {
    let mut labels = Vec::new();
    for index in 0..2 + dice.roll(3) {
        let name = format!("s{site}r{index}");
        let mut pick = |all: &[&'static str]| all[dice.roll(all.len())];
        let entry = pick(&[
            "tls=true entrypoints=websecure",
            "tls=true",
            "tls=true",
            "entrypoints=web",
            "service=web",
        ]);
        let options = [
            format!("rule=Host(`s{site}.test`){}", pick(&MATCHERS)),
            format!("priority={}", pick(&["0", "0", "0", "1", "30", "100"])),
            format!(
                "middlewares={}{name}",
                pick(&["", "", "auth,", "office,", "both,", "secure,"])
            ),
        ];
        labels.extend(
            options
                .iter()
                .map(String::as_str)
                .chain(entry.split(' '))
                .map(|it| format!("routers.{name}.{it}")),
        );
        labels.push(format!(
            "middlewares.{name}.headers.customresponseheaders.x-router={name}"
        ));
    }
    labels
}

fn write_file(host: &Host, labels: &[String]) -> Result<()> {
    let labels = Vec::from_iter(
        labels
            .iter()
            .map(String::as_str)
            .chain(COMMON)
            .map(|it| format!("traefik.http.{it}")),
    );
    let web = json!({
        "image": "busybox:1", "command": "httpd -f -p 8000", "stop_signal": "SIGKILL",
        "deploy": {"labels": labels, "update_config": {"monitor": "1ms"}},
    });
    host.write_file("/srv/compose.yaml", json!({"services": {"web": web}}).to_string())
}

/// Returns, for each path, the router that has passed the request to the service.
fn routers(net: &Netns, url: &str, port: u16, flags: &str) -> Result<Vec<Option<String>>> {
    let format = "-o /dev/null -w %{http_code},%header{x-router}\\n";
    let args = format!(
        "-sSk --path-as-is --noproxy * --connect-to ::127.0.0.1:{port} {format} {flags} {url}/{{{}}}",
        PATHS.join(",")
    );
    let is_passed = |(status, router): &(&str, &str)| {
        !router.is_empty() && !["301", "400", "401", "403"].contains(status)
    };
    Ok(net
        .run("curl", &args)?
        .lines()
        .map(|it| Some(it.split_once(',').filter(is_passed)?.1.to_owned()))
        .collect())
}

/// Returns whether a router has a redirect to HTTPS and no entry points. With TLS on an entry point, Traefik lets everyone
/// through it there, while Shoal uses the router that is meant for HTTPS.
fn only_redirects(labels: &[String], router: &str) -> bool {
    labels.contains(&format!("routers.{router}.middlewares=secure,{router}"))
        && labels.contains(&format!("routers.{router}.service=web"))
}

/// Generates the labels of sites until Shoal has accepted enough of them.
fn translatable_sites(host: &Host, seed: u64) -> Result<Vec<Vec<String>>> {
    let mut dice = Dice::new(seed);
    let mut sites = Vec::new();
    while sites.len() < SITES {
        let labels = site(&mut dice, sites.len());
        write_file(host, &labels)?;
        match shoal(host, "stack config --traefik-labels -c /srv/compose.yaml") {
            Ok(_) => sites.push(labels),
            Err(error) => ensure!(error.to_string().contains("Traefik labels: router"), "{error}"),
        }
    }
    Ok(sites)
}

#[test]
fn a_translation_lets_no_request_through_that_traefik_stops() -> Result<()> {
    if skips_without("traefik")? {
        return Ok(());
    }
    let mut host = Host::with_busybox("traefik")?;
    host.set_daemon_args(&["--docker-read-api"]);
    host.restart_daemon()?;
    let seed: u64 = std::env::var("SHOAL_SEED").map_or(Ok(1), |it| it.parse())?;
    let sites = translatable_sites(&host, seed)?;
    write_file(&host, &sites.concat())?;
    shoal(&host, "stack deploy --traefik-labels -c /srv/compose.yaml app")?;
    // The stack remembers the flag.
    shoal(&host, "stack deploy -c /srv/compose.yaml app")?;
    let mut command = host.command(client("traefik/conda/bin/traefik", "traefik"));
    command.stdout(Stdio::null()).args([
        "--global.checknewversion=false",
        "--entrypoints.web.address=:81",
        "--entrypoints.websecure.address=:444",
        "--providers.swarm.endpoint=unix:///run/shoal/docker-read.sock",
    ]);
    command.args(
        seed.is_multiple_of(2)
            .then_some("--entrypoints.websecure.http.tls=true"),
    );
    let traefik = Background(command.spawn()?);
    let net = host.net()?;
    let clients = [
        "--interface 127.0.0.2 -u user:word",
        "--interface 127.0.0.2",
        "-u user:word",
        "-u user:wrong",
    ];
    for port in [443, 444] {
        wait_for("Some", || {
            Ok(format!(
                "{:?}",
                routers(&net, "https://s[0-9].test", port, clients[0])?
            ))
        })?;
    }
    let mut passed = 0;
    let mut stopped = 0;
    for (index, labels) in sites.iter().enumerate() {
        for flags in clients {
            let ask =
                |scheme: &str, port: u16| routers(&net, &format!("{scheme}://s{index}.test"), port, flags);
            let all = [
                ask("http", 80)?,
                ask("https", 443)?,
                ask("http", 81)?,
                ask("https", 444)?,
                // A router without TLS and without entry points is open on every port.
                ask("http", 444)?,
            ];
            for (position, path) in PATHS.iter().enumerate() {
                let found @ [plain, secure, their_plain, their_secure, their_other] =
                    all.each_ref().map(|it| it[position].as_deref());
                ensure!(
                    [None, their_plain].contains(&plain)
                        && ([None, their_plain, their_secure, their_other].contains(&secure)
                            || their_secure.is_some_and(|it| only_redirects(labels, it))),
                    "/{path} with {flags}: {found:?} for {labels:#?}"
                );
                passed += usize::from(plain.or(secure).is_some());
                stopped += usize::from(their_plain.or(their_secure).is_none());
            }
        }
    }
    ensure!(
        passed.min(stopped) > 10 * SITES,
        "{passed} passed, {stopped} stopped"
    );
    drop(traefik);
    host.finish()
}
