//! `docker build`, by the classic builder.

use super::{docker, docker_fails, inspected, request};
use anyhow::{Result, ensure};
use shoal_tests::Host;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    os::unix::fs::symlink,
};

const DOCKERFILE: &str = "FROM busybox:1\nARG V=1\nCOPY file /file\nRUN echo \"v=$V\" >> /file && cat /file\nLABEL a=b\n\
    CMD [\"cat\", \"/file\"]\n";

#[test]
fn a_directory_becomes_an_image() -> Result<()> {
    let host = Host::with_busybox("builds")?;
    let folder = host.folder().join("context");
    fs::create_dir(&folder)?;
    fs::write(folder.join("Dockerfile"), DOCKERFILE)?;
    fs::write(folder.join("file"), "hello\n")?;
    let context = folder.display().to_string();
    let said = docker(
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
    ensure!(said.contains("hello\nv=7\n"), "{said}");
    ensure!(
        said.contains("Successfully built ") && said.ends_with("Successfully tagged app:1\n"),
        "{said}"
    );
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
        "the same files make another image: {quiet}"
    );

    fs::write(folder.join("Broken"), "FROM busybox:1\nRUN exit 3\n")?;
    let broken = folder.join("Broken").display().to_string();
    docker_fails(
        &host,
        &["build", "-f", &broken, &context],
        "Broken:2: The command '/bin/sh -c exit 3' returned a non-zero code: 3",
    )?;
    fs::write(folder.join("Broken"), "FRM busybox:1\n")?;
    docker_fails(&host, &["build", "-f", &broken, &context], "did you mean FROM?")?;
    // Refused before the client has sent all of it.
    fs::write(folder.join("large"), vec![b'x'; 8 << 20])?;
    docker_fails(
        &host,
        &["build", "--cpu-shares", "7", &context],
        "\"cpushares\" of POST /build is not supported",
    )?;
    let pruned = docker(&host, &["builder", "prune", "-f"])?;
    ensure!(pruned.contains("sha256:"), "the steps are kept: {pruned}");
    host.finish()
}

/// Each is named, and what was begun is gone: the host is looked through at the end.
#[test]
fn what_is_wrong_with_a_build_is_named() -> Result<()> {
    let host = Host::with_busybox("wrong")?;
    let folder = host.folder().join("context");
    fs::create_dir(&folder)?;
    symlink("/etc/hostname", folder.join("out"))?;
    let context = folder.display().to_string();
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
        fs::write(folder.join("Dockerfile"), dockerfile)?;
        docker_fails(&host, &["build", &context], expect)?;
    }
    // An archive that ends in the middle of a file.
    let (whole, cut) = (host.folder().join("whole.tar"), host.folder().join("cut.tar"));
    host.run("tar", &format!("-C {context} -cf {} Dockerfile", whole.display()))?;
    fs::write(&cut, &fs::read(&whole)?[..600])?;
    let body = format!("@{}", cut.display());
    let said = request(
        &host,
        "400",
        &["-X", "POST", "--data-binary", &body, "http://docker/build"],
    )?;
    ensure!(said.contains("the archive is cut off"), "{said}");
    half_way(&host)?;
    host.finish()
}

/// A registry that takes the beginning of an image and refuses the rest.
fn half_way(host: &Host) -> Result<()> {
    host.net()?
        .listen("127.0.0.1:5000", |stream| drop(refuse_uploads(&stream)))?;
    let name = "127.0.0.1:5000/app:1";
    docker(host, &["tag", "busybox:1", name])?;
    docker_fails(host, &["push", name], "quota exceeded")?;
    let said = host.shoal_fails(1, &["image", "push", name])?;
    ensure!(said.contains("quota exceeded"), "{said}");
    ensure!(
        inspected(host, "image", name)?["RepoTags"].is_array(),
        "the image is gone"
    );
    Ok(())
}

fn refuse_uploads(mut stream: &TcpStream) -> std::io::Result<()> {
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
    // What comes still is read, so that the answer is not lost.
    std::io::copy(&mut stream, &mut std::io::sink()).map(drop)
}
