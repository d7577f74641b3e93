//! Misbehaving clients: they stop reading, truncate a body, or never finish one.
//!
//! Other clients must be unaffected, and nothing may be left behind.

use super::{call, docker, get_json, request};
use anyhow::{Result, ensure};
use rustix::net::RecvFlags;
use serde_json::json;
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, busybox_root, text, until};
use std::{
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
};

/// Sends the head of a request with this `Content-Length`.
fn send_head(host: &Host, line: &str, length: usize) -> Result<UnixStream> {
    let mut stream = UnixStream::connect(host.external_path(&host.run_dir().join("docker.sock")))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
    write!(
        stream,
        "{line} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    )?;
    Ok(stream)
}

/// Reads until the server closes. The server resets a connection whose body it has not read.
fn read_response(mut stream: &UnixStream) -> Result<String> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Err(error) if error.kind() != std::io::ErrorKind::ConnectionReset => Err(error.into()),
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

fn wait_no_staged_files(host: &Host) -> Result<()> {
    until("unfinished files to be removed", WAIT_TIMEOUT, || {
        let left = host.run(
            "find",
            &format!("{}/runtime/tmp -mindepth 1", host.state_dir().display()),
        )?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

#[test]
fn stalled_clients_do_not_block_others() -> Result<()> {
    /// Larger than all buffers between the daemon and a client.
    const LARGE: usize = 16 << 20;
    let host = Host::with_busybox("stalled")?;
    docker(
        &host,
        &["run", "-d", "--name", "web", "busybox:1", "sleep", "1000"],
    )?;
    let script =
        format!("head -c {LARGE} /dev/zero > /large; tr '\\0' x < /large | head -c 6000000 > /proc/1/fd/1");
    docker(&host, &["exec", "web", "sh", "-c", &script])?;
    let mut stalled = Vec::new();
    for path in ["archive?path=/large", "logs?stdout=1&follow=1", "export"].repeat(2) {
        let mut stream = send_head(&host, &format!("GET /containers/web/{path}"), 0)?;
        let mut status = [0; 12];
        stream.read_exact(&mut status)?;
        ensure!(&status == b"HTTP/1.1 200", "{path}: {status:?}");
        stalled.push(stream);
    }
    let whole = request(
        &host,
        "200",
        &[
            "--max-time",
            "30",
            "http://docker/containers/web/archive?path=/large",
        ],
    )?;
    ensure!(
        whole.len() > LARGE,
        "another client got only {} bytes",
        whole.len()
    );
    ensure!(
        read_response(&stalled[0])?.len() > LARGE,
        "a client that resumed reading lost bytes"
    );
    request(
        &host,
        "204",
        &[
            "--max-time",
            "30",
            "-X",
            "DELETE",
            "http://docker/containers/web?force=1",
        ],
    )?;
    drop(stalled);
    host.finish()
}

/// The response headers must arrive in a read of their own, even for a slow client: docker-py discards any
/// output that it reads together with them.
#[test]
fn docker_py_reads_headers_separately() -> Result<()> {
    let host = Host::with_busybox("headers")?;
    let program = "echo out; exec sleep 1000";
    docker(
        &host,
        &["run", "-d", "--name", "web", "busybox:1", "sh", "-c", program],
    )?;
    until("the first line", WAIT_TIMEOUT, || {
        ensure!(docker(&host, &["logs", "web"])? == "out\n", "no output yet");
        Ok(())
    })?;
    let exec = json!({"Cmd": ["echo", "out"], "AttachStdout": true});
    let exec = call(&host, "201", "POST /containers/web/exec", &exec)?;
    for path in [
        format!("/exec/{}/start", text(&exec, "Id")),
        "/containers/web/attach?stdout=1&logs=1".to_owned(),
        "/containers/web/attach?stdout=1&logs=1&stream=1".to_owned(),
    ] {
        let mut stream = UnixStream::connect(host.external_path(&host.run_dir().join("docker.sock")))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(
            stream,
            "POST {path} HTTP/1.1\r\nHost: docker\r\nUser-Agent: docker-sdk-python/7.1.0\r\n\
             Connection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
        )?;
        let frame = b"\x01\0\0\0\0\0\0\x04out\n";
        let mut buffer = [0; 4096];
        until("output to be queued behind the headers", WAIT_TIMEOUT, || {
            let queued = usize::try_from(rustix::io::ioctl_fionread(&stream)?)?;
            let (length, _) = rustix::net::recv(&stream, &mut buffer, RecvFlags::PEEK)?;
            let end = buffer[..length].windows(4).position(|bytes| bytes == b"\r\n\r\n");
            ensure!(end.is_some_and(|end| queued > end + 4), "{path}: {queued} bytes");
            Ok(())
        })?;
        let length = stream.read(&mut buffer)?;
        let first = String::from_utf8_lossy(&buffer[..length]);
        ensure!(
            first.starts_with("HTTP/1.1 101") && first.ends_with("\r\n\r\n"),
            "{path}: {first:?}"
        );
        let length = stream.read(&mut buffer)?;
        ensure!(&buffer[..length] == frame, "{path}: {:?}", &buffer[..length]);
    }
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}

#[test]
fn truncated_body_changes_nothing() -> Result<()> {
    let host = Host::with_busybox("cut")?;
    let archive = busybox_root()?;
    let one_file = tar_entry("Dockerfile", b"FROM busybox:1\nLABEL a=b\n")?;
    // Each body is shorter than its `Content-Length`. Some look complete otherwise.
    for (line, body) in [
        ("POST /containers/create", &br#"{"Image":"busybox:1"}"#[..]),
        ("POST /volumes/create", br#"{"Name":"da"#),
        (
            "POST /images/create?fromSrc=-&repo=cut",
            &archive[..archive.len() / 2],
        ),
        ("POST /images/create?fromSrc=-&repo=cut", &one_file),
        ("POST /images/load", &one_file),
        ("POST /build?t=cut", &one_file),
    ] {
        let mut stream = send_head(&host, line, body.len() + 4096)?;
        stream.write_all(body)?;
        stream.shutdown(Shutdown::Write)?;
        let response = read_response(&stream)?;
        ensure!(response.contains("\"message\""), "{line}: {response}");
    }
    wait_no_staged_files(&host)?;
    let info = get_json(&host, "/info")?;
    ensure!(info["Containers"] == 0 && info["Images"] == 1, "{info:#}");
    ensure!(
        docker(&host, &["volume", "ls", "-q"])?.is_empty(),
        "a volume was created"
    );
    host.finish()
}

/// Returns one tar entry, without the end-of-archive marker.
fn tar_entry(name: &str, content: &[u8]) -> Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, content)?;
    Ok(archive.get_ref().clone())
}

#[test]
fn endless_context_is_rejected_before_disk_fills() -> Result<()> {
    let options = HostOptions {
        disk: Some("128m"),
        ..HostOptions::default()
    };
    let mut host = Host::new("endless", options)?;
    host.start_daemon()?;
    let stream = send_head(&host, "POST /build", 1 << 50)?;
    let content = vec![b'x'; 256 << 10];
    let response = std::thread::scope(|scope| {
        scope.spawn(|| -> Result<()> {
            (0_u64..)
                .try_for_each(|number| Ok((&stream).write_all(&tar_entry(&number.to_string(), &content)?)?))
        });
        let response = read_response(&stream);
        drop(stream.shutdown(Shutdown::Both));
        response
    })?;
    ensure!(
        response.contains("is full") && !response.contains(", 0 KiB"),
        "{response}"
    );
    wait_no_staged_files(&host)?;
    host.import_busybox("busybox:1")?;
    docker(&host, &["run", "--rm", "busybox:1", "true"])?;
    host.finish()
}
