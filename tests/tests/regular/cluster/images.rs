//! Distribution of images from one node to the others.

use super::{finish, join, spread, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, Registry, SLEEP, WAIT_TIMEOUT, until};

/// Creates a manager and two workers without any image.
pub(super) fn empty_cluster(lan: &Lan, options: &HostOptions) -> Result<Vec<Host>> {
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

/// Like `empty_cluster`, plus a registry on the first host's loopback, which the others cannot reach.
pub(super) fn with_registry(lan: &Lan) -> Result<(Vec<Host>, Registry)> {
    let options = HostOptions {
        daemon_args: Registry::daemon_args(),
        ..HostOptions::default()
    };
    let hosts = empty_cluster(lan, &options)?;
    let registry = Registry::start(&hosts[0])?;
    Ok((hosts, registry))
}

#[test]
fn image_on_one_worker_runs_everywhere() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = empty_cluster(&lan, &HostOptions::default())?;
    // The manager that receives the request does not have the image.
    hosts[1].load_busybox()?;
    approve(&hosts, 1, "busybox:1")?;
    check_remote_save(&hosts[0])?;
    hosts[0].create("web", &["--replicas", "1"], &SLEEP)?;
    hosts[0].shoal(&["service", "scale", "web=6"])?;
    let spread = spread(&hosts[0], "web", 6)?;
    ensure!(spread.len() == 3, "{spread:?}");
    check_local_build(&hosts[0])?;
    finish(hosts)
}

#[test]
fn needed_images_and_volumes_survive_prunes_and_the_loss_of_a_node() -> Result<()> {
    // Nothing listens on this registry's port.
    const APP: &str = "127.0.0.1:9/app";
    let lan = Lan::new()?;
    let mut hosts = empty_cluster(&lan, &HostOptions::default())?;
    let run = |host: &Host, line: &str| host.shoal(&line.split(' ').collect::<Vec<_>>());
    let wait_for_both = |host: &Host| {
        until("copies of both images", WAIT_TIMEOUT, || {
            let ids = run(host, "image ls -q")?;
            ensure!(ids.lines().count() == 2, "{ids}");
            Ok(())
        })
    };
    hosts[2].import_random(APP, 1)?;
    approve(&hosts, 2, APP)?;
    let old = run(&hosts[2], "image ls -q")?;
    run(
        &hosts[0],
        &format!("service create -d --name web --replicas 0 --mount source=data,target=/data {APP} true"),
    )?;
    hosts[2].import_random(APP, 2)?;
    approve(&hosts, 2, APP)?;
    run(&hosts[0], &format!("service update -d --image {APP} web"))?;
    run(&hosts[2], "image prune -af")?;
    wait_for_both(&hosts[0])?;
    // The only manager is left with the only copies, so the other worker gets them.
    run(&hosts[2], "cluster leave")?;
    wait_for_both(&hosts[1])?;

    for line in [
        "volume create data",
        "volume create spare",
        "volume prune -af",
        "system prune -af",
    ] {
        run(&hosts[1], line)?;
    }
    ensure!(run(&hosts[1], "volume ls -q")? == "data\n");
    for host in &hosts[..2] {
        let error = host.shoal_fails(1, &["image", "rm", old.trim()])?;
        ensure!(error.contains("revision 1 of service web"), "{error}");
        host.shoal(&["image", "rm", "--force", old.trim()])?;
    }
    let error = hosts[0].shoal_fails(1, &["service", "rollback", "web"])?;
    ensure!(error.contains("no reachable node has image"), "{error}");

    hosts[0].kill_daemon()?;
    let error = hosts[1].shoal_fails(1, &["image", "prune", "-af"])?;
    ensure!(error.contains("nothing was removed"), "{error}");
    hosts[0].start_daemon()?;
    finish(hosts)
}

#[test]
fn mounted_image_is_distributed_too() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = empty_cluster(&lan, &HostOptions::default())?;
    hosts[1].load_busybox()?;
    approve(&hosts, 1, "busybox:1")?;
    hosts[2].import_busybox("site:1")?;
    approve(&hosts, 2, "site:1")?;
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

/// Deploys a stack whose image exists only on the node that built it.
fn check_local_build(host: &Host) -> Result<()> {
    host.load_busybox()?;
    let file = host.dir().join("compose.yaml");
    let stack = "services:\n  made:\n    build: {dockerfile_inline: \"FROM busybox:1\\nRUN echo made > /made\"}\n    \
        command: [sleep, '100000']\n    stop_signal: KILL\n    network_mode: none\n    deploy: {mode: global}\n";
    std::fs::write(&file, stack)?;
    host.shoal(&["stack", "deploy", "-c", &file.display().to_string(), "app"])?;
    let spread = spread(host, "app_made", 3)?;
    ensure!(spread.len() == 3, "{spread:?}");
    // A build on another node fetches the context from the client.
    std::fs::write(
        host.dir().join("Dockerfile"),
        "FROM busybox:1\nCOPY compose.yaml /\n",
    )?;
    let directory = host.dir().display().to_string();
    host.shoal(&["build", "--node", "two", "-t", "there:1", &directory])?;
    let images = host.shoal(&["image", "ls", "--node", "two"])?;
    ensure!(images.contains("there"), "{images}");
    Ok(())
}

/// Saves node `two`'s image and checks that skopeo can read the archive.
fn check_remote_save(host: &Host) -> Result<()> {
    let path = host.dir().join("saved.tar").display().to_string();
    let error = host.shoal_fails(1, &["image", "save", "-o", &path, "busybox:1"])?;
    ensure!(error.contains("busybox:1"), "{error}");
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
        let copy = host.dir().join(form).display().to_string();
        host.run(
            "skopeo",
            &format!("copy -q --insecure-policy {form}:{path} dir:{copy}"),
        )?;
        // The copy must contain a file named after the image ID. skopeo names blobs by their verified digest.
        ensure!(
            host.dir().join(form).join(&id).exists(),
            "{form} has a different configuration"
        );
    }
    Ok(())
}

#[test]
fn registry_reachable_from_one_host_serves_all() -> Result<()> {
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
fn each_blob_is_pulled_from_registry_once() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    for host in &hosts {
        registry.start_slow_proxy_on(host, &hosts[0])?;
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
fn missing_image_reports_registry_error() -> Result<()> {
    let lan = Lan::new()?;
    let (hosts, registry) = with_registry(&lan)?;
    let error = hosts[0].shoal_fails(
        1,
        &["service", "create", "--name", "web", "127.0.0.1:5000/nothing:1"],
    )?;
    ensure!(error.contains("127.0.0.1:5000 has no"), "{error}");
    drop(registry);
    finish(hosts)
}

/// A stack that builds its image. The registry has an image of the same name, but without the file `/built`.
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
fn pull_policy_never_uses_local_image() -> Result<()> {
    let host = Host::with_busybox("never")?;
    let registry = Registry::start(&host)?;
    let context = host.dir().join("context");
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
fn daemon_pulls_from_registry_mirror() -> Result<()> {
    // Nothing listens on the upstream registry's port.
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

/// Approves an image that was loaded through a worker's own socket.
pub(super) fn approve(hosts: &[Host], worker: usize, name: &str) -> Result<()> {
    hosts[0]
        .shoal(&["image", "tag", "--node", hosts[worker].name(), name, name])
        .map(drop)
}
