//! Reaches a daemon's socket through the system's `ssh`, which runs `shoal dial-stdio` on the server.
//!
//! A library would not know the user's keys, agents and jump hosts, and servers often forbid forwarding.

mod shared;

pub(crate) use shared::SharedLogin;

use crate::{context::Learned, failure::hinted};
use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use std::{
    fmt,
    process::{Output, Stdio},
    str::FromStr,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader, Join},
    process::{Child, ChildStdin, ChildStdout, Command},
};
use tonic::transport::{Channel, Endpoint};

/// Precedes a remote program's output, because login scripts may print before it.
pub(crate) const GREETING: &str = "shoal-begins\n";
const MAX_NOISE_BYTES: u64 = 64 << 10;
const MAX_REFUSAL_CHARS: usize = 2000;

/// The exit code with which `ssh` reports its own failures.
pub(crate) const SSH_FAILED: i32 = 255;

type Stream = Join<BufReader<ChildStdout>, ChildStdin>;

/// `[ssh://][USER@]HOST[:PORT]`, without any character that a shell or `ssh` could take as syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    text: String,
    login: String,
    port: Option<u16>,
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let expected = || {
            format!(
                "expected a server such as root@example.com or ssh://me@[2001:db8::1]:22, found {given:?}"
            )
        };
        let text = given.strip_prefix("ssh://").unwrap_or(given);
        let (login, port) = match text
            .rsplit_once(':')
            .filter(|(it, _)| it.ends_with(']') || !it.contains(':'))
        {
            Some((login, port)) => (login, Some(port.parse().ok().ok_or_else(expected)?)),
            None => (text, None),
        };
        let login = login.replace(['[', ']'], "");
        let is_plain = |part: &str| {
            !part.is_empty()
                && !part.starts_with('-')
                && part
                    .chars()
                    .all(|it| it.is_ascii_alphanumeric() || "-_.:".contains(it))
        };
        login
            .split('@')
            .all(is_plain)
            .then(|| Self {
                text: text.to_owned(),
                login,
                port,
            })
            .ok_or_else(expected)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Destination {
    /// Returns a destination whose commands run here, without `ssh`.
    pub(crate) fn this_machine() -> Self {
        Self {
            text: "this machine".to_owned(),
            login: String::new(),
            port: None,
        }
    }

    /// Returns a command with piped streams that runs these words on the server.
    pub(crate) fn command(&self, flags: &[&str], words: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args([
            "-T",
            "-oConnectTimeout=15",
            "-oServerAliveInterval=10",
            "-oRemoteCommand=none",
            "-oClearAllForwardings=yes",
        ]);
        command
            .args(flags)
            .args(shared::flags(self))
            .args(self.port.map(|it| format!("-p{it}")))
            .args(["--", &self.login, &shell_words::join(words)]);
        if self.login.is_empty() {
            command = Command::new("env");
            command.args(words);
        }
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Describes a failed command.
    pub(crate) fn error(&self, output: &Output) -> anyhow::Error {
        // A server that refuses a user, as cloud-init does for root, explains that on standard output.
        let refusal = String::from_utf8_lossy(&output.stdout);
        let refusal = if refusal.contains(GREETING) { "" } else { &refusal };
        let text = format!(
            "{refusal:.MAX_REFUSAL_CHARS$}{}",
            String::from_utf8_lossy(&output.stderr)
        )
        .replace('\r', "");
        let text = crate::output::escape_controls(text.trim());
        match output.status.code() {
            Some(SSH_FAILED) => hinted(
                format!("cannot log in to {self}"),
                format!("{text}\nMake `ssh ssh://{self}` work, and repeat the command."),
            ),
            _ => hinted(
                format!("a command on {self} has failed ({})", output.status),
                text,
            ),
        }
    }

    async fn dial(&self) -> Result<Stream> {
        let (child, stream) = self.start(&[], &["shoal", "dial-stdio"]).await?;
        tokio::spawn(child.wait_with_output());
        Ok(stream)
    }

    /// Starts a command on the server, and waits for its greeting.
    async fn start(&self, flags: &[&str], words: &[&str]) -> Result<(Child, Stream)> {
        let mut child = self.command(flags, words).spawn().context("cannot run ssh")?;
        let (output, input) = child
            .stdout
            .take()
            .zip(child.stdin.take())
            .context("ssh has no pipes")?;
        let mut output = BufReader::new(output);
        let mut noise = Vec::new();
        if !read_greeting(&mut output, &mut noise).await? {
            drop((output, input));
            return Err(self.error(&Output {
                stdout: noise,
                ..child.wait_with_output().await?
            }));
        }
        Ok((child, tokio::io::join(output, input)))
    }
}

/// Appends a command's output to `text` up to its greeting. Returns false if there is none.
pub(crate) async fn read_greeting(
    output: &mut BufReader<ChildStdout>,
    text: &mut Vec<u8>,
) -> std::io::Result<bool> {
    let mut output = output.take(MAX_NOISE_BYTES);
    while !text.ends_with(GREETING.as_bytes()) {
        if output.read_until(b'\n', text).await? == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Connects to the first server that responds, and again whenever the connection is lost.
pub(super) async fn connect(destinations: &[Destination], context: Option<&str>) -> Result<Channel> {
    let mut all = destinations.to_vec();
    let mut first = Some(dial_any(&mut all).await?);
    if let Some(context) = context
        && all != destinations
    {
        // Without this order, the next command is only slower.
        drop(Learned::Managers.save(context, &Vec::from_iter(all.iter().map(ToString::to_string))));
    }
    let connector = tower::service_fn(move |_| {
        let first = first.take();
        let mut all = all.clone();
        async move {
            anyhow::Ok(TokioIo::new(match first {
                Some(stream) => stream,
                None => dial_any(&mut all).await?,
            }))
        }
    });
    Ok(Endpoint::from_static("http://shoald.local")
        .connect_with_connector(connector)
        .await?)
}

/// Moves each server that fails to the end of the list.
async fn dial_any(all: &mut [Destination]) -> Result<Stream> {
    let mut error = None;
    for _ in 0..all.len() {
        match all[0].dial().await {
            Ok(stream) => return Ok(stream),
            Err(it) => error = error.or(Some(it)),
        }
        all.rotate_left(1);
    }
    Err(error.context("no server is known")?)
}

/// The server's end: joins the standard streams to the local socket.
#[cfg(unix)]
pub(crate) async fn dial_stdio() -> Result<()> {
    let path = super::local::socket();
    let mut stream = tokio::net::UnixStream::connect(&path)
        .await
        .map_err(|it| super::socket_error(&path, &it))?;
    crate::output::print(GREETING)?;
    let (mut reader, mut writer) = stream.split();
    let mut output = tokio::io::stdout();
    let mut input = BufReader::with_capacity(1 << 16, tokio::io::stdin());
    tokio::select! {
        result = tokio::io::copy_buf(&mut input, &mut writer) => result?,
        result = tokio::io::copy(&mut reader, &mut output) => result?,
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_has_a_login_and_a_port() {
        for (text, login, port) in [
            ("a", "a", None),
            ("ssh://me@a.b:2", "me@a.b", Some(2)),
            ("me@[::1]:2", "me@::1", Some(2)),
            ("me@1::2", "me@1::2", None),
        ] {
            let found: Destination = text.parse().unwrap();
            assert_eq!((found.login.as_str(), found.port), (login, port));
        }
    }

    proptest::proptest! {
        #[test]
        fn a_destination_is_never_syntax(text in r"[-a1@:\[\] ;$`'=/é]{0,6}") {
            if let Ok(found) = text.parse::<Destination>() {
                assert_eq!(shell_words::quote(&found.login), found.login);
                assert!(!found.login.starts_with('-') && !found.login.contains("@-"));
            }
        }
    }
}
