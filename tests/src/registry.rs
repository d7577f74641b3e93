//! Debian's image registry, run on a host over plain HTTP with one image, and a throttling proxy for it.
//!
//! The registry is a process of the host, so drop it before the host is finished.

use crate::{Host, RESPONSE_TIMEOUT, WAIT_TIMEOUT, busybox_archive, dist, hello_image, until};
use anyhow::{Context, Result};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpStream},
    path::PathBuf,
    process::Child,
    thread,
    time::Duration,
};

/// Addresses of the registry and of the throttling proxy.
const ADDRESS: &str = "127.0.0.1:5000";
const SLOW_ADDRESS: &str = "127.0.0.1:5001";

/// The proxy pauses after each chunk of this size.
const CHUNK_BYTES: usize = 8 << 10;
const PAUSE: Duration = Duration::from_millis(20);

/// Credentials of a private registry, and their `htpasswd` line.
const USER: &str = "ada";
const PASSWORD: &str = "open-sesame";
const USERS: &str = "ada:$2y$05$abcdefghijklmnopqrstuutXu9KzOt.1yBoZUeFWoT/914/JfszCO\n";

#[derive(Debug)]
pub struct Registry {
    process: Child,
    /// Access log, with one line per request.
    log: PathBuf,
}

impl Registry {
    /// Returns the `shoald` arguments needed to use the registry.
    pub fn daemon_args() -> Vec<String> {
        [ADDRESS, SLOW_ADDRESS]
            .into_iter()
            .flat_map(|address| ["--insecure-registry".to_owned(), address.to_owned()])
            .collect()
    }

    /// User and password of a private registry.
    pub const LOGIN: (&str, &str) = (USER, PASSWORD);

    /// Starts a registry on the host's 127.0.0.1:5000, with the image `hello:1`.
    pub fn start(host: &Host) -> Result<Self> {
        Self::start_as(host, false, "hello:1")
    }

    /// Like `start`, with another name for the image.
    pub fn start_with(host: &Host, image: &str) -> Result<Self> {
        Self::start_as(host, false, image)
    }

    /// Like `start`, but requires `LOGIN`.
    pub fn start_private(host: &Host) -> Result<Self> {
        Self::start_as(host, true, "hello:1")
    }

    fn start_as(host: &Host, is_private: bool, image: &str) -> Result<Self> {
        let users = host.dir().join("users");
        fs::write(&users, USERS)?;
        let (auth, creds) = if is_private {
            (
                format!("auth: {{htpasswd: {{realm: test, path: {}}}}}\n", users.display()),
                format!("--dest-creds={USER}:{PASSWORD}"),
            )
        } else {
            (String::new(), String::new())
        };
        let config = host.dir().join("registry.yml");
        let root = host.dir().join("registry").display().to_string();
        fs::write(
            &config,
            format!(
                "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: \"{ADDRESS}\"}}\nlog: {{level: error}}\n{auth}",
            ),
        )?;
        let mut command = host.command("docker-registry");
        let log = host.dir().join("registry.log");
        command.arg("serve").arg(&config).stdout(fs::File::create(&log)?);
        let process = command.spawn()?;
        let registry = Self { process, log };
        until("the registry", WAIT_TIMEOUT, || {
            host.run("curl", &format!("-s http://{ADDRESS}/v2/"))
        })?;
        let archive = hello_image(&dist())?.display().to_string();
        host.run(
            "skopeo",
            &format!(
                "copy -q --dest-tls-verify=false {creds} docker-archive:{archive} docker://{ADDRESS}/{image}"
            ),
        )?;
        Ok(registry)
    }

    /// Pushes busybox once for each architecture, and an index of these variants. Returns the index's
    /// reference and digest.
    pub fn push_index(host: &Host, architectures: &[&str]) -> Result<(String, String)> {
        let digest = |text: &str| format!("sha256:{}", hex::encode(Sha256::digest(text)));
        let mut manifests = Vec::new();
        for arch in architectures {
            let archive = host.dir().join("variant.tar");
            fs::write(&archive, busybox_archive(arch)?)?;
            let from = archive.display();
            let to = format!("docker://{ADDRESS}/multi:{arch}");
            host.run(
                "skopeo",
                &format!("copy -q --dest-tls-verify=false docker-archive:{from} {to}"),
            )?;
            let manifest = host.run("skopeo", &format!("inspect --raw --tls-verify=false {to}"))?;
            manifests.push(json!({
                "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
                "digest": digest(&manifest),
                "size": manifest.len(),
                "platform": {"os": "linux", "architecture": arch},
            }));
        }
        let media_type = "application/vnd.docker.distribution.manifest.list.v2+json";
        let index = json!({"schemaVersion": 2, "mediaType": media_type, "manifests": manifests}).to_string();
        let url = format!("http://{ADDRESS}/v2/multi/manifests/1");
        host.run(
            "curl",
            &format!("-sSf -X PUT -H Content-Type:{media_type} --data-binary {index} {url}"),
        )?;
        Ok((format!("{ADDRESS}/multi:1"), digest(&index)))
    }

    /// Starts a throttling proxy on the host's 127.0.0.1:5001.
    pub fn start_slow_proxy(&self, host: &Host) -> Result<()> {
        self.start_slow_proxy_on(host, host)
    }

    /// Starts the throttling proxy on `client`, for the registry on `home`.
    pub fn start_slow_proxy_on(&self, client: &Host, home: &Host) -> Result<()> {
        let registry_net = home.net()?;
        client.net()?.listen(SLOW_ADDRESS, move |client| {
            // On failure the client sees its connection close.
            if let Ok(server) = registry_net.connect(ADDRESS) {
                drop(relay(client, server));
            }
        })
    }

    /// Returns the path of each blob download, including repeats.
    pub fn blobs_sent(&self) -> Result<Vec<String>> {
        let log = fs::read_to_string(&self.log)?;
        let paths = log
            .lines()
            .filter_map(|line| line.split_once("\"GET ")?.1.split(' ').next());
        Ok(paths
            .filter(|path| path.contains("/blobs/"))
            .map(str::to_owned)
            .collect())
    }
}

/// Relays both directions, each on its own thread.
fn relay(client: TcpStream, server: TcpStream) -> Result<()> {
    for stream in [&client, &server] {
        stream.set_read_timeout(None)?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    }
    let mut from_client = client.try_clone()?;
    let mut to_server = server.try_clone()?;
    thread::spawn(move || {
        drop(io::copy(&mut from_client, &mut to_server));
        drop(to_server.shutdown(Shutdown::Write));
    });
    thread::spawn(move || {
        drop(trickle(&server, &client));
        drop(client.shutdown(Shutdown::Both));
    });
    Ok(())
}

fn trickle(mut from: &TcpStream, mut to: &TcpStream) -> Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(()),
            length => to
                .write_all(&chunk[..length])
                .context("the client stopped reading")?,
        }
        thread::park_timeout(PAUSE);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
