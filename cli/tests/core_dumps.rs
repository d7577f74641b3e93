//! The client writes no core dump, and leaves the limit on core dumps alone for the programs that it starts.
//!
//! No daemon is needed: a secret is read before one is asked.

#![cfg(target_os = "linux")]

use rustix::process::{Pid, Signal, kill_process};
use std::{
    io::Write,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, Stdio},
};

/// The client with core dumps allowed, so that only the process itself can prevent one.
fn shoal(folder: &Path, words: &[&str]) -> Command {
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            "ulimit -c unlimited && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_shoal"),
        ])
        .args(words)
        .current_dir(folder)
        .env("HOME", folder)
        .env("SHOAL_HOST", format!("unix://{}", folder.join("s").display()));
    command
}

#[test]
fn a_client_that_holds_a_secret_dumps_no_core() {
    let folder = tempfile::tempdir().unwrap();
    let mut client = shoal(folder.path(), &["secret", "create", "key", "-"]);
    let mut client = client.stdin(Stdio::piped()).spawn().unwrap();
    // More than a pipe holds: the write returns only after the client has read a part.
    let mut input = client.stdin.take().unwrap();
    input.write_all(&vec![b's'; 400_000]).unwrap();
    kill_process(Pid::from_child(&client), Signal::ABORT).unwrap();
    let status = client.wait().unwrap();
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}");
    assert!(!status.core_dumped(), "{status}");
}

#[test]
fn a_program_that_the_client_starts_keeps_the_limit_on_core_dumps() {
    let folder = tempfile::tempdir().unwrap();
    // This is how `dev up` starts its daemon.
    let words = ["dev", "detached", "sh", "-c", "ulimit -c"];
    let output = shoal(folder.path(), &words).output().unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "unlimited\n",
        "{output:?}"
    );
}
