//! The TLS listener for remote clients, and the read-only socket.
//!
//! Certificates are created as described in Docker's documentation.

use super::{api_command, docker};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Output, Stdio},
};

const ADDRESS: &str = "127.0.0.1:2376";

/// Creates `ca.pem`, and certificates in the subdirectories `server` and `client`.
fn certificates(host: &Host, dir: &Path) -> Result<()> {
    let run = |args: &str| host.run("openssl", args);
    let at = |name: &str| dir.join(name).display().to_string();
    fs::create_dir_all(dir)?;
    let new = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -noenc";
    run(&format!(
        "req -x509 {new} -days 2 -subj /CN=ca -keyout {} -out {}",
        at("ca-key.pem"),
        at("ca.pem")
    ))?;
    for (name, usage) in [("server", "serverAuth"), ("client", "clientAuth")] {
        let own = dir.join(name);
        let extensions = at("extensions");
        fs::create_dir(&own)?;
        fs::copy(dir.join("ca.pem"), own.join("ca.pem"))?;
        fs::write(
            &extensions,
            format!("subjectAltName=IP:127.0.0.1\nextendedKeyUsage={usage}\n"),
        )?;
        let own = |file: &str| own.join(file).display().to_string();
        run(&format!(
            "req {new} -subj /CN={name} -keyout {} -out {}",
            own("key.pem"),
            own("request")
        ))?;
        run(&format!(
            "x509 -req -days 2 -in {} -CA {} -CAkey {} -CAcreateserial -extfile {extensions} -out {}",
            own("request"),
            at("ca.pem"),
            at("ca-key.pem"),
            own("cert.pem")
        ))?;
    }
    Ok(())
}

fn remote(host: &Host, certificates: &Path, args: &[&str]) -> Result<Output> {
    Ok(remote_command(host, certificates, args).output()?)
}

fn remote_command(host: &Host, certificates: &Path, args: &[&str]) -> Command {
    let mut command = api_command(host, "docker");
    command
        .env("DOCKER_HOST", format!("tcp://{ADDRESS}"))
        .env("DOCKER_TLS_VERIFY", "1")
        .env("DOCKER_CERT_PATH", certificates);
    command.args(args);
    command
}

#[test]
fn tls_requires_certificate_and_read_only_socket_redacts() -> Result<()> {
    let mut host = Host::new("remote", HostOptions::default())?;
    let dir = host.dir().join("certificates");
    certificates(&host, &dir)?;
    let server = dir.join("server").display().to_string();
    host.set_daemon_args(&[
        "--docker-listen",
        ADDRESS,
        "--docker-certs-dir",
        &server,
        "--docker-read-api",
    ]);
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;

    let client = dir.join("client");
    let run = ["run", "--rm", "busybox:1", "echo", "from afar"];
    until("the TLS listener", WAIT_TIMEOUT, || {
        let output = remote(&host, &client, &run)?;
        ensure!(output.stdout == b"from afar\n", "{output:?}");
        Ok(())
    })?;
    // A certificate that the server's CA did not sign.
    let untrusted = host.dir().join("stranger");
    certificates(&host, &untrusted)?;
    fs::copy(dir.join("ca.pem"), untrusted.join("client/ca.pem"))?;
    let rejected = remote(&host, &untrusted.join("client"), &["ps"])?;
    ensure!(
        !rejected.status.success(),
        "an untrusted certificate was accepted"
    );
    let plain = host.run("curl", &format!("-s http://{ADDRESS}/info"));
    ensure!(plain.is_err(), "a plain HTTP request succeeded: {plain:?}");

    let secret = [
        "run",
        "-d",
        "--init",
        "--name",
        "web",
        "-e",
        "PASSWORD=x",
        "busybox:1",
        "sleep",
        "1000",
    ];
    docker(&host, &secret)?;
    let socket = host.run_dir().join("docker-read.sock");
    let get = |args: &str| -> Result<Value> {
        let body = host.run("curl", &format!("-s --unix-socket {} {args}", socket.display()))?;
        serde_json::from_str(&body).with_context(|| body.clone())
    };
    let web = get("http://docker/containers/web/json")?;
    ensure!(
        web["State"]["Running"] == true && web["Config"]["Env"] == Value::Array(Vec::new()),
        "{web:#}"
    );
    for rejected in [
        "-X POST http://docker/containers/web/stop",
        "http://docker/containers/web/logs?stdout=1",
        "http://docker/swarm",
    ] {
        let body = get(rejected)?.to_string();
        ensure!(body.contains("is read-only"), "{rejected}: {body}");
    }
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}

/// Writes a new context's certificate and key in the layout of Docker's CLI, and returns the cluster's root
/// certificate.
fn cluster_certificate(host: &Host, dir: &Path) -> Result<String> {
    let context = host.shoal(&[
        "cluster",
        "client-cert",
        "--name",
        "ann",
        "--manager",
        "127.0.0.1",
    ])?;
    let context: toml::Table = context.parse()?;
    let pem = |key: &str| context[key].as_str().context("no PEM in the context");
    fs::write(dir.join("cert.pem"), pem("cert")?)?;
    fs::write(dir.join("key.pem"), pem("key")?)?;
    Ok(pem("ca")?.to_owned())
}

#[test]
fn a_revoked_client_certificate_loses_dockers_api() -> Result<()> {
    let mut host = Host::new("revoked", HostOptions::default())?;
    let dir = host.dir().join("certificates");
    certificates(&host, &dir)?;
    let server = dir.join("server");
    let client = dir.join("client");
    host.set_daemon_args(&[
        "--docker-listen",
        ADDRESS,
        "--docker-certs-dir",
        &server.display().to_string(),
    ]);
    host.start_daemon()?;
    fs::write(server.join("ca.pem"), cluster_certificate(&host, &client)?)?;
    let users = host.shoal(&["user", "ls", "--format", "{{.Name}} {{.Role}} {{.Certificates}}"])?;
    ensure!(users.trim() == "ann admin 1", "{users}");
    until("the certificate to be accepted", WAIT_TIMEOUT, || {
        let output = remote(&host, &client, &["ps"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })?;

    host.shoal(&["user", "update", "--role", "operator", "--stack-add", "*", "ann"])?;
    ensure!(
        !remote(&host, &client, &["ps"])?.status.success(),
        "an operator was accepted"
    );
    let log = host.shoal(&["audit", "--user", "ann", "--result", "denied"])?;
    ensure!(
        log.contains("only administrators may use the Docker API"),
        "{log}"
    );
    host.shoal(&["user", "update", "--role", "admin", "ann"])?;

    let mut events = remote_command(&host, &client, &["events", "--since", "1"])
        .stdout(Stdio::piped())
        .spawn()?;
    remote(&host, &client, &["network", "create", "seen"])?;
    let log = host.shoal(&["audit", "--user", "docker:ann", "--result", "ok"])?;
    ensure!(log.contains("seen"), "{log}");
    let mut lines = BufReader::new(events.stdout.take().context("no output")?).lines();
    lines.next().context("no event arrived")??;
    let id = host.shoal(&["user", "certs", "--quiet", "ann"])?;
    host.shoal(&["user", "revoke", id.trim()])?;
    let rejected = remote(&host, &client, &["ps"])?;
    ensure!(
        String::from_utf8_lossy(&rejected.stderr).contains("was revoked"),
        "{rejected:?}"
    );
    until("the open stream to end", WAIT_TIMEOUT, || {
        events.try_wait()?.context("still open")
    })?;

    let credentials = host.shoal(&["user", "inspect", "--format", "{{json .Credentials}}", "ann"])?;
    ensure!(credentials.trim() == "[]", "{credentials}");
    host.shoal(&["user", "rm", "ann"])?;
    host.shoal_fails(1, &["user", "inspect", "ann"])?;
    host.finish()
}
