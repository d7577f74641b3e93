//! A node's images, volumes and networks, their events and their disk usage.

use super::{docker, docker_command, docker_fails, docker_with, inspected, request, rows};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Registry, busybox_root, text};
use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

#[test]
fn images_volumes_and_networks() -> Result<()> {
    let host = Host::with_cluster("engine")?;
    let version = docker(
        &host,
        &["version", "--format", "{{.Server.APIVersion}} {{.Server.Os}}"],
    )?;
    ensure!(version.trim() == "1.45 linux", "{version}");
    let info = docker(
        &host,
        &[
            "info",
            "--format",
            "{{.Name}} {{.Swarm.ControlAvailable}} {{.Images}}",
        ],
    )?;
    ensure!(info.trim() == "engine true 0", "{info}");
    images(&host)?;
    volumes(&host)?;
    networks(&host)?;
    let kinds = rows(&host, &["system", "df"])?;
    let total = |kind: &str| {
        kinds
            .iter()
            .find(|row| row["Type"] == kind)
            .map(|row| text(row, "TotalCount"))
    };
    ensure!(total("Images").as_deref() == Some("1"), "{kinds:#?}");
    ensure!(total("Local Volumes").as_deref() == Some("0"), "{kinds:#?}");
    host.finish()
}

fn images(host: &Host) -> Result<()> {
    let id = docker_with(
        host,
        &["import", "-c", "CMD [\"sh\"]", "-", "busybox:1"],
        &busybox_root()?,
    )?;
    let found = inspected(host, "image", "busybox:1")?;
    ensure!(id.trim() == found["Id"], "{id} {found:#}");
    ensure!(
        found["Config"]["Cmd"][0] == "sh" && found["RepoTags"][0] == "busybox:1",
        "{found:#}"
    );
    docker(host, &["tag", "busybox:1", "team/app:2"])?;
    let listed = rows(host, &["images"])?;
    let names: Vec<String> = listed.iter().map(|row| text(row, "Repository")).collect();
    ensure!(
        names.len() == 2 && names.contains(&"team/app".to_owned()),
        "{listed:#?}"
    );
    ensure!(
        rows(host, &["images", "team/*"])?.len() == 1,
        "the pattern matches other images"
    );
    ensure!(
        rows(host, &["history", "busybox:1"])?.len() == 1,
        "expected one history entry"
    );

    let archive = host.dir().join("saved.tar").display().to_string();
    docker(host, &["save", "-o", &archive, "team/app:2"])?;
    docker(host, &["rmi", "team/app:2", "busybox:1"])?;
    ensure!(docker(host, &["images", "-q"])?.is_empty(), "an image is left");
    docker_fails(host, &["rmi", "busybox:1"], "No such image: busybox:1")?;
    let loaded = docker(host, &["load", "-i", &archive])?;
    ensure!(loaded.ends_with("Loaded image: team/app:2\n"), "{loaded}");
    let cut = host.dir().join("cut.tar");
    std::fs::write(&cut, &std::fs::read(&archive)?[..100_000])?;
    docker_fails(host, &["load", "-i", &cut.display().to_string()], "cut off")?;
    let pruned = docker(host, &["image", "prune", "-af"])?;
    ensure!(pruned.contains("untagged: team/app:2"), "{pruned}");
    docker(host, &["load", "-q", "-i", &archive]).map(drop)
}

fn volumes(host: &Host) -> Result<()> {
    docker(host, &["volume", "create", "--label", "a=b", "data"])?;
    let volume = inspected(host, "volume", "data")?;
    ensure!(
        volume["Driver"] == "local" && volume["Labels"]["a"] == "b",
        "{volume:#}"
    );
    docker(host, &["volume", "create"])?;
    ensure!(rows(host, &["volume", "ls"])?.len() == 2, "expected two volumes");
    ensure!(
        rows(host, &["volume", "ls", "-f", "label=a"])?.len() == 1,
        "expected the one with a label"
    );
    docker_fails(
        host,
        &["volume", "create", "-d", "nfs", "x"],
        "volume driver \"nfs\"",
    )?;
    docker(host, &["volume", "prune", "-f"])?;
    ensure!(
        docker(host, &["volume", "ls", "-q"])? == "data\n",
        "prune must keep only the named volume"
    );
    docker(host, &["volume", "rm", "data"]).map(drop)
}

fn networks(host: &Host) -> Result<()> {
    let range = ["--subnet", "10.9.0.0/24", "--ip-range", "10.9.0.128/25"];
    docker(host, &[&["network", "create"], &range[..], &["back"]].concat())?;
    let network = inspected(host, "network", "back")?;
    ensure!(
        network["IPAM"]["Config"][0]
            == serde_json::json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25"}),
        "{network:#}"
    );
    ensure!(network["Driver"] == "bridge", "{network:#}");
    ensure!(
        host.inspect("network", "back")?["Id"] == network["Id"],
        "{network:#}"
    );
    docker_fails(
        host,
        &["network", "create", "-d", "weave", "x"],
        "the network driver \"weave\" is not supported",
    )?;
    docker_fails(
        host,
        &["network", "create", "back"],
        "network with name back already exists",
    )?;
    let pruned = docker(host, &["network", "prune", "-f"])?;
    ensure!(pruned.contains("back"), "{pruned}");
    docker_fails(host, &["network", "rm", "host"], "cannot be removed")
}

#[test]
fn login_enables_pull_and_push() -> Result<()> {
    let host = Host::with_cluster("pulls")?;
    let registry = Registry::start_private(&host)?;
    let (user, password) = Registry::LOGIN;
    let server = "127.0.0.1:5000";
    let image = format!("{server}/hello:1");
    docker_fails(&host, &["pull", &image], "needs a login")?;
    let login = |password: &str| {
        docker_with(
            &host,
            &["login", "-u", user, "--password-stdin", server],
            password.as_bytes(),
        )
    };
    let error = login("guessed").unwrap_err().to_string();
    ensure!(error.contains("does not accept"), "{error}");
    login(password)?;
    let pulled = docker(&host, &["pull", &image])?;
    ensure!(
        pulled.contains(": Pull complete\n") && pulled.contains("Status: Downloaded newer image"),
        "{pulled}"
    );
    let again = docker(&host, &["pull", &image])?;
    ensure!(again.contains("Status: Image is up to date"), "{again}");
    let other = format!("{server}/team/hello:2");
    docker(&host, &["tag", &image, &other])?;
    let pushed = docker(&host, &["push", &other])?;
    ensure!(pushed.contains("2: digest: sha256:"), "{pushed}");
    docker(&host, &["rmi", &other, &image])?;
    docker(&host, &["pull", "-q", &other])?;
    docker_fails(&host, &["pull", &format!("{server}/nosuch:1")], "nosuch")?;
    drop(registry);
    host.finish()
}

#[test]
fn events_are_streamed() -> Result<()> {
    let host = Host::with_busybox("told")?;
    // Start in the past, so that it does not matter when the client connects.
    let args = [
        "events",
        "--since",
        "1h",
        "--format",
        "{{.Type}} {{.Action}}",
        "-f",
        "type=container",
        "-f",
        "type=service",
    ];
    let mut follow = docker_command(&host, &args).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(follow.stdout.take().context("no output")?).lines();
    host.create("web", &[], &shoal_tests::SLEEP)?;
    for expect in ["service create", "container create", "container start"] {
        let line = lines.next().context("the events ended")??;
        ensure!(line == expect, "expected {expect}, found {line}");
    }
    follow.kill()?;
    follow.wait()?;
    // The client would round a relative time down to a whole second.
    let now = format!("{:.9}", std::time::UNIX_EPOCH.elapsed()?.as_secs_f64());
    let past = [
        "events",
        "--since",
        "1h",
        "--until",
        &now,
        "-f",
        "event=start",
        "--format",
        "{{.Actor.ID}}",
    ];
    let started = docker(&host, &past)?;
    let container = text(
        &shoal_tests::json_lines(&host.shoal(&["ps", "--no-trunc", "--format", "json"])?)?[0],
        "ID",
    );
    ensure!(started.trim() == container, "{started} {container}");
    host.finish()
}

#[test]
fn invalid_requests_are_rejected_by_name() -> Result<()> {
    let host = Host::with_cluster("refusals")?;
    let base = "http://docker";
    let get = |status: &str, path: &str| request(&host, status, &[&format!("{base}{path}")]);
    ensure!(get("200", "/_ping")? == "OK", "no ping");
    for (status, path, expect) in [
        (
            "400",
            "/v1.46/info",
            "client version 1.46 is too new. Maximum supported API version is 1.45",
        ),
        ("400", "/v1.23/info", "client version 1.23 is too old"),
        ("404", "/v1.45/nosuch", "page not found"),
        (
            "400",
            "/images/json?filters=%7B%22nmae%22%3A%5B%22a%22%5D%7D",
            "invalid filter 'nmae'",
        ),
        ("400", "/images/json?filters=%7B", "invalid filter: expected JSON"),
        ("400", "/images/search?term=a&limit=101", "outside the range"),
        ("404", "/volumes/nosuch?unknown=1", "no such volume"),
        ("404", "/plugins/team/sshfs/json", "not found"),
        ("501", "/plugins/privileges?remote=a", "shoal plugin"),
    ] {
        let response = get(status, path)?;
        ensure!(
            response.starts_with("{\"message\":") && response.contains(expect),
            "{path}: {response}"
        );
    }
    let post = |status: &str, path: &str, body: &str| {
        request(
            &host,
            status,
            &["-X", "POST", "-d", body, &format!("{base}{path}")],
        )
    };
    for (path, body, expect) in [
        ("/volumes/create", "{\"Name\":", "invalid JSON"),
        ("/volumes/create", "[1]", "expected a JSON object"),
        ("/volumes/create", "{\"Name\":7}", "Name: invalid type"),
        (
            "/volumes/create",
            "{\"ClusterVolumeSpec\":{\"Group\":\"a\"}}",
            "ClusterVolumeSpec is not supported",
        ),
        (
            "/services/create",
            "{\"Name\":\"a\",\"TaskTemplate\":{\"LogDriver\":{\"Name\":\"syslog\"}}}",
            "TaskTemplate.LogDriver.Name",
        ),
    ] {
        let response = post("400", path, body)?;
        ensure!(response.contains(expect), "{path} {body}: {response}");
    }
    host.finish()
}
