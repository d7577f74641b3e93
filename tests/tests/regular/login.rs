//! Private registries: which credentials are used for pulls and pushes.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Registry, api_command};
use std::{io::Write, path::Path, process::Stdio};

const SERVER: &str = "127.0.0.1:5000";
const IMAGE: &str = "127.0.0.1:5000/hello:1";

/// Runs `shoal` with `input` on stdin and only this host's credentials. Returns success and output.
fn shoal(host: &Host, args: &[&str], input: &str) -> Result<(bool, String)> {
    let mut command = host.shoal_command(args);
    command.env("DOCKER_CONFIG", host.dir().join("docker"));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    child
        .stdin
        .take()
        .context("no input")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let printed = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8(printed)?))
}

fn succeeds(host: &Host, args: &[&str], input: &str) -> Result<String> {
    let (success, printed) = shoal(host, args, input)?;
    ensure!(success, "{args:?}: {printed}");
    Ok(printed)
}

fn fails(host: &Host, args: &[&str], input: &str, expect: &str) -> Result<()> {
    let (success, printed) = shoal(host, args, input)?;
    ensure!(
        !success && printed.contains(expect),
        "{args:?}: expected {expect:?}: {printed}"
    );
    Ok(())
}

/// Returns the files below a directory that contain these bytes.
fn files_with(dir: &Path, bytes: &[u8]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
        if kind.is_dir() {
            found.extend(files_with(&path, bytes)?);
        } else if kind.is_file()
            && std::fs::read(&path)?
                .windows(bytes.len())
                .any(|part| part == bytes)
        {
            found.push(path.display().to_string());
        }
    }
    Ok(found)
}

/// Returns `service create` arguments for a program that needs no network.
fn create<'a>(name: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let service = ["service", "create", "-q", "--update-monitor=1s", "--name", name];
    let options = ["--network", "none", "--stop-signal", "KILL"];
    [&service[..], &options, more].concat()
}

/// Removes all images by id, since an image pulled by a task has no tag.
fn remove_images(host: &Host) -> Result<()> {
    for id in host.shoal(&["image", "ls", "-q"])?.lines() {
        host.shoal(&["image", "rm", "-f", id])?;
    }
    Ok(())
}

#[test]
fn an_image_that_run_pulls_keeps_its_tag() -> Result<()> {
    let host = Host::with_cluster("tagged")?;
    let registry = Registry::start(&host)?;
    let run = |image| host.shoal(&["run", "--rm", "--network", "none", image, "about"]);
    let listed = || host.shoal(&["images", "--format", "{{.Repository}}:{{.Tag}}"]);
    run(IMAGE)?;
    ensure!(listed()?.trim() == IMAGE, "{}", listed()?);
    // Another tag of the same image needs no download.
    let other = "127.0.0.1:5000/hello:2";
    host.shoal(&["tag", IMAGE, other])?;
    host.shoal(&["push", other])?;
    host.shoal(&["rmi", other])?;
    run(other)?;
    ensure!(listed()?.contains(other), "{}", listed()?);
    host.shoal(&["pull", IMAGE])?;
    drop(registry);
    run(IMAGE)?;
    ensure!(host.shoal(&["info", "--format", "{{.Images}}"])? == "1\n");
    host.finish()
}

#[test]
fn login_allows_private_images_without_leaking_password() -> Result<()> {
    let host = Host::with_cluster("login")?;
    let registry = Registry::start_private(&host)?;
    let (user, password) = Registry::LOGIN;
    let login = ["login", "-u", user, "--password-stdin", SERVER];

    fails(&host, &["image", "pull", IMAGE], "", "needs a login")?;
    fails(&host, &create("a", &[IMAGE, "stamp"]), "", "needs a login")?;
    fails(&host, &login, "guessed\n", "does not accept")?;
    succeeds(&host, &login, &format!("{password}\n"))?;

    // `image pull` and `run` send the credentials with the request. The cluster does not store them, so a
    // service still cannot pull.
    succeeds(&host, &["image", "pull", IMAGE], "")?;
    remove_images(&host)?;
    succeeds(&host, &["run", "--rm", "--network", "none", IMAGE, "about"], "")?;
    remove_images(&host)?;
    fails(&host, &create("a", &[IMAGE, "stamp"]), "", "needs a login")?;

    // `--with-registry-auth` stores the credentials, and the service's tasks pull with them.
    let with_login = ["--with-registry-auth", IMAGE, "stamp"];
    succeeds(&host, &create("a", &with_login), "")?;
    host.wait_running("a", 1)?;
    let shown = host.shoal(&["inspect", "a"])? + &host.daemon_log();
    ensure!(!shown.contains(password), "{shown}");
    let files = files_with(&host.state_dir(), password.as_bytes())?;
    ensure!(files.is_empty(), "the password appears in {files:?}");
    host.shoal(&["service", "rm", "--detach=false", "a"])?;
    remove_images(&host)?;

    check_expired_login(&host, user)?;
    succeeds(&host, &["logout", SERVER], "")?;
    fails(&host, &["image", "pull", IMAGE], "", "needs a login")?;
    drop(registry);
    host.finish()
}

/// Stores valid credentials, and then offers expired ones.
fn check_expired_login(host: &Host, user: &str) -> Result<()> {
    let nowhere = ["--constraint", "node.labels.none==1", "-d"];
    let image = ["--with-registry-auth", IMAGE, "stamp"];
    succeeds(host, &create("b", &[&nowhere[..], &image].concat()), "")?;
    let expired =
        format!(r#"{{"auths": {{"{SERVER}": {{"username": "{user}", "password": "expired-one"}}}}}}"#);
    std::fs::write(host.dir().join("docker/config.json"), expired)?;
    let somewhere = ["--constraint-rm", "node.labels.none==1"];
    let with_login = ["--with-registry-auth", "-d", "b"];
    let printed = succeeds(
        host,
        &[&["service", "update"][..], &somewhere, &with_login].concat(),
        "",
    )?;
    ensure!(
        printed.contains("keeps its stored login") && !printed.contains("expired-one"),
        "{printed}"
    );
    host.wait_running("b", 1)?;
    host.shoal(&["service", "rm", "--detach=false", "b"])?;
    remove_images(host)
}

#[test]
fn a_login_serves_only_its_stack_until_it_is_shared() -> Result<()> {
    let host = Host::with_cluster("stacks")?;
    let registry = Registry::start_private(&host)?;
    let (user, password) = Registry::LOGIN;
    let login = ["login", "-u", user, "--password-stdin", SERVER];
    succeeds(&host, &login, password)?;
    let [shop, bank] = ["shop", "bank"].map(|stack| format!("--label=com.docker.stack.namespace={stack}"));
    let idle = |name, label, more: &[&'static str]| {
        create(
            name,
            &[&[label, "--replicas=0"], more, &[IMAGE, "stamp"]].concat(),
        )
    };
    succeeds(&host, &idle("shop_a", &shop, &["--with-registry-auth"]), "")?;
    succeeds(&host, &idle("shop_b", &shop, &[]), "")?;
    let secrets = host.shoal(&["secret", "ls", "--quiet"])?;
    let taken = idle("shop_b", &shop, &["--with-registry-auth"]);
    fails(&host, &taken, "", "shop_b")?;
    let mut docker = api_command(&host, "docker");
    let refusal = docker.args(["service", "create", "--name=shop_b", &shop]);
    let refusal = refusal.args(["--with-registry-auth", IMAGE]).output()?;
    ensure!(
        String::from_utf8_lossy(&refusal.stderr).contains("shop_b already exists"),
        "{refusal:?}"
    );
    ensure!(
        host.shoal(&["secret", "ls", "--quiet"])? == secrets,
        "a refused command has stored its login"
    );
    fails(&host, &idle("bank_a", &bank, &[]), "", "needs a login")?;
    succeeds(&host, &[&login[..], &["--share"]].concat(), password)?;
    succeeds(&host, &idle("bank_a", &bank, &[]), "")?;
    drop(registry);
    host.finish()
}

#[test]
fn a_service_keeps_its_login_when_another_brings_a_wrong_one() -> Result<()> {
    let host = Host::with_cluster("logins")?;
    let registry = Registry::start_private(&host)?;
    let (user, password) = Registry::LOGIN;
    succeeds(
        &host,
        &["login", "-u", user, "--password-stdin", SERVER],
        password,
    )?;
    succeeds(
        &host,
        &create("a", &["--with-registry-auth", "--replicas=0", IMAGE, "stamp"]),
        "",
    )?;
    let wrong = format!(r#"{{"auths": {{"{SERVER}": {{"username": "former", "password": "expired"}}}}}}"#);
    std::fs::write(host.dir().join("docker/config.json"), wrong)?;
    fails(
        &host,
        &create("b", &["--with-registry-auth", IMAGE, "stamp"]),
        "",
        "former",
    )?;

    host.shoal(&["service", "scale", "a=1"])?;
    host.wait_running("a", 1)?;
    host.shoal(&["service", "rm", "--detach=false", "a"])?;
    let secrets = host.shoal(&["secret", "ls"])?;
    ensure!(!secrets.contains(&format!("{SERVER}/a")), "{secrets}");
    drop(registry);
    host.finish()
}

#[test]
fn pushed_image_round_trips() -> Result<()> {
    let host = Host::with_busybox("push")?;
    let registry = Registry::start_private(&host)?;
    let name = "127.0.0.1:5000/team/app:1";
    let dockerfile = "FROM busybox:1\nRUN echo pushed > /file\n";
    succeeds(&host, &["build", "-q", "-t", name, "-"], dockerfile)?;
    let id = ["image", "inspect", "--format", "{{.Id}}", name];
    let built = host.shoal(&id)?;
    fails(&host, &["image", "push", name], "", "shoal login 127.0.0.1:5000")?;
    let (user, password) = Registry::LOGIN;
    succeeds(
        &host,
        &["login", "-u", user, "--password-stdin", SERVER],
        password,
    )?;
    let pushed = succeeds(&host, &["image", "push", name], "")?;
    ensure!(pushed.contains("Digest: sha256:"), "{pushed}");
    let again = succeeds(&host, &["image", "push", name], "")?;
    ensure!(again.matches("Already exists").count() == 2, "{again}");
    host.shoal(&["image", "rm", "-f", built.trim()])?;
    succeeds(&host, &["image", "pull", name], "")?;
    ensure!(host.shoal(&id)? == built, "the pulled image differs");
    fails(
        &host,
        &["image", "push", "127.0.0.1:5000/nosuch:1"],
        "",
        "no image",
    )?;
    drop(registry);
    host.finish()
}
