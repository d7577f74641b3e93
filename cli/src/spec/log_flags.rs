//! `--log-driver` and `--log-opt`: log retention on the node.
//!
//! Logs are always stored in files on the node, where `shoal service logs` can read them. Drivers that ship
//! logs elsewhere are rejected.

use super::values::{Pair, parse_pair};
use clap::Args;
use shoal_core::model::{Bytes, ContainerSpec, LogSpec};

/// Options of Docker's json-file driver that are accepted and have no effect.
const UNUSED_OPTIONS: [&str; 8] = [
    "tag",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
    "compress",
    "mode",
    "max-buffer-size",
];

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct LogFlags {
    /// Logging driver: json-file, local or journald (all store logs in files on the node)
    #[arg(long, value_name = "DRIVER", value_parser = parse_log_driver)]
    log_driver: Option<String>,
    /// Logging driver option (e.g., max-size=10m, max-file=2)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_log_option)]
    log_opt: Vec<LogOption>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogOption {
    MaxSize(Bytes),
    MaxFiles(u32),
    Unused(&'static str),
}

impl LogFlags {
    /// Applies the flags. As in Docker, they replace all previous log options.
    pub(crate) fn apply(&self, container: &mut ContainerSpec) {
        if self.log_driver.is_none() && self.log_opt.is_empty() {
            return;
        }
        let mut log = LogSpec::default();
        for option in &self.log_opt {
            match *option {
                LogOption::MaxSize(size) => log.max_size = Some(size),
                LogOption::MaxFiles(files) => log.max_files = Some(files),
                LogOption::Unused(_) => {}
            }
        }
        container.log = log;
    }

    /// Returns a note that lists the ignored options, if any were given.
    pub(crate) fn note(&self) -> Option<String> {
        let given = |name: &&'static str| self.log_opt.contains(&LogOption::Unused(name));
        let unused: Vec<&str> = UNUSED_OPTIONS.into_iter().filter(given).collect();
        (!unused.is_empty()).then(|| {
            format!(
                "shoal: note: --log-opt {}: no effect: the node's logs have only the options max-size and max-file",
                unused.join(", ")
            )
        })
    }
}

fn parse_log_driver(text: &str) -> Result<String, String> {
    match text {
        "json-file" | "local" | "journald" => Ok(text.to_owned()),
        _ => Err(format!(
            "logs are always kept by the node and not handed to {text}; shoal service logs shows them"
        )),
    }
}

fn parse_log_option(text: &str) -> Result<LogOption, String> {
    let Pair { key, value } = parse_pair(text)?;
    let value = value.unwrap_or_default();
    match key.as_str() {
        "max-size" => value
            .parse()
            .map(LogOption::MaxSize)
            .map_err(|error| format!("{error}")),
        "max-file" => value
            .parse()
            .map(LogOption::MaxFiles)
            .map_err(|_not_one| format!("expected a number of files, found {value:?}")),
        other => UNUSED_OPTIONS
            .into_iter()
            .find(|name| *name == other)
            .map(LogOption::Unused)
            .ok_or_else(|| format!("expected max-size= or max-file=, found {text:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_log_options() {
        for (text, expect) in [
            ("max-size=10m", Ok(LogOption::MaxSize(Bytes(10 << 20)))),
            ("max-file=3", Ok(LogOption::MaxFiles(3))),
            ("max-file=x", Err("a number of files")),
            ("tag=web", Ok(LogOption::Unused("tag"))),
            ("syslog-format=rfc5424", Err("expected max-size=")),
        ] {
            match (parse_log_option(text), expect) {
                (Ok(actual), Ok(expected)) => assert_eq!(actual, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (actual, _) => panic!("{text}: {actual:?}"),
            }
        }
        assert!(parse_log_driver("json-file").is_ok() && parse_log_driver("syslog").is_err());
    }

    #[test]
    fn note_lists_ignored_options() {
        let flags = |options: &[&str]| LogFlags {
            log_driver: None,
            log_opt: options
                .iter()
                .map(|text| parse_log_option(text).unwrap())
                .collect(),
        };
        assert_eq!(flags(&["max-size=1m", "max-file=2"]).note(), None);
        let all = flags(&[
            "tag={{.Name}}",
            "labels=a,b",
            "labels-regex=^a",
            "env=A",
            "env-regex=^A",
            "compress=true",
            "mode=non-blocking",
            "max-buffer-size=4m",
            "max-file=2",
        ]);
        let note = all.note().unwrap();
        let expect =
            "--log-opt tag, labels, labels-regex, env, env-regex, compress, mode, max-buffer-size: no effect";
        assert!(note.contains(expect), "{note}");
        let mut container = ContainerSpec::default();
        all.apply(&mut container);
        assert_eq!((container.log.max_size, container.log.max_files), (None, Some(2)));
    }
}
