//! Status reports from `shoal-spawn` to the shim, one per line over a pipe.
//!
//! The write ends are close-on-exec. EOF therefore means that `execve` succeeded or that all writers have
//! exited. A failure is reported with a `failed` line before EOF.

use crate::message::FailureKind;

/// Maximum line length: `PIPE_BUF`, up to which pipe writes are atomic.
pub const MAX_LINE: usize = 4096;

/// One report line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// The container's init process, or the exec process, has been created.
    Process {
        /// PID in the host's namespace.
        pid: u32,
    },
    /// Setup is complete; only `execve` remains.
    Ready,
    /// Setup or `execve` failed.
    Failed {
        /// Category of the failure.
        kind: FailureKind,
        /// The equivalent exit code.
        code: i32,
        /// Error message for the user.
        message: String,
    },
}

impl Report {
    /// Encodes the report as one line, including the newline.
    pub fn encode(&self) -> String {
        match self {
            Self::Process { pid } => format!("process {pid}\n"),
            Self::Ready => "ready\n".to_owned(),
            Self::Failed { kind, code, message } => {
                let kind = if *kind == FailureKind::Command {
                    "command"
                } else {
                    "runtime"
                };
                let mut message = message.replace('\n', "; ");
                let mut end = message.len().min(MAX_LINE - 64);
                while !message.is_char_boundary(end) {
                    end -= 1;
                }
                message.truncate(end);
                format!("failed {kind} {code} {message}\n")
            }
        }
    }

    /// Decodes a line without its newline.
    pub fn decode(line: &str) -> Option<Self> {
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        match keyword {
            "process" => Some(Self::Process {
                pid: rest.parse().ok()?,
            }),
            "ready" => Some(Self::Ready),
            "failed" => {
                let mut parts = rest.splitn(3, ' ');
                let kind = if parts.next()? == "command" {
                    FailureKind::Command
                } else {
                    FailureKind::Runtime
                };
                let code = parts.next()?.parse().ok()?;
                Some(Self::Failed {
                    kind,
                    code,
                    message: parts.next().unwrap_or("").to_owned(),
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Report;
    use crate::message::FailureKind;

    #[test]
    fn reports_round_trip() {
        let failed = |message: &str| Report::Failed {
            kind: FailureKind::Command,
            code: 127,
            message: message.to_owned(),
        };
        for report in [
            Report::Process { pid: 7 },
            Report::Ready,
            failed("exec: \"a b\": not found"),
            failed(""),
        ] {
            let line = report.encode();
            assert_eq!(Report::decode(line.strip_suffix('\n').unwrap()), Some(report));
        }
        assert!(failed(&"ü\n".repeat(9000)).encode().len() <= super::MAX_LINE);
        assert_eq!(Report::decode("nonsense"), None);
    }
}
