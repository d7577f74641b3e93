//! The other ways in: from other machines with certificates, and a socket for those who only watch.
//!
//! The certificates are made as Docker's documentation says.

use super::{api_command, docker};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, HostOptions, PATIENCE, until};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Output, Stdio},
};

const PLACE: &str = "127.0.0.1:2376";

/// `ca.pem`, and certificates for a server and a client in folders of these names, made as Docker's documentation says.
fn certificates(host: &Host, folder: &Path) -> Result<()> {
    let run = |words: &str| host.run("openssl", words);
    let at = |name: &str| folder.join(name).display().to_string();
    fs::create_dir_all(folder)?;
    let new = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -noenc";
    run(&format!(
        "req -x509 {new} -days 2 -subj /CN=ca -keyout {} -out {}",
        at("ca-key.pem"),
        at("ca.pem")
    ))?;
    for (name, use_of) in [("server", "serverAuth"), ("client", "clientAuth")] {
        let (own, extensions) = (folder.join(name), at("extensions"));
        fs::create_dir(&own)?;
        fs::copy(folder.join("ca.pem"), own.join("ca.pem"))?;
        fs::write(
            &extensions,
            format!("subjectAltName=IP:127.0.0.1\nextendedKeyUsage={use_of}\n"),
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

fn remote(host: &Host, certificates: &Path, words: &[&str]) -> Result<Output> {
    Ok(remote_command(host, certificates, words).output()?)
}

fn remote_command(host: &Host, certificates: &Path, words: &[&str]) -> Command {
    let mut command = api_command(host, "docker");
    command
        .env("DOCKER_HOST", format!("tcp://{PLACE}"))
        .env("DOCKER_TLS_VERIFY", "1")
        .env("DOCKER_CERT_PATH", certificates);
    command.args(words);
    command
}

#[test]
fn other_machines_need_a_certificate_and_watchers_none() -> Result<()> {
    let mut host = Host::new("remote", HostOptions::default())?;
    let folder = host.folder().join("certificates");
    certificates(&host, &folder)?;
    let server = folder.join("server").display().to_string();
    host.set_daemon_args(&[
        "--docker-listen",
        PLACE,
        "--docker-certs-dir",
        &server,
        "--docker-read-api",
    ]);
    host.start_daemon()?;
    host.import_busybox("busybox:1")?;

    let client = folder.join("client");
    let run = ["run", "--rm", "busybox:1", "echo", "from afar"];
    until("the socket for other machines", PATIENCE, || {
        let output = remote(&host, &client, &run)?;
        ensure!(output.stdout == b"from afar\n", "{output:?}");
        Ok(())
    })?;
    // A certificate that the server's authority did not sign.
    let stranger = host.folder().join("stranger");
    certificates(&host, &stranger)?;
    fs::copy(folder.join("ca.pem"), stranger.join("client/ca.pem"))?;
    let refused = remote(&host, &stranger.join("client"), &["ps"])?;
    ensure!(!refused.status.success(), "a stranger is let in");
    let plain = host.run("curl", &format!("-s http://{PLACE}/info"));
    ensure!(plain.is_err(), "there is an answer without TLS: {plain:?}");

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
    let ask = |words: &str| -> Result<Value> {
        let said = host.run("curl", &format!("-s --unix-socket {} {words}", socket.display()))?;
        serde_json::from_str(&said).with_context(|| said.clone())
    };
    let web = ask("http://docker/containers/web/json")?;
    ensure!(
        web["State"]["Running"] == true && web["Config"]["Env"] == Value::Array(Vec::new()),
        "{web:#}"
    );
    for refused in [
        "-X POST http://docker/containers/web/stop",
        "http://docker/containers/web/logs?stdout=1",
        "http://docker/swarm",
    ] {
        let said = ask(refused)?.to_string();
        ensure!(said.contains("is for reading"), "{refused}: {said}");
    }
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}

/// Writes the certificate and key of a new context as Docker's client reads them, and returns the cluster's root.
fn cluster_certificate(host: &Host, folder: &Path) -> Result<String> {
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
    fs::write(folder.join("cert.pem"), pem("cert")?)?;
    fs::write(folder.join("key.pem"), pem("key")?)?;
    Ok(pem("ca")?.to_owned())
}

#[test]
fn a_revoked_client_certificate_loses_dockers_api() -> Result<()> {
    let mut host = Host::new("revoked", HostOptions::default())?;
    let folder = host.folder().join("certificates");
    certificates(&host, &folder)?;
    let (server, client) = (folder.join("server"), folder.join("client"));
    host.set_daemon_args(&[
        "--docker-listen",
        PLACE,
        "--docker-certs-dir",
        &server.display().to_string(),
    ]);
    host.start_daemon()?;
    fs::write(server.join("ca.pem"), cluster_certificate(&host, &client)?)?;
    let users = host.shoal(&["user", "ls", "--format", "{{.Name}} {{.Role}} {{.Certificates}}"])?;
    ensure!(users.trim() == "ann admin 1", "{users}");
    until("the certificate is accepted", PATIENCE, || {
        let output = remote(&host, &client, &["ps"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })?;

    let mut events = remote_command(&host, &client, &["events", "--since", "1"])
        .stdout(Stdio::piped())
        .spawn()?;
    host.shoal(&["network", "create", "seen"])?;
    let mut lines = BufReader::new(events.stdout.take().context("no output")?).lines();
    lines.next().context("no event arrived")??;
    let id = host.shoal(&["user", "certs", "--quiet", "ann"])?;
    host.shoal(&["user", "revoke", id.trim()])?;
    let refused = remote(&host, &client, &["ps"])?;
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("was revoked"),
        "{refused:?}"
    );
    until("the open stream ends", PATIENCE, || {
        events.try_wait()?.context("it is open")
    })?;

    let credentials = host.shoal(&["user", "inspect", "--format", "{{json .Credentials}}", "ann"])?;
    ensure!(credentials.trim() == "[]", "{credentials}");
    host.shoal(&["user", "rm", "ann"])?;
    host.shoal_fails(1, &["user", "inspect", "ann"])?;
    host.finish()
}
