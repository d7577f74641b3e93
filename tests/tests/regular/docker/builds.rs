//! `docker build` with the classic builder.

use super::{docker, docker_fails, inspected, request};
use anyhow::{Result, ensure};
use shoal_tests::Host;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    os::unix::fs::symlink,
    path::Path,
};

const DOCKERFILE: &str = "FROM busybox:1\nARG V=1\nCOPY file /file\nRUN echo \"v=$V\" >> /file && cat /file\nLABEL a=b\n\
    CMD [\"cat\", \"/file\"]\n";

#[test]
fn a_directory_becomes_an_image() -> Result<()> {
    let host = Host::with_busybox("builds")?;
    let dir = host.dir().join("context");
    fs::create_dir(&dir)?;
    fs::write(dir.join("Dockerfile"), DOCKERFILE)?;
    fs::write(dir.join("file"), "hello\n")?;
    let context = dir.display().to_string();
    let output = docker(
        &host,
        &[
            "build",
            "-t",
            "app:1",
            "--build-arg",
            "V=7",
            "--label",
            "c=d",
            &context,
        ],
    )?;
    ensure!(output.contains("hello\nv=7\n"), "{output}");
    ensure!(
        output.contains("Successfully built ") && output.ends_with("Successfully tagged app:1\n"),
        "{output}"
    );
    ensure!(output.contains("Step 3/6 : COPY file /file\n"), "{output}");
    let image = inspected(&host, "image", "app:1")?;
    ensure!(image["Config"]["Cmd"][0] == "cat", "{image:#}");
    ensure!(
        image["Config"]["Labels"]["a"] == "b" && image["Config"]["Labels"]["c"] == "d",
        "{image:#}"
    );
    let quiet = docker(
        &host,
        &[
            "build",
            "-q",
            "--compress",
            "--build-arg",
            "V=7",
            "--label",
            "c=d",
            &context,
        ],
    )?;
    ensure!(
        quiet.trim() == image["Id"],
        "the same files yielded a different image: {quiet}"
    );

    fs::write(dir.join("Broken"), "FROM busybox:1\nRUN exit 3\n")?;
    let broken = dir.join("Broken").display().to_string();
    docker_fails(
        &host,
        &["build", "-f", &broken, &context],
        "Broken:2: The command '/bin/sh -c exit 3' returned a non-zero code: 3",
    )?;
    fs::write(dir.join("Broken"), "FRM busybox:1\n")?;
    docker_fails(&host, &["build", "-f", &broken, &context], "did you mean FROM?")?;
    check_options_and_prune(&host, &dir)?;
    host.finish()
}

fn check_options_and_prune(host: &Host, dir: &Path) -> Result<()> {
    let context = dir.display().to_string();
    // With a large context, the request is rejected before the client has sent all of it. The client must
    // still get the error.
    fs::write(dir.join("large"), vec![b'x'; 8 << 20])?;
    docker_fails(
        host,
        &["build", "--cpuset-mems", "7", &context],
        "\"cpusetmems\" of POST /build is not supported",
    )?;
    docker_fails(
        host,
        &["build", "--memory", "4k", &context],
        "Minimum memory limit allowed is",
    )?;
    let kept = docker(host, &["builder", "prune", "-f", "--filter", "until=1h"])?;
    ensure!(!kept.contains("sha256:"), "a recent step was pruned: {kept}");
    let pruned = docker(host, &["builder", "prune", "-f"])?;
    ensure!(pruned.contains("sha256:"), "no cached step was pruned: {pruned}");
    Ok(())
}

/// Each error is reported. `finish` checks that the failed builds left nothing.
#[test]
fn build_errors_are_reported() -> Result<()> {
    let host = Host::with_busybox("wrong")?;
    let dir = host.dir().join("context");
    fs::create_dir(&dir)?;
    symlink("/etc/hostname", dir.join("out"))?;
    let context = dir.display().to_string();
    for (dockerfile, expect) in [
        (
            "FROM busybox:1\nCOPY out /\n",
            "Dockerfile:2: out is not in the context",
        ),
        (
            "FROM busybox:1\nCOPY --from=3 a /\n",
            "Dockerfile:2: there is no stage 3",
        ),
        (
            "FROM busybox:1 AS a\nCOPY --from=b /x /\nFROM busybox:1 AS b\nCOPY --from=a /x /\n",
            "Dockerfile:2: stage b begins at line 3",
        ),
        (
            "FROM busybox:1\nRUN --security=insecure true\n",
            "Dockerfile:2: RUN --security is not supported",
        ),
    ] {
        fs::write(dir.join("Dockerfile"), dockerfile)?;
        docker_fails(&host, &["build", &context], expect)?;
    }
    // An archive that ends in the middle of a file.
    let whole = host.dir().join("whole.tar");
    let cut = host.dir().join("cut.tar");
    host.run("tar", &format!("-C {context} -cf {} Dockerfile", whole.display()))?;
    fs::write(&cut, &fs::read(&whole)?[..600])?;
    let body = format!("@{}", cut.display());
    let output = request(
        &host,
        "400",
        &["-X", "POST", "--data-binary", &body, "http://docker/build"],
    )?;
    ensure!(output.contains("the archive is cut off"), "{output}");
    check_push_failure(&host)?;
    host.finish()
}

/// Pushes to a registry that accepts the start of an upload and rejects the rest.
fn check_push_failure(host: &Host) -> Result<()> {
    host.net()?
        .listen("127.0.0.1:5000", |stream| drop(reject_uploads(&stream)))?;
    let name = "127.0.0.1:5000/app:1";
    docker(host, &["tag", "busybox:1", name])?;
    docker_fails(host, &["push", name], "quota exceeded")?;
    let output = host.shoal_fails(1, &["image", "push", name])?;
    ensure!(output.contains("quota exceeded"), "{output}");
    ensure!(
        inspected(host, "image", name)?["RepoTags"].is_array(),
        "the image is gone"
    );
    Ok(())
}

fn reject_uploads(mut stream: &TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let (status, body) = match first.split(' ').next() {
        Some("GET") => ("200 OK", "{}"),
        Some("POST") => ("202 Accepted\r\nLocation: /v2/app/blobs/uploads/1", ""),
        Some("PUT") => (
            "403 Forbidden",
            r#"{"errors":[{"code":"DENIED","message":"quota exceeded"}]}"#,
        ),
        _ => ("404 Not Found", ""),
    };
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )?;
    stream.flush()?;
    // Drain the request, so that the client receives the response.
    std::io::copy(&mut stream, &mut std::io::sink()).map(drop)
}
