//! Messages on the shim's `SOCK_SEQPACKET` socket: one per packet, with file descriptors as ancillary data.
//!
//! A client first sends [`Request::Hello`] with its supported versions, and the shim replies with the version
//! to use. A connection carries at most one exec; closing it kills that exec. There is no kill request: the
//! daemon signals the init process directly through a pidfd, so a hung shim cannot keep a container alive. An
//! attached client may close its connection: the shim notices that the client has gone when its output pipes
//! are closed.

/// Current protocol version. Version 2 added [`Request::Attach`] and [`Request::CloseStdin`], and
/// version 3 [`Request::GuardFreeze`].
pub const PROTOCOL: u32 = 3;

/// Oldest supported protocol version. Shims keep running across daemon upgrades.
pub const OLDEST_PROTOCOL: u32 = 1;

/// Maximum message size in bytes. Error texts are truncated well below it and all other messages are tiny.
pub const MAX_MESSAGE: usize = 8 * 1024;

/// Maximum number of descriptors in a request: `shoal-spawn`, the exec request and three streams.
pub const MAX_DESCRIPTORS: usize = 5;

/// Maximum number of log files passed to an attaching client. Replaying more to a terminal is not useful.
pub const MAX_LOG_FILES: usize = 8;

/// A request from a client to the shim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Announces the client's supported versions. Must be the first message on a connection.
    Hello {
        /// Oldest supported version.
        min: u32,
        /// Newest supported version.
        max: u32,
    },
    /// Creates the container without starting its program. Descriptors: the `shoal-spawn` executable.
    Create,
    /// Starts the container's program.
    Start,
    /// Starts an additional process. Descriptors: the `shoal-spawn` executable, an
    /// [`crate::request::ExecRequest`] as JSON, and then either stdin, stdout and stderr, or the socket that
    /// receives the terminal master.
    Exec,
    /// Sends a signal to this connection's exec.
    ExecSignal {
        /// Signal number.
        signal: i32,
    },
    /// Attaches to the output of the init process. Descriptors: the pipes that receive copies of stdout (or
    /// the terminal) and stderr. A pipe that is not read blocks the container's output.
    Attach {
        /// Whether to replay earlier output too.
        replay: bool,
    },
    /// Closes the shim's end of the container's stdin. The process sees EOF once all clients have closed
    /// theirs.
    CloseStdin,
    /// Makes the shim thaw the container after a time, or as soon as this connection closes. Descriptors: the
    /// freezer's control file, or none to cancel the previous request.
    GuardFreeze {
        /// The time in milliseconds.
        after_ms: u32,
        /// Whether the control file belongs to cgroup v2.
        cgroup_v2: bool,
    },
}

/// A reply from the shim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Completes the version negotiation.
    Hello {
        /// The version to use.
        version: u32,
    },
    /// The container has been created.
    Created {
        /// PID of the init process.
        pid: u32,
    },
    /// The program is running.
    Started {
        /// PID of the init process.
        pid: u32,
        /// Start time in nanoseconds since the Unix epoch.
        at_ns: u64,
    },
    /// The exec is running.
    ExecStarted {
        /// PID of the exec process.
        pid: u32,
    },
    /// The exec has exited.
    ExecEnded {
        /// Exit code, or 128 plus the signal number if the process was killed by a signal.
        code: i32,
    },
    /// The request succeeded.
    Done,
    /// The client is attached. Descriptors: the container's input, if it has one, and then the log files,
    /// oldest first, if replay was requested. Later output arrives on the pipes.
    Attached {
        /// The kind of input descriptor.
        input: Input,
        /// Size of the newest log file at the time of attaching. The client replays it up to this offset, and
        /// then reads the pipes.
        log_size: u64,
    },
    /// The request failed.
    Failed {
        /// Category of the failure.
        kind: FailureKind,
        /// The equivalent exit code (126, 127), or an errno.
        code: i32,
        /// Error message for the user.
        message: String,
    },
}

/// The kind of input descriptor that an attaching client receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// No descriptor: the container has no stdin, or it was closed.
    None,
    /// The write end of the container's stdin pipe.
    Pipe,
    /// The master of the container's terminal.
    Terminal,
}

/// The category of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The command cannot be executed. `code` is the exit code that a shell would use.
    Command,
    /// A runtime error.
    Runtime,
    /// The request is malformed or invalid in the current state.
    State,
}

/// The error for a message that cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message on the shim's socket")]
pub struct Malformed;

impl Request {
    /// Encodes the request as one packet.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Hello { min, max } => packet(1, &[&min.to_le_bytes(), &max.to_le_bytes()]),
            Self::Create => packet(2, &[]),
            Self::Start => packet(3, &[]),
            Self::Exec => packet(4, &[]),
            Self::ExecSignal { signal } => packet(5, &[&signal.to_le_bytes()]),
            Self::Attach { replay } => packet(6, &[&u32::from(*replay).to_le_bytes()]),
            Self::CloseStdin => packet(7, &[]),
            Self::GuardFreeze { after_ms, cgroup_v2 } => packet(
                8,
                &[&after_ms.to_le_bytes(), &u32::from(*cgroup_v2).to_le_bytes()],
            ),
        }
    }

    /// Decodes a request from one packet.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (kind, mut fields) = split_packet(bytes)?;
        let message = match kind {
            1 => Self::Hello {
                min: fields.u32()?,
                max: fields.u32()?,
            },
            2 => Self::Create,
            3 => Self::Start,
            4 => Self::Exec,
            5 => Self::ExecSignal {
                signal: fields.i32()?,
            },
            6 => Self::Attach {
                replay: fields.u32()? != 0,
            },
            7 => Self::CloseStdin,
            8 => Self::GuardFreeze {
                after_ms: fields.u32()?,
                cgroup_v2: fields.u32()? != 0,
            },
            _ => return Err(Malformed),
        };
        Ok(message)
    }
}

impl Reply {
    /// Encodes the reply as one packet.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Hello { version } => packet(1, &[&version.to_le_bytes()]),
            Self::Created { pid } => packet(2, &[&pid.to_le_bytes()]),
            Self::Started { pid, at_ns } => packet(3, &[&pid.to_le_bytes(), &at_ns.to_le_bytes()]),
            Self::ExecStarted { pid } => packet(4, &[&pid.to_le_bytes()]),
            Self::ExecEnded { code } => packet(5, &[&code.to_le_bytes()]),
            Self::Done => packet(6, &[]),
            Self::Attached { input, log_size } => {
                let input: u32 = match input {
                    Input::None => 0,
                    Input::Pipe => 1,
                    Input::Terminal => 2,
                };
                packet(8, &[&input.to_le_bytes(), &log_size.to_le_bytes()])
            }
            Self::Failed { kind, code, message } => {
                let kind: u32 = match kind {
                    FailureKind::Command => 0,
                    FailureKind::Runtime => 1,
                    FailureKind::State => 2,
                };
                let mut end = message.len().min(MAX_MESSAGE / 2);
                while !message.is_char_boundary(end) {
                    end -= 1;
                }
                packet(
                    7,
                    &[
                        &kind.to_le_bytes(),
                        &code.to_le_bytes(),
                        &message.as_bytes()[..end],
                    ],
                )
            }
        }
    }

    /// Decodes a reply from one packet.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (kind, mut fields) = split_packet(bytes)?;
        let message = match kind {
            1 => Self::Hello {
                version: fields.u32()?,
            },
            2 => Self::Created { pid: fields.u32()? },
            3 => Self::Started {
                pid: fields.u32()?,
                at_ns: fields.u64()?,
            },
            4 => Self::ExecStarted { pid: fields.u32()? },
            5 => Self::ExecEnded { code: fields.i32()? },
            6 => Self::Done,
            7 => {
                let kind = match fields.u32()? {
                    0 => FailureKind::Command,
                    1 => FailureKind::Runtime,
                    _ => FailureKind::State,
                };
                Self::Failed {
                    kind,
                    code: fields.i32()?,
                    message: fields.text(),
                }
            }
            8 => Self::Attached {
                input: match fields.u32()? {
                    0 => Input::None,
                    1 => Input::Pipe,
                    2 => Input::Terminal,
                    _ => return Err(Malformed),
                },
                log_size: fields.u64()?,
            },
            _ => return Err(Malformed),
        };
        Ok(message)
    }
}

fn packet(kind: u8, fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![kind];
    for field in fields {
        bytes.extend_from_slice(field);
    }
    bytes
}

fn split_packet(bytes: &[u8]) -> Result<(u8, Fields<'_>), Malformed> {
    let (kind, rest) = bytes.split_first().ok_or(Malformed)?;
    Ok((*kind, Fields(rest)))
}

/// A cursor over a packet's fields. Trailing bytes are allowed because later versions may append fields.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (field, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*field)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.take().map(u32::from_le_bytes)
    }

    fn i32(&mut self) -> Result<i32, Malformed> {
        self.take().map(i32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.take().map(u64::from_le_bytes)
    }

    fn text(&mut self) -> String {
        String::from_utf8_lossy(std::mem::take(&mut self.0)).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::{FailureKind, Input, Reply, Request};

    #[test]
    fn messages_round_trip() {
        for request in [
            Request::Hello { min: 1, max: 7 },
            Request::Create,
            Request::Start,
            Request::Exec,
            Request::ExecSignal { signal: 9 },
            Request::Attach { replay: true },
            Request::Attach { replay: false },
            Request::CloseStdin,
        ] {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        let failed = |message: &str| Reply::Failed {
            kind: FailureKind::Command,
            code: 127,
            message: message.to_owned(),
        };
        for reply in [
            Reply::Hello { version: 1 },
            Reply::Created { pid: 5 },
            Reply::Started {
                pid: 5,
                at_ns: u64::MAX,
            },
            Reply::ExecStarted { pid: 6 },
            Reply::ExecEnded { code: -1 },
            Reply::Done,
            Reply::Attached {
                input: Input::None,
                log_size: u64::MAX,
            },
            Reply::Attached {
                input: Input::Pipe,
                log_size: 0,
            },
            Reply::Attached {
                input: Input::Terminal,
                log_size: 1,
            },
            failed("no such file"),
        ] {
            assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
        }
        let long = failed(&"ü".repeat(10_000)).encode();
        assert!(long.len() < super::MAX_MESSAGE && Reply::decode(&long).is_ok());
        assert!(
            Request::decode(&[]).is_err()
                && Request::decode(&[1, 0]).is_err()
                && Request::decode(&[99]).is_err()
        );
    }
}
