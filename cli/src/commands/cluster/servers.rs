//! Runs the steps of `cluster setup`, `cluster upgrade` and `stack import` on a server, as root.
//!
//! Scripts are constants. Values reach them as quoted arguments, and secrets on standard input.

mod package;

pub(crate) use package::Package;

use super::unlock::read_secret;
use crate::{
    commands::now,
    connect::ssh::{Destination, GREETING, SSH_FAILED, SharedLogin, read_greeting},
    failure::{Failures, hinted},
    output::note_line,
};
use anyhow::{Context, Result, ensure};
use std::{process::Output, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::Mutex,
};

/// Each server has a process, and probes all others.
const MAX_SERVERS: usize = 64;

/// An installation that takes longer is probably waiting for the package manager.
const SLOW_INSTALLATION: Duration = Duration::from_secs(30);

const PREAMBLE: &str = include_str!("servers/preamble.sh");

pub(crate) struct Server {
    pub(crate) destination: Destination,
    /// How many seconds its clock differs from this machine's, at least.
    pub(crate) clock_error: u64,
    access: Access,
    login: Mutex<Option<SharedLogin>>,
    facts: String,
    /// Selects another client and daemon than the installed ones.
    exports: String,
}

enum Access {
    Root,
    Sudo,
    Password(String),
}

impl Server {
    /// Logs in to one server after the other, since each may ask a question. Reports all failures.
    pub(crate) async fn open_all(destinations: &[Destination]) -> Result<Vec<Self>> {
        ensure!(
            destinations.len() <= MAX_SERVERS,
            "expected at most {MAX_SERVERS} servers"
        );
        let mut results = Vec::new();
        for destination in destinations {
            results.push(Self::open(destination.clone(), String::new()).await);
        }
        all_of(results)
    }

    /// Returns this machine, whose daemon listens on `socket`.
    pub(crate) async fn local(socket: &std::path::Path) -> Result<Self> {
        let quote = |path: &std::path::Path| shell_words::quote(&path.to_string_lossy()).into_owned();
        let folder = std::env::current_exe()?.with_file_name("");
        Self::open(
            Destination::this_machine(),
            format!("SHOAL_HOST={} PATH={}:$PATH\n", quote(socket), quote(&folder)),
        )
        .await
    }

    async fn open(destination: Destination, exports: String) -> Result<Self> {
        let mut server = Self {
            login: Mutex::new(SharedLogin::open(&destination).await?),
            destination,
            clock_error: 0,
            access: Access::Root,
            facts: String::new(),
            exports,
        };
        let probe = "if [ $(id -u) = 0 ]; then echo root; elif sudo -kn sh -c : 2>/dev/null; then echo sudo; else command -v sudo || true; fi";
        let place = server.destination.to_string();
        let refusal = || {
            hinted(
                format!("cannot become root on {place}"),
                "Log in as root or as a user of sudo, and check the password.",
            )
        };
        server.access = match server.run(probe, &[]).await?.as_str() {
            "root" => Access::Root,
            "sudo" => Access::Sudo,
            "" => return Err(refusal()),
            _ => Access::Password(read_secret(&format!("Password for sudo on {place}:"))? + "\n"),
        };
        let seconds = || now().0 / 1_000_000_000;
        let before = seconds();
        let output = server
            .output(include_str!("servers/facts.sh"), &[], None::<&[u8]>)
            .await?;
        if output.status.code() != Some(SSH_FAILED) && text_of(&output).is_none() {
            return Err(refusal());
        }
        server.facts = server.result(&output)?;
        let time: i64 = server
            .fact("time")
            .parse()
            .with_context(|| format!("{place} has reported no time"))?;
        server.clock_error = time.abs_diff(time.max(before).min(seconds()));
        Ok(server)
    }

    /// Returns the values of a key in `facts.sh`.
    pub(crate) fn facts(&self, key: &'static str) -> impl Iterator<Item = &str> {
        self.facts
            .lines()
            .filter_map(move |it| it.strip_prefix(key)?.strip_prefix(' '))
    }

    /// Returns the first of these values, or an empty one.
    pub(crate) fn fact(&self, key: &'static str) -> &str {
        self.facts(key).next().unwrap_or_default()
    }

    /// Lets the user who logs in use the daemon's socket.
    pub(crate) async fn grant_socket(&self) -> Result<()> {
        if matches!(self.access, Access::Root) {
            return Ok(());
        }
        let groups = self
            .destination
            .command(&[], &["id", "-nG"])
            .output()
            .await?
            .stdout;
        if !String::from_utf8_lossy(&groups)
            .split_whitespace()
            .any(|group| group == "shoal")
        {
            self.run(r#"usermod -aG shoal "$SUDO_USER""#, &[]).await?;
            // A connection keeps the groups of its login.
            *self.login.lock().await = SharedLogin::open(&self.destination).await?;
        }
        Ok(())
    }

    /// Installs the distribution's programs for AppArmor and for mirrors. A cluster works without them, so a failure is a
    /// warning.
    pub(crate) async fn install_tools(&self) {
        for package in self.facts("wants") {
            let script = include_str!("servers/tool.sh");
            if let Err(error) = self.announcing_waits(self.run(script, &[package])).await {
                let use_case = if package == "apparmor" {
                    "confine containers with AppArmor"
                } else {
                    "have mirrors"
                };
                let place = &self.destination;
                note_line(&format!(
                    "shoal: warning: {place} cannot {use_case} until you install {package}: {error}"
                ));
            }
        }
    }

    /// Runs `install.sh`.
    pub(crate) async fn install(&self, args: &[&str]) -> Result<()> {
        let installation = self.run(include_str!("servers/install.sh"), args);
        self.announcing_waits(installation).await.map(drop)
    }

    async fn announcing_waits<T>(&self, installation: impl Future<Output = T>) -> T {
        let announce = async {
            tokio::time::sleep(SLOW_INSTALLATION).await;
            let place = &self.destination;
            note_line(&format!(
                "Still installing on {place}; a busy package manager gets up to 15 minutes"
            ));
            std::future::pending().await
        };
        tokio::select! {
            result = installation => result,
            never = announce => never,
        }
    }

    /// Returns the addresses at which no firewall hides the managers' port from this server.
    pub(crate) async fn reachable(&self, port: u16, addresses: &[&str]) -> Result<Vec<String>> {
        Ok(self
            .run(
                include_str!("servers/reach.sh"),
                &[&[port.to_string().as_str()], addresses].concat(),
            )
            .await?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Sends `count` datagrams to a port of each address. Returns how many this server has got for ports without a listener.
    pub(crate) async fn send_datagrams(&self, port: u16, count: u64, addresses: &[&str]) -> Result<u64> {
        let port = port.to_string();
        let count = count.to_string();
        let args = [&[port.as_str(), &count], addresses].concat();
        Ok(self
            .run(include_str!("servers/datagrams.sh"), &args)
            .await?
            .parse()?)
    }

    /// Returns whether the server lacks one of the programs that `facts.sh` looks for.
    pub(crate) fn lacks(&self, program: &str) -> bool {
        self.facts("lacks").any(|lacking| lacking == program)
    }

    pub(crate) async fn run(&self, script: &'static str, args: &[&str]) -> Result<String> {
        self.result(&self.output(script, args, None::<&[u8]>).await?)
    }

    pub(crate) async fn feed(
        &self,
        script: &'static str,
        args: &[&str],
        input: impl AsyncRead + Unpin,
    ) -> Result<String> {
        self.result(&self.output(script, args, Some(input)).await?)
    }

    fn result(&self, output: &Output) -> Result<String> {
        match text_of(output) {
            Some(text) if output.status.success() => Ok(text),
            _ => Err(self.destination.error(output)),
        }
    }

    async fn output(
        &self,
        script: &'static str,
        args: &[&str],
        input: Option<impl AsyncRead + Unpin>,
    ) -> Result<Output> {
        let (sudo, password): (&[&str], &str) = match &self.access {
            Access::Root => (&[], ""),
            Access::Sudo => (&["sudo", "-n"], ""),
            // With -k, sudo always takes the password, which the script would otherwise read as data.
            Access::Password(line) => (&["sudo", "-kS", "-p", ""], line),
        };
        let script = format!("{PREAMBLE}{}echo {GREETING}{script}", self.exports);
        let words = [sudo, &["sh", "-ec", &script, "sh"], args].concat();
        let mut child = self
            .destination
            .command(&[], &words)
            .spawn()
            .context("cannot run ssh")?;
        let (mut stdin, stdout) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .context("ssh has no pipes")?;
        let mut stdout = BufReader::new(stdout);
        let mut text = Vec::new();
        // A script that stops reading fails with a better message, and one that needs all input verifies it.
        drop(stdin.write_all(password.as_bytes()).await);
        // sudo-rs swallows whatever arrives together with the password.
        let has_started = input.is_some() && read_greeting(&mut stdout, &mut text).await?;
        let send = async move {
            if let Some(mut input) = input
                && has_started
            {
                drop(tokio::io::copy(&mut input, &mut stdin).await);
            }
            drop(stdin);
            std::future::pending().await
        };
        let receive = async { tokio::try_join!(stdout.read_to_end(&mut text), child.wait_with_output()) };
        let (_, output) = tokio::select! {
            result = receive => result?,
            never = send => never,
        };
        Ok(Output {
            stdout: text,
            ..output
        })
    }
}

fn text_of(output: &Output) -> Option<String> {
    Some(
        String::from_utf8_lossy(&output.stdout)
            .split_once(GREETING)?
            .1
            .trim()
            .to_owned(),
    )
}

/// Returns all values, or reports all errors.
pub(crate) fn all_of<T>(results: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut failures = Failures::default();
    let values = results.into_iter().filter_map(|it| failures.record(it)).collect();
    failures.finish().map(|()| values)
}
