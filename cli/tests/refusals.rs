//! The program itself, where there is no daemon to ask: exit codes, and words that say what to do.
//!
//! Whoever has none, or the wrong one, must be told what to do about it.

use rustix::{
    fs::{CWD, FileType, Mode, OFlags, mknodat},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use std::{
    os::unix::net::UnixListener,
    path::Path,
    process::{Command, Output},
};

fn command(folder: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shoal"));
    command
        .args(words)
        .current_dir(folder)
        .env_clear()
        .env("HOME", folder)
        .env("SHOAL_HOST", format!("unix://{}", folder.join("s").display()));
    command
}

fn shoal(folder: &Path, words: &[&str]) -> Output {
    let output = command(folder, words).output();
    output.expect("the program was built for this test")
}

/// The same with a terminal as its standard input, at which somebody types.
fn at_a_terminal(folder: &Path, words: &[&str], typed: &[u8]) -> Output {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).expect("a terminal");
    unlockpt(&terminal).expect("a terminal");
    let name = ptsname(&terminal, Vec::new()).expect("a terminal");
    let input = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).expect("a terminal");
    rustix::io::write(&terminal, typed).expect("a terminal");
    command(folder, words)
        .stdin(input)
        .output()
        .expect("the program was built for this test")
}

#[track_caller]
fn check(output: &Output, code: i32, expect: &[&str]) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{said}");
    for text in expect {
        assert!(said.contains(text), "{text:?} in {said}");
    }
}

#[test]
fn each_way_to_have_no_daemon_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    check(
        &shoal(path, &["ps"]),
        1,
        &["there is no such socket", "shoal dev up"],
    );
    // A daemon that was killed leaves its socket behind. A listener that is closed here would stay open in a process that
    // another test is starting.
    mknodat(CWD, path.join("s"), FileType::Socket, Mode::RWXU, 0).unwrap();
    check(
        &shoal(path, &["node", "ls"]),
        1,
        &["nobody answers", "went on without it"],
    );
    std::fs::remove_file(path.join("s")).unwrap();
    // Something else listens there and hangs up.
    let listener = UnixListener::bind(path.join("s")).unwrap();
    let other = std::thread::spawn(move || drop(listener.accept()));
    let output = shoal(path, &["service", "ls"]);
    assert_eq!(output.status.code(), Some(1));
    other.join().unwrap();
    check(&shoal(path, &["--context", "prod", "ps"]), 1, &[]);
}

#[test]
fn usage_errors_exit_with_2() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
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
            "may not be combined",
        ),
    ] {
        check(&shoal(path, words), 2, &[expect]);
    }
}

#[test]
fn a_run_that_runs_nothing_exits_with_125() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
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
fn a_secret_is_checked_before_a_daemon_is_asked() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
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
fn what_would_be_removed_is_asked_at_a_terminal_and_refused_elsewhere() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    for noun in ["volume", "network", "secret", "config"] {
        let words = [noun, "prune"];
        check(&shoal(path, &words), 2, &["--force"]);
        let declined = at_a_terminal(path, &words, b"n\n");
        check(&declined, 0, &[]);
        let asked = String::from_utf8_lossy(&declined.stdout);
        assert!(
            asked.starts_with("WARNING! This will remove all ") && asked.contains("[y/N]"),
            "{asked}"
        );
        // A daemon is asked only then.
        let no_daemon = ["there is no such socket"];
        check(&at_a_terminal(path, &words, b"y\n"), 1, &no_daemon);
        check(&shoal(path, &[noun, "prune", "--force"]), 1, &no_daemon);
    }
}

#[test]
fn compose_files_are_judged_without_a_daemon() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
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
