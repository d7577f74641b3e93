//! Sets up the daemon's logging: one line per event on stderr, for the journal or a file.
//!
//! Called once by `main`.

use crate::config::NodeConfig;
use std::io::{self, IsTerminal, Write};
use tracing_subscriber::EnvFilter;

/// Expands a bare level into filter directives. The level applies to Shoal's crates; dependencies stay at
/// `warn`.
fn directives(level: &str) -> String {
    if level.contains(['=', ',']) {
        return level.to_owned();
    }
    let crates = [
        "shoald",
        "shoal_node",
        "shoal_manager",
        "shoal_worker",
        "shoal_agent_runtime",
        "shoal_images",
        "shoal_overlay_net",
    ];
    let own = crates.map(|part| format!("{part}={level}")).join(",");
    format!("warn,{own}")
}

/// Initializes logging. Later calls have no effect.
pub fn init(config: &NodeConfig) {
    init_subscriber(&config.log_level, config.log_json);
}

fn init_subscriber(level: &str, json: bool) {
    // The level was validated with the other settings.
    let filter = EnvFilter::try_new(directives(level)).unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::stderr().is_terminal())
        // Ignore write errors. The library would report them to the same stderr with `eprintln!`, which
        // panics, and a full disk or a closed terminal must not stop the daemon.
        .log_internal_errors(false)
        .with_writer(|| OneLine(io::stderr()));
    let set = if json {
        builder.json().try_init()
    } else {
        builder.try_init()
    };
    // Fails only if a subscriber is already set, as in tests.
    drop(set);
}

/// A writer that escapes line breaks within an event, since fields may quote a container's output. Each event
/// arrives in a single `write` call.
struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text
            .trim_end_matches('\n')
            .replace('\n', "\\n")
            .replace('\r', "\\r");
        shoal_worker::local::recent_log::record(&text);
        self.0.write_all((text + "\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::process::{Command, Stdio};

    /// Set in the child process whose stderr is unwritable.
    const UNWRITABLE: &str = "SHOAL_TEST_LOG_UNWRITABLE";

    #[test]
    fn escapes_line_breaks() {
        let mut log = OneLine(Vec::new());
        log.write_all(b"WARN error=a\r\nINFO forged\n").unwrap();
        assert_eq!(log.0, b"WARN error=a\\r\\nINFO forged\n");
    }

    #[test]
    fn bare_level_applies_to_shoal_crates() {
        assert_eq!(
            directives("debug"),
            "warn,shoald=debug,shoal_node=debug,shoal_manager=debug,shoal_worker=debug,shoal_agent_runtime=debug,\
             shoal_images=debug,shoal_overlay_net=debug"
        );
        assert_eq!(directives("shoal_worker=debug"), "shoal_worker=debug");
    }

    #[test]
    fn a_line_that_cannot_be_written_ends_nothing() {
        if std::env::var_os(UNWRITABLE).is_some() {
            init_subscriber("info", false);
            for _ in 0..3 {
                tracing::error!("this line is lost");
            }
            return;
        }
        let full = File::options().write(true).open("/dev/full").unwrap();
        let own = std::env::current_exe().unwrap();
        let output = Command::new(own)
            // Without `--nocapture` the test harness would capture the output.
            .args([
                "--exact",
                "log::tests::a_line_that_cannot_be_written_ends_nothing",
                "--nocapture",
            ])
            .env(UNWRITABLE, "1")
            .stdout(Stdio::piped())
            .stderr(full)
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
    }
}
