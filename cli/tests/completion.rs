//! Tests bash completion from `shoal completion bash`, without a daemon and with an unresponsive one.

use std::{
    os::unix::net::UnixListener,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// A script that sources the completion, completes the line as Tab would, and prints one candidate per line.
const COMPLETE_SCRIPT: &str = r#"
source <(shoal completion bash)
COMP_WORDS=("$@")
COMP_CWORD=$(($# - 1))
COMP_LINE="$*"
COMP_POINT=${#COMP_LINE}
COMP_TYPE=9
function=$(complete -p shoal | sed 's/.*-F \([^ ]*\).*/\1/')
"$function" shoal "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}" 2>/dev/null
printf '%s\n' "${COMPREPLY[@]}"
"#;

fn complete(dir: &Path, words: &[&str]) -> Vec<String> {
    let program = Path::new(env!("CARGO_BIN_EXE_shoal"));
    let path = format!(
        "{}:{}",
        program
            .parent()
            .expect("the binary has a parent directory")
            .display(),
        std::env::var("PATH").expect("bash is on the PATH")
    );
    let output = Command::new("bash")
        .args(["-c", COMPLETE_SCRIPT, "bash", "shoal"])
        .args(words)
        .env_clear()
        .env("HOME", dir)
        .env("PATH", path)
        .env("SHOAL_HOST", format!("unix://{}", dir.join("s").display()))
        .current_dir(dir)
        .output()
        .expect("bash runs");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8(output.stdout).expect("candidates are UTF-8");
    stdout
        .lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

#[test]
fn completes_commands_flags_and_values() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    for (words, expect) in [
        (&["net"][..], &["network"][..]),
        (&["network", "i"], &["inspect"]),
        (&["sec"], &["secret"]),
        (&["config", "u"], &["update"]),
        (
            &["service", "update", "--secret-"],
            &["--secret-add", "--secret-rm"],
        ),
        (&["run", "--ipc", ""], &["host", "private"]),
        (
            &["service", "update", "--network-"],
            &["--network-add", "--network-rm"],
        ),
        (
            &["network", "create", "--driver", ""],
            &["overlay", "bridge", "macvlan", "ipvlan"],
        ),
        (&["service", "create", "--endpoint-mode", "v"], &["vip"]),
        (&["nonsense", "x"], &[]),
    ] {
        assert_eq!(complete(path, words), expect, "{words:?}");
    }
}

#[test]
fn completes_names_and_times_out_quietly() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    let contexts = path.join(".config/shoal/contexts");
    std::fs::create_dir_all(&contexts).unwrap();
    for name in ["prod", "preview", "lab"] {
        let file = contexts.join(format!("{name}.toml"));
        std::fs::write(file, "host = \"unix:///nowhere\"\n").unwrap();
    }
    assert_eq!(complete(path, &["--context", "pr"]), ["preview", "prod"]);
    assert_eq!(complete(path, &["context", "rm", "l"]), ["lab"]);
    // Without a daemon there are no names, and no error message in the user's command line.
    assert_eq!(complete(path, &["service", "rm", "w"]), [""; 0]);
    // A daemon that accepts the connection but never responds.
    let _listener = UnixListener::bind(path.join("s")).unwrap();
    let start = Instant::now();
    assert_eq!(complete(path, &["exec", "w"]), [""; 0]);
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
}
