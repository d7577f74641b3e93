//! Runs a program, and keeps a copy of its output from which to read its failures.

use super::{FailedProgram, Format};
use crate::command::{timed, wait_within};
use anyhow::Result;
use std::{
    io::{self, PipeReader, Read},
    process::{Command, Stdio},
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
    time::Duration,
};

/// At least this much of the end of the output is kept. It holds the daemons' logs of many failed host tests.
const KEPT_BYTES: usize = 32 << 20;

/// The time to wait for the end of the output after the exit. A leaked process may keep the pipe open for good.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a command, and copies both of its streams to standard error. Its error holds the failures that they show.
pub(crate) fn run(command: Command, format: Format) -> Result<()> {
    run_within(command, format, Duration::MAX)
}

/// Like [`run`], but kills the program once it has run for `limit`.
pub(crate) fn run_within(command: Command, format: Format, limit: Duration) -> Result<()> {
    let output = Arc::new(Mutex::new(Vec::new()));
    let result = timed(command, |command| {
        let (reader, writer) = io::pipe()?;
        let child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The command holds the pipe open until its streams are replaced.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let (finished, wait_for_output) = mpsc::channel();
        let kept = Arc::clone(&output);
        thread::spawn(move || finished.send(copy(reader, &kept)));
        let status = wait_within(child, limit)?;
        wait_for_output.recv_timeout(DRAIN_TIMEOUT).unwrap_or(Ok(()))?;
        Ok(status)
    });
    result.map_err(|error| {
        let output = output.lock().unwrap_or_else(PoisonError::into_inner);
        let failures = format.failures(&format!("{error:#}"), &String::from_utf8_lossy(&output));
        FailedProgram { error, failures }.into()
    })
}

fn copy(mut reader: PipeReader, kept: &Mutex<Vec<u8>>) -> io::Result<()> {
    let mut buffer = [0; 8192];
    loop {
        let count = reader.read(&mut buffer)?;
        if count == 0 {
            return Ok(());
        }
        eprint!("{}", String::from_utf8_lossy(&buffer[..count]));
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.extend_from_slice(&buffer[..count]);
        if kept.len() > 2 * KEPT_BYTES {
            kept.drain(..KEPT_BYTES);
        }
    }
}
