//! `--log-driver` and `--log-opt`: how much of a container's log its node keeps.
//!
//! Logs are always files of the node, which `shoal service logs` reads from anywhere; a driver that sends them elsewhere is
//! refused.

use super::values::{Pair, pair};
use clap::Args;
use shoal_core::model::{Bytes, ContainerSpec, LogSpec};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct LogFlags {
    /// Logging driver: json-file, local or journald, which mean the files of the node
    #[arg(long, value_name = "DRIVER", value_parser = driver)]
    log_driver: Option<String>,
    /// Logging driver options: max-size=10m, max-file=2
    #[arg(long, value_name = "NAME=VALUE", value_parser = option)]
    log_opt: Vec<LogOption>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogOption {
    MaxSize(Bytes),
    MaxFiles(u32),
}

impl LogFlags {
    /// As in Docker, what is said replaces all that was said before.
    pub(crate) fn apply(&self, container: &mut ContainerSpec) {
        if self.log_driver.is_none() && self.log_opt.is_empty() {
            return;
        }
        let mut log = LogSpec::default();
        for option in &self.log_opt {
            match *option {
                LogOption::MaxSize(size) => log.max_size = Some(size),
                LogOption::MaxFiles(files) => log.max_files = Some(files),
            }
        }
        container.log = log;
    }
}

fn driver(text: &str) -> Result<String, String> {
    match text {
        "json-file" | "local" | "journald" => Ok(text.to_owned()),
        _ => Err(format!(
            "logs are always kept by the node and not handed to {text}; shoal service logs shows them"
        )),
    }
}

fn option(text: &str) -> Result<LogOption, String> {
    let Pair { key, value } = pair(text)?;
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
        _ => Err(format!("expected max-size= or max-file=, found {text:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_of_the_files() {
        for (text, expect) in [
            ("max-size=10m", Ok(LogOption::MaxSize(Bytes(10 << 20)))),
            ("max-file=3", Ok(LogOption::MaxFiles(3))),
            ("max-file=x", Err("a number of files")),
            ("tag=web", Err("expected max-size=")),
        ] {
            match (option(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
        assert!(driver("json-file").is_ok() && driver("syslog").is_err());
    }
}
