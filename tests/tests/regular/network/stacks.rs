//! Stack networking: each stack has its own DNS names, and a redeploy replaces only what changed.

use crate::network::client;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Netns, WAIT_TIMEOUT, dist, until};
use std::{collections::BTreeSet, fs};

/// Two services. The second reaches the first by its name in the file.
const STACK: &str = "
services:
  web:
    image: busybox:1
    command: [sh, -c, 'mkdir -p /www && echo $$COLOR > /www/index.html && exec httpd -f -p 80 -h /www']
    stop_signal: SIGKILL
    environment: { COLOR: ${COLOR} }
    deploy: { update_config: { monitor: 100ms } }
    networks:
      default: { aliases: [site] }
  reader:
    image: busybox:1
    command: [sleep, '100000']
    stop_signal: SIGKILL
";

fn deploy(host: &Host, stack: &str, color: &str) -> Result<String> {
    let file = host.dir().join("stack.yaml");
    fs::write(&file, STACK.replace("${COLOR}", color))?;
    host.shoal(&[
        "stack",
        "deploy",
        "--detach=false",
        "-c",
        &file.display().to_string(),
        stack,
    ])
}

fn wait_page(host: &Host, stack: &str, url: &str, expected: &str) -> Result<()> {
    let task = host.running(&format!("{stack}_reader"), 1)?.remove(0);
    until(&format!("{url} to return {expected}"), WAIT_TIMEOUT, || {
        let body = host.shoal(&["exec", &task, "wget", "-q", "-O-", url])?;
        ensure!(body.trim() == expected, "{body}");
        Ok(())
    })
}

#[test]
fn stacks_have_separate_names_and_redeploy_only_changes() -> Result<()> {
    let host = Host::with_busybox("stacks")?;
    deploy(&host, "one", "red")?;
    deploy(&host, "two", "green")?;
    for (stack, color) in [("one", "red"), ("two", "green")] {
        for name in ["web".to_owned(), "site".to_owned(), format!("{stack}_web")] {
            wait_page(&host, stack, &format!("http://{name}/"), color)?;
        }
    }
    let networks = host.shoal(&["network", "ls"])?;
    ensure!(
        networks.contains("one_default") && networks.contains("two_default"),
        "{networks}"
    );

    let before = tasks(&host)?;
    deploy(&host, "one", "red")?;
    ensure!(tasks(&host)? == before, "an unchanged deploy replaced a task");
    deploy(&host, "one", "blue")?;
    wait_page(&host, "one", "http://web/", "blue")?;
    let after = tasks(&host)?;
    ensure!(
        before.difference(&after).count() == 1,
        "{before:?} became {after:?}"
    );
    wait_page(&host, "two", "http://web/", "green")?;

    host.shoal(&["stack", "rm", "--detach=false", "one"])?;
    until("its network to go", WAIT_TIMEOUT, || {
        let networks = host.shoal(&["network", "ls"])?;
        ensure!(
            !networks.contains("one_default") && networks.contains("two_default"),
            "{networks}"
        );
        Ok(())
    })?;
    wait_page(&host, "two", "http://web/", "green")?;
    host.finish()
}

fn tasks(host: &Host) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for service in ["one_web", "one_reader", "two_web", "two_reader"] {
        found.extend(host.running(service, 1)?);
    }
    Ok(found)
}

/// Checks that `side` shares the network namespace of `web`'s task: loopback, hostname, DNS and VIP.
fn check_shared_namespace(host: &Host, client_net: &Netns, web: &str) -> Result<()> {
    let page = host.page_of(web)?;
    until("the side service to have web's network", WAIT_TIMEOUT, || {
        let side = host.running("app_side", 1)?.remove(0);
        let body = host.shoal(&["exec", &side, "wget", "-q", "-O-", "http://127.0.0.1/"])?;
        ensure!(body.trim() == page.trim(), "{body}");
        let name = host.shoal(&["exec", &side, "hostname"])?;
        ensure!(name.trim() == page.trim(), "{name}");
        host.shoal(&["exec", &side, "nslookup", "web"])?;
        let vip = client_net.lookup("web")?;
        let address = vip
            .iter()
            .find(|address| address.is_ipv4())
            .context("no IPv4 address")?;
        let body = client_net.get(&format!("{address}:81"))?;
        ensure!(body.trim() == "side", "{body}");
        Ok(())
    })
}

#[test]
fn stack_joins_external_network_and_publishes_ports() -> Result<()> {
    let host = Host::with_busybox("external")?;
    host.shoal(&["network", "create", "--ipv6", "shared"])?;
    let file = host.dir().join("stack.yaml");
    fs::write(
        &file,
        "
services:
  web:
    image: busybox:1
    command: [sh, -c, 'mkdir -p /www && hostname > /www/index.html && exec httpd -f -p 80 -h /www']
    stop_signal: SIGKILL
    networks: [shared, inner]
    ports: ['8080:80']
  side:
    image: busybox:1
    command: [sh, -c, 'mkdir -p /own && echo side > /own/index.html && exec httpd -f -p 81 -h /own']
    stop_signal: SIGKILL
    network_mode: service:web
networks:
  shared: { external: true }
  inner:
    internal: true
    ipam: { config: [ { subnet: 10.55.0.0/24 } ] }
",
    )?;
    let file = file.display().to_string();
    host.shoal(&["stack", "deploy", "--detach=false", "-c", &file, "app"])?;
    let client_net = client(&host, "asker", &["shared"])?;
    crate::network::addresses(&client_net, "web", 2)?;
    let task = host.running("app_web", 1)?.remove(0);
    let own = host.task_net(&task)?.addresses()?;
    ensure!(
        own.iter()
            .any(|address| address.to_string().starts_with("10.55.0.")),
        "{own:?}"
    );
    let page = until("its port", WAIT_TIMEOUT, || host.net()?.get("127.0.0.1:8080"))?;
    ensure!(page == host.page_of(&task)?, "{page}");
    check_shared_namespace(&host, &client_net, &task)?;
    host.shoal(&["service", "update", "--force", "--detach=false", "app_web"])?;
    let next = host.running("app_web", 1)?.remove(0);
    ensure!(next != task, "{next} is the old task");
    check_shared_namespace(&host, &client_net, &next)?;
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    ensure!(
        host.shoal(&["network", "ls"])?.contains("shared"),
        "the external network was removed"
    );
    host.finish()
}

/// A service that both stacks define on a shared network. Its server listens on IPv4 only.
const SHARING_STACK: &str = "
services:
  web:
    image: busybox:1
    command: [sh, -c, 'mkdir -p /www && echo STACK > /www/index.html && exec httpd -f -p 0.0.0.0:80 -h /www']
    stop_signal: SIGKILL
    networks: [shared]
networks:
  shared: { external: true }
";

#[test]
fn short_name_resolves_within_own_stack() -> Result<()> {
    let host = Host::with_busybox("own-stack")?;
    host.shoal(&["network", "create", "shared"])?;
    for stack in ["one", "two"] {
        let file = host.dir().join("sharing.yaml");
        fs::write(&file, SHARING_STACK.replace("STACK", stack))?;
        let file = file.display().to_string();
        host.shoal(&["stack", "deploy", "--detach=false", "-c", &file, stack])?;
    }
    for stack in ["one", "two"] {
        let task = host.running(&format!("{stack}_web"), 1)?.remove(0);
        let own = host.task_net(&task)?;
        // Only IPv4 resolves, since IPv6 was not requested. This matters because `wget` tries only the first
        // address.
        let vip = crate::network::addresses(&own, "web", 1)?;
        ensure!(vip == own.lookup(&format!("{stack}_web"))?, "{vip:?}");
        let body = host.shoal(&["exec", &task, "wget", "-q", "-O-", "http://web/"])?;
        ensure!(body.trim() == stack, "{stack} reaches {body}");
    }
    // A client in neither stack resolves both.
    let client_net = client(&host, "asker", &["shared"])?;
    crate::network::addresses(&client_net, "web", 2)?;
    host.finish()
}

#[test]
fn the_example_counts_its_visits() -> Result<()> {
    let host = Host::with_cluster("visits")?;
    for archive in ["web.tar", "redis.tar"] {
        let path = dist().join(archive);
        host.shoal(&["image", "load", "--input", &path.display().to_string()])
            .context("`cargo xtask image` makes it")?;
    }
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../compose-examples/web-and-redis/compose.yaml"
    );
    host.shoal(&["stack", "deploy", "--detach=false", "-c", file, "visits"])?;
    let here = host.net()?;
    until("the first visit", WAIT_TIMEOUT, || {
        let page = here.get("127.0.0.1:8080")?;
        ensure!(page.starts_with("Visit 1,"), "{page}");
        Ok(())
    })?;
    let page = here.get("127.0.0.1:8080")?;
    ensure!(page.starts_with("Visit 2,"), "{page}");
    host.shoal(&["stack", "rm", "--detach=false", "visits"])?;
    host.finish()
}
