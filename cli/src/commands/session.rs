//! An interactive session with a program in a container: forwards standard streams, terminal size and
//! signals.
//!
//! Used by `exec`, `attach` and `run`. Bytes pass through unchanged. If both ends have a terminal, the local
//! one is in raw mode for the whole session. The third termination signal ends the client, even if the
//! program ignores the forwarded signals.

use crate::{
    failure::{Exit, hinted},
    output::{note_line, print_bytes},
    response::rpc_error,
    signals::{TerminationSignals, wait_for_signal},
    terminal::{self, DetachKeys, RawModeGuard},
};
use anyhow::{Context, Error, Result};
use shoal_api::{
    limits::{CHUNK_BYTES, STREAM_CHUNKS},
    v1::{self, exec_request::Request, exec_response::Response},
};
use std::io::Write;
use tokio::{io::AsyncReadExt, sync::mpsc};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::Status;

/// The exit code after SIGPIPE.
pub(super) const BROKEN_PIPE: Exit = Exit(141);

/// Number of termination signals (SIGINT, SIGTERM, SIGHUP) after which the client exits regardless of the
/// program, as in Docker.
const FORCE_EXIT_SIGNALS: usize = 3;

/// The client's settings for a session.
#[derive(Clone, Debug)]
pub(crate) struct SessionOptions {
    /// Whether to forward standard input.
    pub(crate) interactive: bool,
    /// Whether the program has a terminal.
    pub(crate) tty: bool,
    /// The detach keys, or `None` if detaching is not possible.
    pub(crate) detach: Option<DetachKeys>,
}

/// How a session ended.
#[derive(Debug)]
pub(crate) enum SessionEnd {
    Exited(v1::ExecExit),
    /// The user typed the detach keys.
    Detached,
    /// A signal ended the client with this exit code. The program may still be running.
    Interrupted(Exit),
}

/// Creates a session and its request stream, with `first` already queued.
pub(crate) async fn open(first: Request) -> Result<(Session, ReceiverStream<v1::ExecRequest>)> {
    let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
    send(&sender, first).await?;
    Ok((Session(sender), ReceiverStream::new(receiver)))
}

#[derive(Debug)]
pub(crate) struct Session(mpsc::Sender<v1::ExecRequest>);

impl Session {
    /// Runs the session until the program exits or the client detaches.
    pub(crate) async fn run(
        self,
        incoming: impl Stream<Item = Result<v1::ExecResponse, Status>> + Unpin,
        options: SessionOptions,
    ) -> Result<SessionEnd> {
        let exit_signals = TerminationSignals::listen()?.into_stream();
        self.run_with(incoming, options, std::pin::pin!(exit_signals))
            .await
    }

    /// Like `run`, with the stream of termination signals as an argument.
    async fn run_with(
        self,
        mut incoming: impl Stream<Item = Result<v1::ExecResponse, Status>> + Unpin,
        options: SessionOptions,
        mut exit_signals: impl Stream<Item = Exit> + Unpin,
    ) -> Result<SessionEnd> {
        // Enter raw mode only once the program has started, so that an error prints on a normal terminal.
        let mut raw = None;
        let (detach_tx, mut detach_rx) = mpsc::channel(1);
        let mut detach_tx = Some(detach_tx);
        let mut input = None;
        let mut signal_count = 0;
        let ended = loop {
            let response = tokio::select! {
                response = incoming.next() => response,
                Some(()) = detach_rx.recv() => break Ok(SessionEnd::Detached),
                Some(exit) = exit_signals.next() => {
                    signal_count += 1;
                    // Before the program starts, there is no process to forward the signal to.
                    if input.is_none() || signal_count == FORCE_EXIT_SIGNALS {
                        break Ok(SessionEnd::Interrupted(exit));
                    }
                    continue;
                }
            };
            match response {
                None => break Err(connection_lost()),
                Some(Err(status)) => break Err(rpc_error(status)),
                Some(Ok(response)) => match response.response {
                    Some(Response::Started(_)) => {
                        if options.tty && options.interactive && terminal::stdin_is_terminal() {
                            raw = Some(RawModeGuard::new()?);
                        }
                        if let Some(detach_tx) = detach_tx.take() {
                            // Install the signal handlers before printing any output: a process that reads
                            // the output may send a signal as soon as it sees some.
                            let signals = signals(self.0.clone(), options.tty);
                            let forwarding =
                                forward_input(self.0.clone(), options.clone(), detach_tx, signals);
                            input = Some(tokio::spawn(forwarding));
                        }
                    }
                    Some(Response::Stdout(data)) => print_bytes(&data).map_err(as_broken_pipe)?,
                    Some(Response::Stderr(data)) => {
                        let mut stderr = std::io::stderr();
                        stderr
                            .write_all(&data)
                            .context("cannot write to standard error")?;
                    }
                    Some(Response::Exit(exit)) => break Ok(SessionEnd::Exited(exit)),
                    None => {}
                },
            }
        };
        drop(raw);
        if let Some(input) = input {
            input.abort();
        }
        ended
    }
}

/// Waits for the daemon's first response, or for a termination signal.
pub(crate) async fn await_response<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T> {
    tokio::select! {
        response = call => Ok(response.map_err(rpc_error)?.into_inner()),
        exit = wait_for_signal() => Err(exit?.into()),
    }
}

/// Turns the quiet end after a closed output into a failure, since the program has not finished.
fn as_broken_pipe(error: Error) -> Error {
    match error.downcast_ref() {
        Some(Exit(0)) => BROKEN_PIPE.into(),
        _ => error,
    }
}

fn connection_lost() -> Error {
    hinted(
        "the connection to the container was lost",
        "The program may still run: `shoal service ps` shows where the task is.",
    )
}

/// Converts the program's exit code to the command's result.
pub(crate) fn exit_result(exit: &v1::ExecExit) -> Result<()> {
    if !exit.message.is_empty() {
        note_line(&format!("shoal: {}", exit.message));
    }
    match exit.code {
        0 => Ok(()),
        code => Err(Exit(u8::try_from(code).unwrap_or(1)).into()),
    }
}

/// Returns the size of the local terminal.
pub(crate) fn size() -> v1::TerminalSize {
    let size = terminal::size();
    v1::TerminalSize {
        rows: size.rows.into(),
        columns: size.columns.into(),
    }
}

async fn send(sender: &mpsc::Sender<v1::ExecRequest>, request: Request) -> Result<()> {
    let request = v1::ExecRequest {
        request: Some(request),
    };
    sender
        .send(request)
        .await
        .ok()
        .context("the connection to the daemon is gone")
}

/// Forwards standard input, terminal size changes and signals until the program exits.
async fn forward_input(
    sender: mpsc::Sender<v1::ExecRequest>,
    options: SessionOptions,
    detach_tx: mpsc::Sender<()>,
    signals: impl Future<Output = ()>,
) {
    if options.interactive {
        tokio::join!(signals, forward_stdin(sender, options.detach, detach_tx));
    } else {
        drop((sender, detach_tx));
        signals.await;
    }
}

async fn forward_stdin(
    sender: mpsc::Sender<v1::ExecRequest>,
    mut detach: Option<DetachKeys>,
    detach_tx: mpsc::Sender<()>,
) {
    let mut input = tokio::io::stdin();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let Ok(length @ 1..) = input.read(&mut buffer).await else {
            // Ignore errors: the session is already over.
            drop(send(&sender, Request::StdinClose(v1::StdinClose {})).await);
            return;
        };
        let (data, detached) = match &mut detach {
            None => (buffer[..length].to_vec(), false),
            Some(keys) => keys.filter(&buffer[..length]),
        };
        if !data.is_empty() && send(&sender, Request::Stdin(data)).await.is_err() {
            return;
        }
        if detached {
            detach_tx.send(()).await.ok();
            return;
        }
    }
}

/// Installs signal handlers, and returns a future that forwards signals and terminal size changes.
#[cfg(unix)]
fn signals(sender: mpsc::Sender<v1::ExecRequest>, tty: bool) -> impl Future<Output = ()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut streams = Vec::new();
    for kind in forwarded_signals().map(SignalKind::from_raw) {
        // Skip signals that this system does not support.
        let Ok(stream) = signal(kind) else { continue };
        let stream = futures::stream::unfold(stream, move |mut stream| async move {
            stream.recv().await.map(|()| (kind, stream))
        });
        streams.push(Box::pin(stream));
    }
    // Send the size once at the start, since the terminal may have been resized after the request was sent.
    // Sending an unchanged size is harmless.
    let initial_resize = futures::stream::iter([SignalKind::window_change()]);
    let mut arrived = initial_resize.chain(futures::stream::select_all(streams));
    async move {
        while let Some(kind) = arrived.next().await {
            let request = if kind == SignalKind::window_change() {
                if !tty {
                    continue;
                }
                Request::Resize(size())
            } else {
                Request::Signal(kind.as_raw_value())
            };
            if send(&sender, request).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the signals to forward to the container. Excluded are those that cannot be caught, job control
/// signals, and those that concern the client itself: its faults, children, pipes and sockets.
#[cfg(target_os = "linux")]
fn forwarded_signals() -> impl Iterator<Item = i32> {
    use rustix::process::Signal;
    const LAST: i32 = 64;
    const NOT_FORWARDED: [Signal; 15] = [
        Signal::BUS,
        Signal::CHILD,
        Signal::CONT,
        Signal::FPE,
        Signal::ILL,
        Signal::KILL,
        Signal::PIPE,
        Signal::SEGV,
        Signal::STOP,
        Signal::SYS,
        Signal::TRAP,
        Signal::TSTP,
        Signal::TTIN,
        Signal::TTOU,
        Signal::URG,
    ];
    let is_excluded = |number: i32| NOT_FORWARDED.iter().any(|signal| signal.as_raw() == number);
    let ignored = crate::signals::outlives_terminal().then_some(Signal::HUP.as_raw());
    (1..=LAST).filter(move |number| !is_excluded(*number) && ignored != Some(*number))
}

/// Returns the signals to forward: those with the same number as on Linux.
#[cfg(all(unix, not(target_os = "linux")))]
fn forwarded_signals() -> impl Iterator<Item = i32> {
    use rustix::process::Signal;
    [
        Signal::HUP,
        Signal::INT,
        Signal::QUIT,
        Signal::TERM,
        Signal::WINCH,
    ]
    .into_iter()
    .map(Signal::as_raw)
}

#[cfg(not(unix))]
fn signals(_sender: mpsc::Sender<v1::ExecRequest>, _tty: bool) -> impl Future<Output = ()> {
    std::future::ready(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(response: Response) -> Result<v1::ExecResponse, Status> {
        Ok(v1::ExecResponse {
            response: Some(response),
        })
    }

    /// Runs a session without input against a program that sends `responses`.
    async fn run_session(responses: Vec<Result<v1::ExecResponse, Status>>) -> Result<SessionEnd> {
        let (session, _outgoing) = open(Request::Signal(0)).await?;
        let options = SessionOptions {
            interactive: false,
            tty: false,
            detach: None,
        };
        // Yield between messages, so that the input task runs and finds nothing to send.
        let responses = futures::stream::unfold(responses.into_iter(), |mut responses| async {
            tokio::task::yield_now().await;
            responses.next().map(|next| (next, responses))
        });
        let exit_signals = futures::stream::pending();
        session.run_with(Box::pin(responses), options, exit_signals).await
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn client_only_signals_are_not_forwarded() {
        use rustix::process::Signal;
        let forwarded: Vec<i32> = forwarded_signals().collect();
        for (signal, expect) in [
            (Signal::INT, true),
            (Signal::USR1, true),
            (Signal::ALARM, true),
            (Signal::WINCH, true),
            (Signal::CHILD, false),
            (Signal::TSTP, false),
            (Signal::KILL, false),
        ] {
            assert_eq!(forwarded.contains(&signal.as_raw()), expect, "{signal:?}");
        }
        assert!(forwarded.contains(&64), "the last real-time signal");
    }

    #[tokio::test]
    async fn session_without_input_receives_exit_code() {
        let exit = v1::ExecExit {
            code: 7,
            message: String::new(),
        };
        let started = || response(Response::Started(v1::ExecStarted::default()));
        let quiet = || response(Response::Stderr(Vec::new()));
        let responses = vec![started(), quiet(), quiet(), response(Response::Exit(exit))];
        let SessionEnd::Exited(exit) = run_session(responses).await.unwrap() else {
            panic!("expected an exit");
        };
        assert_eq!(exit.code, 7);
        let error = run_session(vec![started(), quiet()]).await.unwrap_err();
        assert!(error.to_string().contains("was lost"), "{error}");
    }

    #[tokio::test]
    async fn third_signal_ends_session() {
        let (session, _outgoing) = open(Request::Signal(0)).await.unwrap();
        let options = SessionOptions {
            interactive: false,
            tty: false,
            detach: None,
        };
        let (started, starts) = tokio::sync::oneshot::channel();
        let mut started = Some(started);
        // The program ignores all requests and keeps writing.
        let program = std::iter::from_fn(move || {
            let response = match started.take() {
                Some(started) => {
                    started.send(()).unwrap();
                    Response::Started(v1::ExecStarted::default())
                }
                None => Response::Stderr(Vec::new()),
            };
            Some(self::response(response))
        });
        let exit_signals = async move {
            starts.await.unwrap();
            futures::stream::iter([Exit(130), Exit(129), Exit(143), Exit(130)])
        };
        let exit_signals = Box::pin(futures::FutureExt::flatten_stream(exit_signals));
        let program = futures::stream::iter(program);
        let ended = session.run_with(program, options, exit_signals).await.unwrap();
        assert!(matches!(ended, SessionEnd::Interrupted(Exit(143))), "{ended:?}");
    }
}
