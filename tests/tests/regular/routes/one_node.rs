//! A route's life on one node: secrets, ports, metrics, health checks, and the proxy's start and end.

use super::{create_web, curl, fails, self_signed, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, client, until};
use std::{fs, net::TcpListener};

const COMPOSE: &str = "
services:
  web:
    image: busybox:1
    command: sh -c 'echo open >/tmp/index.html; exec httpd -f -p 8000 -h /tmp'
    stop_signal: SIGKILL
    extra_hosts: ['shop.localhost:host-gateway']
    deploy: {update_config: {monitor: 1ms}}
    x-shoal:
      health: {tcp: 8000}
      routes:
        - shop.localhost:8000
        - {host: '*.shop.test', port: 8000, tls: 'secret:certificate', basic_auth: users}
secrets:
  certificate: {file: ./both.pem}
  users: {file: ./users}
";

#[test]
fn a_stack_is_served_with_its_secrets_until_it_is_removed() -> Result<()> {
    let daemon_args = vec!["--metrics-address=127.0.0.1:9323".to_owned()];
    let mut host = Host::new(
        "routes",
        HostOptions {
            daemon_args,
            ..HostOptions::default()
        },
    )?;
    host.start_daemon()?;
    host.load_busybox()?;
    let net = host.net()?;
    let dir = host.dir().display();
    let get = |args: &str| curl(&net, "127.0.0.1", args);
    fs::write(format!("{dir}/compose.yaml"), COMPOSE)?;
    fs::write(
        format!("{dir}/users"),
        "ann:$apr1$U26ln39w$XaWYvHZCJVIv.4.i.BMNU/\r\n",
    )?;
    let mut tasks = Vec::new();
    for _rotation in 0..2 {
        let (certificate, key) = self_signed(&net, "DNS:*.shop.test")?;
        fs::write(format!("{dir}/root.pem"), &certificate)?;
        fs::write(
            format!("{dir}/both.pem"),
            format!("\u{feff}{key}{certificate}").replace('\n', "\r\n"),
        )?;
        shoal(&host, &format!("stack deploy --prune -c {dir}/compose.yaml shop"))?;
        wait_for("open", || {
            get(&format!("--cacert {dir}/root.pem -u ann:pw https://a.shop.test/"))
        })?;
        tasks.push(host.running("shop_web", 1)?);
    }
    ensure!(tasks[0] == tasks[1] && get("-k https://a.shop.test/")?.starts_with("401"));
    fails(&host, "secret rm shop_users", "shop_web")?;
    fails(
        &host,
        &format!("secret update shop_certificate {dir}/root.pem"),
        "private key",
    )?;
    wait_for("secret shop_certificate: valid for", || shoal(&host, "route ls"))?;
    wait_for("open", || {
        host.run_script("shop_web.1", "busybox wget -qO- http://shop.localhost/")
    })?;
    let metrics = get("http://localhost:9323/metrics")?;
    ensure!(
        metrics.contains("shoal_route_requests_total{") && metrics.contains("shoal_certificate_expiry"),
        "{metrics}"
    );

    let docker = client("docker/usr/bin/docker", "docker").display().to_string();
    host.run(
        &docker,
        &format!(
            "-H unix://{}/docker.sock service update -d --label-add a=b shop_web",
            host.run_dir().display()
        ),
    )?;
    wait_for("HealthProbe", || shoal(&host, "service inspect shop_web"))?;
    let proxy = host.only_process("shoal-http")?;
    ensure!(fs::read_to_string(format!("/proc/{proxy}/status"))?.contains("Uid:\t65534"));
    net.run("kill", &format!("-KILL {proxy}"))?;
    wait_for("open", || get("http://shop.localhost/"))?;
    check_foreign_key(&host)?;
    shoal(&host, "stack rm shop")?;
    wait_for_no_proxy(&host)?;
    host.finish()
}

#[test]
fn a_taken_port_and_a_failed_health_check_are_explained() -> Result<()> {
    let host = Host::with_busybox("taken")?;
    let net = host.net()?;
    let _other = net.inside(|| TcpListener::bind("0.0.0.0:80"))??;
    let created = create_web(
        &host,
        "--route web.localhost:8000 --health-http 8000/index.html --health-interval 100ms --health-start-period 1m",
    );
    ensure!(
        format!("{created:?}").contains("cannot listen on port 80"),
        "{created:?}"
    );
    wait_for("cannot listen on port 80", || {
        Ok(String::from_utf8(host.shoal_output(&["route", "ls"])?.stderr)?)
    })?;
    shoal(&host, "cluster update --http-port 8080")?;
    wait_for("up", || curl(&net, "127.0.0.1", "http://web.localhost:8080/"))?;
    host.run_script("web.1", "rm /www/index.html")?;
    wait_for("/index.html: status 404", || {
        shoal(&host, "service ps --no-trunc web")
    })?;
    shoal(&host, "cluster update --route-nodes node.labels.edge==true")?;
    wait_for_no_proxy(&host)?;
    shoal(&host, "service update --detach --route-rm web.localhost web")?;
    ensure!(shoal(&host, "route ls --quiet")?.is_empty());
    host.finish()
}

/// Deploys a certificate with the key of another one.
fn check_foreign_key(host: &Host) -> Result<()> {
    let pair = || self_signed(&host.net()?, "DNS:*.shop.test");
    let dir = host.dir().display();
    fs::write(format!("{dir}/both.pem"), pair()?.0 + &pair()?.1)?;
    let output = host.shoal_output(&["stack", "deploy", "-c", &format!("{dir}/compose.yaml"), "shop"])?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        text.contains("new content of secret") && text.contains("does not belong"),
        "{text}"
    );
    Ok(())
}

fn wait_for_no_proxy(host: &Host) -> Result<()> {
    until("the proxy to exit", WAIT_TIMEOUT, || {
        ensure!(host.processes("shoal-http")?.is_empty());
        Ok(())
    })
}
