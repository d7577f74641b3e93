//! An interactive shell on a host: types a line, reads until the next prompt, and returns the exit code.
//!
//! It runs on a real pseudo-terminal, created by util-linux's `script`, so that programs behave as they do
//! for users.

use crate::{Host, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    io::{Read, Write},
    process::{Child, ChildStdin, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
};

/// Prefix of the shell prompt, followed by the previous exit code.
const PROMPT: &str = "ready-after-";

/// Ctrl-C.
const INTERRUPT: &[u8] = b"\x03";

/// Ctrl-P Ctrl-Q.
const DETACH: &[u8] = b"\x10\x11";

#[derive(Debug)]
pub struct InteractiveShell {
    terminal: Child,
    stdin: ChildStdin,
    screen: Arc<Mutex<String>>,
    /// Number of screen bytes already consumed.
    consumed: usize,
}

impl InteractiveShell {
    /// Starts a shell on the host, in `dir` and with these environment variables.
    pub fn new(host: &Host, dir: &str, environment: &[(&str, String)]) -> Result<Self> {
        // Set the prompt in an rc file, because an intermediate non-interactive shell would remove `PS1` from
        // the environment.
        let settings = host.dir().join("typist.rc");
        fs::write(&settings, format!("PS1='{PROMPT}$?:'\n"))?;
        let shell = format!("bash --noprofile --noediting --rcfile {} -i", settings.display());
        // The test runner may ignore SIGINT or block SIGWINCH, and the shell would inherit that.
        let mut command: Command = host.command("env");
        command
            .args(["--default-signal=INT,QUIT,WINCH", "script"])
            .args(["--quiet", "--flush", "--command", &shell, "/dev/null"])
            .envs(environment.iter().map(|(name, value)| (*name, value.as_str())))
            .env("TERM", "xterm")
            .env("HISTFILE", "/dev/null");
        let mut terminal = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start script")?;
        let stdin = terminal.stdin.take().context("no stdin")?;
        let mut output = terminal.stdout.take().context("no stdout")?;
        let screen = Arc::<Mutex<String>>::default();
        let shown = screen.clone();
        thread::spawn(move || {
            let mut chunk = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut chunk) {
                let text = String::from_utf8_lossy(&chunk[..length]).into_owned();
                shown
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push_str(&text);
            }
        });
        let mut session = Self {
            terminal,
            stdin,
            screen,
            consumed: 0,
        };
        session.wait_for_prompt()?;
        // Entering a mount namespace resets the working directory to its root.
        session.line(&format!("cd {dir}"))?;
        Ok(session)
    }

    /// Returns the output that has not been consumed yet.
    pub fn unread(&self) -> String {
        let screen = self.screen.lock().unwrap_or_else(PoisonError::into_inner);
        screen.get(self.consumed..).unwrap_or_default().to_owned()
    }

    /// Types a line and returns its exit code and output.
    pub fn line(&mut self, line: &str) -> Result<(i32, String)> {
        self.send_line(line)?;
        self.wait_for_prompt().with_context(|| line.to_owned())
    }

    /// Types a line without waiting for it to finish.
    pub fn send_line(&mut self, line: &str) -> Result<()> {
        self.stdin.write_all(line.as_bytes())?;
        self.stdin.write_all(b"\n")?;
        Ok(())
    }

    /// Waits until the unconsumed output, which includes the echoed line, contains `text` at least `count`
    /// times.
    pub fn wait_for(&self, text: &str, count: usize) -> Result<()> {
        until(
            &format!("{count} times {text:?} on the screen"),
            WAIT_TIMEOUT,
            || {
                let shown = self.unread();
                ensure!(shown.matches(text).count() >= count, "{shown}");
                Ok(())
            },
        )
    }

    /// Sends Ctrl-C and waits for the prompt.
    pub fn interrupt(&mut self) -> Result<(i32, String)> {
        self.stdin.write_all(INTERRUPT)?;
        self.wait_for_prompt()
    }

    /// Detaches with Ctrl-P Ctrl-Q and waits for the prompt.
    pub fn detach(&mut self) -> Result<(i32, String)> {
        self.stdin.write_all(DETACH)?;
        self.wait_for_prompt()
    }

    fn wait_for_prompt(&mut self) -> Result<(i32, String)> {
        let (code, output) = until("the shell", WAIT_TIMEOUT, || {
            let shown = self.unread();
            let (output, prompt) = shown.split_once(PROMPT).with_context(|| shown.clone())?;
            let (code, _) = prompt.split_once(':').with_context(|| shown.clone())?;
            Ok((code.parse()?, output.to_owned()))
        })?;
        self.consumed += output.len() + PROMPT.len() + code_length(code) + 1;
        Ok((code, output))
    }
}

fn code_length(code: i32) -> usize {
    code.to_string().len()
}

impl Drop for InteractiveShell {
    fn drop(&mut self) {
        drop(self.terminal.kill());
        drop(self.terminal.wait());
    }
}
