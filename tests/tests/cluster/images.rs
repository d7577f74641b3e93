//! Images that one host has and the others need.

use super::{finish, join, spread, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, Registry, SLEEP};

/// A manager and two workers without any image.
fn bare(lan: &Lan, options: &HostOptions) -> Result<Vec<Host>> {
    let mut hosts = Vec::new();
    for name in ["one", "two", "three"] {
        let host = lan.host_with(name, options.clone())?;
        match hosts.first() {
            None => host.shoal(&["cluster", "init"])?,
            Some(first) => join(&host, first, "worker")?,
        };
        hosts.push(host);
    }
    wait_nodes(&hosts[0], 3)?;
    Ok(hosts)
}

/// The same, and a registry on the first host's loopback device: the others cannot ask it.
fn with_registry(lan: &Lan) -> Result<(Vec<Host>, Registry)> {
    let options = HostOptions {
        daemon_args: Registry::daemon_args(),
        ..HostOptions::default()
    };
    let hosts = bare(lan, &options)?;
    let registry = Registry::start(&hosts[0])?;
    Ok((hosts, registry))
}

#[test]
fn an_image_that_one_worker_has_runs_everywhere() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = bare(&lan, &HostOptions::default())?;
    // The manager that is asked for the service has never seen it.
    hosts[1].load_busybox()?;
    saved_where_the_client_is(&hosts[0])?;
    hosts[0].create("web", &["--replicas", "1"], &SLEEP)?;
    hosts[0].shoal(&["service", "scale", "web=6"])?;
    let spread = spread(&hosts[0], "web", 6)?;
    ensure!(spread.len() == 3, "{spread:?}");
    built_where_the_client_is(&hosts[0])?;
    finish(hosts)
}

#[test]
fn an_image_that_is_mounted_is_fetched_by_every_node_too() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = bare(&lan, &HostOptions::default())?;
    hosts[1].load_busybox()?;
    hosts[2].import_busybox("site:1")?;
    let flags = [
        "--mode",
        "global",
        "--mount",
        "type=image,source=site:1,target=/site",
    ];
    let script = "cat /site/etc/passwd && exec sleep 100000";
    hosts[0].create("web", &flags, &["sh", "-c", script])?;
    let spread = spread(&hosts[0], "web", 3)?;
    ensure!(spread.len() == 3, "{spread:?}");
    finish(hosts)
}

/// A stack whose image only the node has that was asked to build it.
fn built_where_the_client_is(host: &Host) -> Result<()> {
    host.load_busybox()?;
    let file = host.folder().join("compose.yaml");
    let stack = "services:\n  made:\n    build: {dockerfile_inline: \"FROM busybox:1\\nRUN echo made > /made\"}\n    \
        command: [sleep, '100000']\n    stop_signal: KILL\n    network_mode: none\n    deploy: {mode: global}\n";
    std::fs::write(&file, stack)?;
    host.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    let spread = spread(host, "app_made", 3)?;
    ensure!(spread.len() == 3, "{spread:?}");
    // Another node asks for the files when it needs them.
    std::fs::write(
        host.folder().join("Dockerfile"),
        "FROM busybox:1\nCOPY compose.yaml /\n",
    )?;
    let directory = host.folder().display().to_string();
    host.shoal(&["build", "--node", "two", "-t", "there:1", &directory])?;
    let images = host.shoal(&["image", "ls", "--node", "two"])?;
    ensure!(images.contains("there"), "{images}");
    Ok(())
}

/// The image of node `two`, in an archive that another tool reads whole.
fn saved_where_the_client_is(host: &Host) -> Result<()> {
    let path = host.folder().join("saved.tar").display().to_string();
    let said = host.shoal_fails(1, &["image", "save", "-o", &path, "busybox:1"])?;
    ensure!(said.contains("busybox:1"), "{said}");
    host.shoal(&["image", "save", "--node", "two", "-o", &path, "busybox:1"])?;
    let id = [
        "image",
        "inspect",
        "--node",
        "two",
        "--format",
        "{{.Id}}",
        "busybox:1",
    ];
    let id = host.shoal(&id)?.trim().replace("sha256:", "");
    for form in ["docker-archive", "oci-archive"] {
        let copy = host.folder().join(form).display().to_string();
        host.run(
            "skopeo",
            &format!("copy -q --insecure-policy {form}:{path} dir:{copy}"),
        )?;
        // It is named by its digest, which skopeo has checked.
        ensure!(
            host.folder().join(form).join(&id).exists(),
            "{form} has another configuration"
        );
    }
    Ok(())
}

#[test]
fn a_registry_that_one_host_reaches_serves_all() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    hosts[0].shoal(&[
        "service",
        "create",
        "-q",
        "--update-monitor=1s",
        "--name",
        "hello",
        "--network",
        "none",
        "--constraint",
        "node.hostname==one",
        "127.0.0.1:5000/hello:1",
        "stamp",
    ])?;
    hosts[0].wait_running("hello", 1)?;
    drop(registry);
    hosts[0].shoal(&[
        "service",
        "update",
        "-q",
        "--constraint-rm",
        "node.hostname==one",
        "--replicas",
        "3",
        "hello",
    ])?;
    let spread = spread(&hosts[0], "hello", 3)?;
    ensure!(spread.len() == 3, "{spread:?}");
    finish(hosts)
}

#[test]
fn a_registry_that_all_hosts_reach_is_asked_once_for_each_blob() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    for host in &hosts {
        registry.slowly_from(host, &hosts[0])?;
    }
    let create = "service create -q --name hello --network none --mode global 127.0.0.1:5001/hello:1 stamp";
    hosts[0].shoal(&create.split(' ').collect::<Vec<_>>())?;
    hosts[0].wait_running("hello", 3)?;
    let sent = registry.blobs_sent()?;
    // The image's configuration and its one layer.
    ensure!(sent.len() == 2 && sent[0] != sent[1], "{sent:#?}");
    drop(registry);
    finish(hosts)
}

#[test]
fn an_image_that_nobody_has_is_refused_in_the_registrys_words() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    let said = hosts[0].shoal_fails(
        1,
        &["service", "create", "--name", "web", "127.0.0.1:5000/nothing:1"],
    )?;
    ensure!(said.contains("127.0.0.1:5000 has no"), "{said}");
    drop(registry);
    finish(hosts)
}

/// The registry has an image of this name, which has no file `/built`.
const NEVER_PULLED: &str = r#"
services:
  web:
    image: 127.0.0.1:5000/hello:1
    pull_policy: never
    build: { dockerfile_inline: "FROM busybox:1\nRUN echo here > /built", network: none }
    command: [sleep, '100000']
    network_mode: none
    stop_signal: SIGKILL
"#;

#[test]
fn pull_policy_never_takes_the_nodes_image_and_not_the_registrys() -> Result<()> {
    let host = Host::with_busybox("never")?;
    let registry = Registry::start(&host)?;
    let context = host.folder().join("context");
    std::fs::create_dir(&context)?;
    let without_build = NEVER_PULLED.replace("build:", "x-build:");
    let file = super::compose_file(&host, &without_build)?;
    let error = host.shoal_fails(1, &["stack", "deploy", "-c", &file, "app"])?;
    ensure!(
        error.contains("the node has no image 127.0.0.1:5000/hello:1"),
        "{error}"
    );
    super::compose_file(&host, NEVER_PULLED)?;
    let context = format!("--project-directory={}", context.display());
    host.shoal(&["stack", "deploy", "-q", "--strict", &context, "-c", &file, "app"])?;
    let found = host.shoal(&["exec", "app_web.1", "cat", "/built"])?;
    ensure!(found == "here\n", "{found}");
    super::compose_file(&host, &without_build)?;
    let again = host.shoal(&["stack", "deploy", "-d", "-c", &file, "app"])?;
    ensure!(again.contains("Keeping service app_web"), "{again}");
    drop(registry);
    host.finish()
}

#[test]
fn a_daemon_pulls_from_the_mirror_of_a_registry() -> Result<()> {
    // Nothing listens on the registry's own port.
    let options = HostOptions {
        daemon_args: vec!["--registry-mirror=127.0.0.1:9=http://127.0.0.1:5000".to_owned()],
        ..HostOptions::default()
    };
    let mut host = Host::new("mirror", options)?;
    host.start_daemon()?;
    let registry = Registry::start(&host)?;
    host.shoal(&["run", "--rm", "--network=none", "127.0.0.1:9/hello:1", "about"])?;
    drop(registry);
    host.finish()
}
