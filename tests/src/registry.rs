//! A registry of images on a host: Debian's, plain, with one image; and a slow way to it.
//!
//! It is a process of the host: whoever started it drops it before the host is finished.

use crate::{ANSWER, Host, PATIENCE, dist, hello_image, until};
use anyhow::{Context, Result};
use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpStream},
    path::PathBuf,
    process::Child,
    thread,
    time::Duration,
};

/// Where it is, and where it is slow.
const PLACE: &str = "127.0.0.1:5000";
const SLOW_PLACE: &str = "127.0.0.1:5001";

/// Over the slow way so much comes at once, and then nothing for a while.
const PIECE: usize = 8 << 10;
const PAUSE: Duration = Duration::from_millis(20);

/// `ada` and her password where a registry asks for them, and their line in `htpasswd`.
const USER: &str = "ada";
const PASSWORD: &str = "open-sesame";
const USERS: &str = "ada:$2y$05$abcdefghijklmnopqrstuutXu9KzOt.1yBoZUeFWoT/914/JfszCO\n";

#[derive(Debug)]
pub struct Registry {
    process: Child,
    /// A line for each request.
    log: PathBuf,
}

impl Registry {
    /// What the daemon must be told to use it.
    pub fn daemon_args() -> Vec<String> {
        [PLACE, SLOW_PLACE]
            .into_iter()
            .flat_map(|place| ["--insecure-registry".to_owned(), place.to_owned()])
            .collect()
    }

    /// Who may use a private one, and by which password.
    pub const LOGIN: (&str, &str) = (USER, PASSWORD);

    /// On 127.0.0.1:5000 of the host, with the image `hello:1`.
    pub fn start(host: &Host) -> Result<Self> {
        Self::start_as(host, false, "hello:1")
    }

    /// The same with the image under another name.
    pub fn start_with(host: &Host, image: &str) -> Result<Self> {
        Self::start_as(host, false, image)
    }

    /// The same, but for `LOGIN` alone.
    pub fn start_private(host: &Host) -> Result<Self> {
        Self::start_as(host, true, "hello:1")
    }

    fn start_as(host: &Host, is_private: bool, image: &str) -> Result<Self> {
        let users = host.folder().join("users");
        fs::write(&users, USERS)?;
        let (auth, creds) = match is_private {
            true => (
                format!("auth: {{htpasswd: {{realm: test, path: {}}}}}\n", users.display()),
                format!("--dest-creds={USER}:{PASSWORD}"),
            ),
            false => (String::new(), String::new()),
        };
        let config = host.folder().join("registry.yml");
        let root = host.folder().join("registry").display().to_string();
        fs::write(
            &config,
            format!(
                "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: \"{PLACE}\"}}\nlog: {{level: error}}\n{auth}",
            ),
        )?;
        let mut command = host.command("docker-registry");
        let log = host.folder().join("registry.log");
        command.arg("serve").arg(&config).stdout(fs::File::create(&log)?);
        let process = command.spawn()?;
        let registry = Self { process, log };
        until("the registry", PATIENCE, || {
            host.run("curl", &format!("-s http://{PLACE}/v2/"))
        })?;
        let archive = hello_image(&dist())?.display().to_string();
        host.run(
            "skopeo",
            &format!(
                "copy -q --dest-tls-verify=false {creds} docker-archive:{archive} docker://{PLACE}/{image}"
            ),
        )?;
        Ok(registry)
    }

    /// A way to it on 127.0.0.1:5001 by which everything takes its time.
    pub fn slowly(&self, host: &Host) -> Result<()> {
        self.slowly_from(host, host)
    }

    /// The same from any host to the one that it runs on.
    pub fn slowly_from(&self, client: &Host, home: &Host) -> Result<()> {
        let there = home.net()?;
        client.net()?.listen(SLOW_PLACE, move |client| {
            // Whoever asks sees a connection that ends.
            if let Ok(server) = there.connect(PLACE) {
                drop(relay(client, server));
            }
        })
    }

    /// The path of every blob that it has sent, once for each time.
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

/// Both ways at once, on threads of their own.
fn relay(client: TcpStream, server: TcpStream) -> Result<()> {
    for stream in [&client, &server] {
        stream.set_read_timeout(None)?;
        stream.set_write_timeout(Some(ANSWER))?;
    }
    let (mut asks, mut is_asked) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || {
        drop(io::copy(&mut asks, &mut is_asked));
        drop(is_asked.shutdown(Shutdown::Write));
    });
    thread::spawn(move || {
        drop(trickle(&server, &client));
        drop(client.shutdown(Shutdown::Both));
    });
    Ok(())
}

fn trickle(mut from: &TcpStream, mut to: &TcpStream) -> Result<()> {
    let mut piece = vec![0; PIECE];
    loop {
        match from.read(&mut piece)? {
            0 => return Ok(()),
            length => to.write_all(&piece[..length]).context("nobody reads")?,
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
