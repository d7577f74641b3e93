//! Tests that the client writes no core dump, and that child processes keep the core dump limit.
//!
//! No daemon is needed: the client reads a secret before it connects.

#![cfg(target_os = "linux")]

use rustix::process::{Pid, Signal, kill_process};
use std::{
    io::Write,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, Stdio},
};

/// Returns the client command with core dumps allowed, so that only the process itself can prevent one.
fn shoal(dir: &Path, words: &[&str]) -> Command {
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            "ulimit -c unlimited && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_shoal"),
        ])
        .args(words)
        .current_dir(dir)
        .env("HOME", dir)
        .env("SHOAL_HOST", format!("unix://{}", dir.join("s").display()));
    command
}

#[test]
fn client_holding_a_secret_dumps_no_core() {
    let dir = tempfile::tempdir().unwrap();
    let mut client = shoal(dir.path(), &["secret", "create", "key", "-"]);
    let mut client = client.stdin(Stdio::piped()).spawn().unwrap();
    // More than a pipe holds, so the write returns only after the client has started reading.
    let mut input = client.stdin.take().unwrap();
    input.write_all(&vec![b's'; 400_000]).unwrap();
    kill_process(Pid::from_child(&client), Signal::ABORT).unwrap();
    let status = client.wait().unwrap();
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}");
    assert!(!status.core_dumped(), "{status}");
}

#[test]
fn child_process_keeps_core_limit() {
    let dir = tempfile::tempdir().unwrap();
    // This is how `dev up` starts its daemon.
    let words = ["dev", "detached", "sh", "-c", "ulimit -c"];
    let output = shoal(dir.path(), &words).output().unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "unlimited\n",
        "{output:?}"
    );
}
