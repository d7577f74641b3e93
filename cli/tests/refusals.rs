//! Tests the client without a daemon: exit codes, and error messages with hints.

use rustix::{
    fs::{CWD, FileType, Mode, OFlags, mknodat},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use std::{
    os::unix::net::UnixListener,
    path::Path,
    process::{Command, Output},
};

fn command(dir: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shoal"));
    command
        .args(words)
        .current_dir(dir)
        .env_clear()
        .env("HOME", dir)
        .env("SHOAL_HOST", format!("unix://{}", dir.join("s").display()));
    command
}

fn shoal(dir: &Path, words: &[&str]) -> Output {
    let output = command(dir, words).output();
    output.expect("the program was built for this test")
}

/// Runs the client with a terminal as standard input, and types `typed` into it.
fn shoal_with_tty(dir: &Path, words: &[&str], typed: &[u8]) -> Output {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).expect("a terminal");
    unlockpt(&terminal).expect("a terminal");
    let name = ptsname(&terminal, Vec::new()).expect("a terminal");
    let input = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).expect("a terminal");
    rustix::io::write(&terminal, typed).expect("a terminal");
    command(dir, words)
        .stdin(input)
        .output()
        .expect("the program was built for this test")
}

#[track_caller]
fn check(output: &Output, code: i32, expect: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    for text in expect {
        assert!(stderr.contains(text), "{text:?} in {stderr}");
    }
}

#[test]
fn connection_errors_include_hints() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    check(
        &shoal(path, &["ps"]),
        1,
        &["there is no such socket", "shoal dev up"],
    );
    // Simulate the socket file that a killed daemon leaves behind. Create it with mknod: a listener that is
    // closed here could stay open in a process that another test is spawning.
    mknodat(CWD, path.join("s"), FileType::Socket, Mode::RWXU, 0).unwrap();
    check(
        &shoal(path, &["node", "ls"]),
        1,
        &["connection refused", "still running"],
    );
    std::fs::remove_file(path.join("s")).unwrap();
    // Another program listens on the socket and hangs up.
    let listener = UnixListener::bind(path.join("s")).unwrap();
    let other = std::thread::spawn(move || drop(listener.accept()));
    let output = shoal(path, &["service", "ls"]);
    assert_eq!(output.status.code(), Some(1));
    other.join().unwrap();
    check(&shoal(path, &["--context", "prod", "ps"]), 1, &[]);
}

#[test]
fn usage_errors_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    for (words, expect) in [
        (&["service", "create"][..], "<IMAGE>"),
        (&["nonsense"], "nonsense"),
        (
            &["service", "ls", "--filter", "nmae=x"],
            "expected one of id, label, mode, name, stack",
        ),
        (
            &["service", "create", "-p", "8000-8010:80-85", "img"],
            "differ in length",
        ),
        (&["network", "prune"], "--force"),
        (&["stack", "ls", "--filter", "label=x"], "expected one of name"),
        (
            &["-H", "http://x", "ps"],
            "expected unix:///path or tcp://host:port",
        ),
        (&["-H", "tcp://127.0.0.1:1", "ps"], "--tlscacert"),
        (
            &["service", "update", "--rollback", "--force", "web"],
            "cannot be used with",
        ),
    ] {
        check(&shoal(path, words), 2, &[expect]);
    }
}

#[test]
fn failed_run_exits_with_125() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    for (words, expect) in [
        (&["run"][..], "<IMAGE>"),
        (&["run", "--nonsense", "img"], "--nonsense"),
        (&["run", "-v", "a:/x", "-v", "b:/x", "img"], "mounted twice"),
        (&["run", "--env-file", "missing", "img"], "cannot read missing"),
        (&["run", "img"], "there is no such socket"),
    ] {
        check(&shoal(path, words), 125, &[expect]);
    }
    check(&shoal(path, &["run", "--help"]), 0, &[]);
}

#[test]
fn secret_is_validated_before_connecting() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    std::fs::write(path.join("large"), vec![0; 512_001]).unwrap();
    for (words, code, expect) in [
        (
            &["secret", "create", "x", "large"][..],
            1,
            "at most 500 KiB (512000 bytes)",
        ),
        (&["config", "create", "x", "large"], 1, "there is no such socket"),
        (&["secret", "create", "x"], 2, "<FILE|->"),
        (
            &["secret", "create", "--env", "TOKEN", "x"],
            1,
            "no environment variable TOKEN",
        ),
        (&["secret", "prune"], 2, "--force"),
        (&["config", "ls", "--filter", "size=1"], 2, "expected one of id"),
    ] {
        check(&shoal(path, words), code, &[expect]);
    }
}

#[test]
fn prune_prompts_on_a_terminal_and_needs_force_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    for kind in ["volume", "network", "secret", "config"] {
        let words = [kind, "prune"];
        check(&shoal(path, &words), 2, &["--force"]);
        let declined = shoal_with_tty(path, &words, b"n\n");
        check(&declined, 0, &[]);
        let prompt = String::from_utf8_lossy(&declined.stdout);
        assert!(
            prompt.starts_with("WARNING! This will remove all ") && prompt.contains("[y/N]"),
            "{prompt}"
        );
        // The client connects only after the confirmation.
        let no_daemon = ["there is no such socket"];
        check(&shoal_with_tty(path, &words, b"y\n"), 1, &no_daemon);
        check(&shoal(path, &[kind, "prune", "--force"]), 1, &no_daemon);
    }
}

#[test]
fn compose_files_are_validated_without_a_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    check(
        &shoal(path, &["stack", "config"]),
        1,
        &["there is no compose.yaml"],
    );
    std::fs::write(path.join(".env"), "TAG=7\n").unwrap();
    let good = "services:\n  web:\n    image: web:$TAG\n    network_mode: host\n";
    std::fs::write(path.join("compose.yaml"), good).unwrap();
    std::fs::create_dir(path.join("below")).unwrap();
    let output = shoal(&path.join("below"), &["stack", "config"]);
    check(&output, 0, &[]);
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "services:\n  web:\n    image: \"web:7\"\n    network_mode: host\n".replace("\"web:7\"", "web:7")
    );
    let named =
        "name: shop\nservices:\n  web:\n    image: web:$COMPOSE_PROJECT_NAME\n    network_mode: host\n";
    std::fs::write(path.join("named.yaml"), named).unwrap();
    for (words, expect) in [
        (&["shop"][..], "web:shop"),
        (&[], "web:shop"),
        (&["app"], "web:app"),
    ] {
        let words = ["stack", "config", "-c", "named.yaml"].iter().chain(words);
        let output = shoal(path, &words.copied().collect::<Vec<_>>());
        check(&output, 0, &[]);
        let shown = String::from_utf8_lossy(&output.stdout);
        assert!(shown.contains(expect), "{shown}");
    }
    std::fs::write(path.join("bad.yaml"), "services:\n  web: {imgae: x}\n").unwrap();
    check(
        &shoal(path, &["stack", "deploy", "-c", "bad.yaml", "app"]),
        1,
        &[
            "bad.yaml:2:9: error: services.web.imgae: unknown key; did you mean image?",
            "Nothing was changed.",
        ],
    );
}
