//! The volumes of containers that are not running: their creation, their protection, and copies into them.

use super::{call, docker, docker_fails, docker_output, docker_with, inspected, request};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::Host;
use std::fs;

fn run(host: &Host, line: &str) -> Result<String> {
    docker(host, &line.split(' ').collect::<Vec<_>>())
}

fn volumes(host: &Host) -> Result<Vec<String>> {
    Ok(run(host, "volume ls -q")?.lines().map(str::to_owned).collect())
}

#[test]
fn stopped_containers_have_their_volumes() -> Result<()> {
    let host = Host::with_busybox("volumes")?;
    volumes_exist_from_creation(&host).context("creation")?;
    copies_reach_mounts(&host).context("copies")?;
    empty_subpaths_are_populated(&host).context("subpaths")?;
    host.finish()
}

fn volumes_exist_from_creation(host: &Host) -> Result<()> {
    let empty = host.dir().join("empty.tar");
    fs::write(&empty, [0; 1024])?;
    let import = "http://docker/images/create?fromSrc=-&repo=declares&changes=VOLUME+/declared";
    request(
        host,
        "200",
        &["--data-binary", &format!("@{}", empty.display()), import],
    )?;
    // The import is complete when its response begins, so a failure has a status of its own.
    request(host, "400", &["--data-binary", &"x".repeat(2048), import])?;

    let create = "create --name new --tmpfs /t:exec -v /anonymous -v named:/named declares true";
    run(host, create)?;
    let details = inspected(host, "container", "new")?;
    let mounts = details["Mounts"].as_array().context("no mounts")?;
    let mut names: Vec<&str> = mounts.iter().filter_map(|mount| mount["Name"].as_str()).collect();
    names.sort_unstable();
    ensure!(names.len() == 3 && volumes(host)? == names, "{names:?}");
    host.shoal(&["volume", "prune", "--all", "--force"])?;
    for name in &names {
        let error = host.shoal_fails(1, &["volume", "rm", name])?;
        ensure!(error.contains("is in use by new"), "{error}");
    }
    run(host, "rm new")?;
    ensure!(volumes(host)? == names);
    run(host, "volume prune -f")?;

    run(host, create)?;
    run(host, "rm -v new")?;
    run(host, create)?;
    host.shoal(&["rm", "-v", "new"])?;
    let invalid = "create --name new --mount dst=/v,volume-opt=colour=red declares true";
    docker_fails(host, &invalid.split(' ').collect::<Vec<_>>(), "colour")?;
    call(host, "404", "GET /containers/new/json", &Value::Null)?;
    ensure!(volumes(host)? == ["named"]);
    Ok(())
}

fn copies_reach_mounts(host: &Host) -> Result<()> {
    let source = host.dir().join("source");
    let bound = host.dir().join("bound");
    fs::create_dir_all(source.join("srv/data/inner"))?;
    for file in ["srv/plain", "srv/data/in-volume", "srv/data/inner/in-bind"] {
        fs::write(source.join(file), file)?;
    }
    host.administer(&format!("mkdir {}", bound.display()))?;
    let source = source.display();
    let bind = bound.display();
    let mounts = format!("-v {bind}:/srv/data/inner -v data:/srv/data -v named:/fixed:ro");
    // The command does not exist, as is usual for a container that only serves for copies.
    run(host, &format!("create --name box {mounts} busybox:1 missing"))?;
    run(host, &format!("cp {source}/. box:/"))?;
    ensure!(fs::read(bound.join("in-bind"))? == b"srv/data/inner/in-bind");
    let stored = run(host, "run --rm -v data:/v busybox:1 cat /v/in-volume")?;
    ensure!(stored == "srv/data/in-volume", "{stored}");
    docker_fails(host, &["cp", &format!("{source}/."), "box:/fixed"], "Read-only")?;

    for (path, prefix) in [("/", "/"), ("/./", "./")] {
        let archive = docker_output(host, &["cp", &format!("box:{path}"), "-"], b"")?.stdout;
        let mut archive = tar::Archive::new(&archive[..]);
        let names = archive
            .entries()?
            .map(|entry| Ok(entry?.path_bytes().into_owned()));
        let names = names.collect::<Result<Vec<_>>>()?;
        for name in ["", "srv/plain", "srv/data/in-volume", "srv/data/inner/in-bind"] {
            ensure!(
                names.contains(&format!("{prefix}{name}").into_bytes()),
                "{path}: {name}"
            );
        }
    }
    run(host, "rm box").map(drop)
}

fn empty_subpaths_are_populated(host: &Host) -> Result<()> {
    let script = b"mkdir /v/empty; ln -s / /v/out";
    docker_with(
        host,
        &["run", "--rm", "-i", "-v", "parts:/v", "busybox:1", "sh"],
        script,
    )?;
    let mount = |subpath: &str| format!("src=parts,dst=/etc,volume-subpath={subpath}");
    run(
        host,
        &format!("run --rm --mount {} busybox:1 true", mount("empty")),
    )?;
    let copied = run(host, "run --rm -v parts:/v busybox:1 cat /v/empty/passwd")?;
    ensure!(copied.starts_with("root:"), "{copied}");
    for (subpath, phrase) in [
        ("out", "escapes the base directory"),
        ("none", "cannot access path none"),
    ] {
        docker_fails(
            host,
            &["run", "--rm", "--mount", &mount(subpath), "busybox:1", "true"],
            phrase,
        )?;
    }
    Ok(())
}
