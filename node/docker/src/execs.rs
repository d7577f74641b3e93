//! `/exec`: commands that are first created and then started in a container.
//!
//! Exec instances are kept only in memory, until newer ones evict them.

use crate::{
    calls::{App, Call, served},
    containers::{is_paused, resolve::ResolvedContainer},
    error::ApiError,
    logs::{RAW, frame},
    request::Request,
    response::{HttpResponse, created, empty, json, stream},
    session::{self, AttachOptions, DetachKeys, Program, StdinSender},
    shoald::Route,
    system::events::record,
};
use futures::StreamExt;
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{
    self, ExecExit, exec_request::Request as ExecInput, exec_response::Response as ExecOutput,
};
use shoal_docker_json::container::env;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "POST",
        "/containers/{id}/exec",
        [],
        "prepares a command in a running container",
        create
    ),
    served!(
        "POST",
        "/exec/{id}/start",
        [],
        "runs the command, attached or detached",
        start
    ),
    served!(
        "POST",
        "/exec/{id}/resize",
        ["h", "w"],
        "resizes the command's terminal",
        resize
    ),
    served!(
        "GET",
        "/exec/{id}/json",
        [],
        "returns the state and exit code of the command",
        inspect
    ),
];

/// Maximum number of stored exec instances. The oldest is evicted beyond this.
const MAX_EXECS: usize = 1024;

/// An exec instance and its state.
#[derive(Clone, Debug)]
struct Exec {
    sequence: u64,
    container: String,
    /// Id of the task that the command runs in.
    task: String,
    route: Route,
    options: v1::ExecOptions,
    attach: AttachOptions,
    sender: Option<StdinSender>,
    pid: u32,
    exit: Option<i32>,
}

/// Exec instances by id.
#[derive(Clone, Debug, Default)]
pub(crate) struct Execs(Arc<Mutex<BTreeMap<String, Exec>>>);

impl Execs {
    /// Ignoring a poisoned lock is safe: each update is a single assignment or insertion.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Exec>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the ids of a container's execs that have not finished.
    pub(crate) fn unfinished(&self, container: &str) -> Vec<String> {
        let execs = self.lock();
        let unfinished = execs
            .iter()
            .filter(|(_, exec)| exec.container == container && exec.exit.is_none());
        unfinished.map(|(id, _)| id.clone()).collect()
    }

    fn get(&self, id: &str) -> Result<Exec, ApiError> {
        let found = self.lock().get(id).cloned();
        found.ok_or_else(|| ApiError::not_found(format!("No such exec instance: {id}")))
    }

    fn insert(&self, id: &str, mut exec: Exec) {
        let mut execs = self.lock();
        exec.sequence = execs.values().map(|exec| exec.sequence).max().unwrap_or(0) + 1;
        execs.insert(id.to_owned(), exec);
        if execs.len() > MAX_EXECS
            && let Some((oldest, _)) = execs.iter().min_by_key(|(_, exec)| exec.sequence)
        {
            let oldest = oldest.clone();
            execs.remove(&oldest);
        }
    }

    fn update(&self, id: &str, change: impl FnOnce(&mut Exec)) {
        if let Some(exec) = self.lock().get_mut(id) {
            change(exec);
        }
    }

    /// Marks an exec as running. Returns false if it was started before.
    fn claim(&self, id: &str, sender: &StdinSender) -> bool {
        let mut execs = self.lock();
        let unstarted = execs
            .get_mut(id)
            .filter(|exec| exec.sender.is_none() && exec.exit.is_none());
        unstarted.map(|exec| exec.sender = Some(sender.clone())).is_some()
    }

    /// Stores the exit code from an `exec_die` event, which can arrive before the command's own stream ends.
    pub(crate) fn record_exit(&self, id: &str, code: i32) {
        self.update(id, |exec| {
            exec.sender = None;
            exec.exit = exec.exit.or(Some(code));
        });
    }

    fn finish(&self, id: &str, exit: Option<&ExecExit>) {
        self.update(id, |exec| {
            exec.sender = None;
            // A broken session has no exit code.
            exec.exit = exit.map(|exit| exit.code).or(exec.exit);
        });
    }
}

async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let resolved = ResolvedContainer::get(&app, &request.name()).await?;
    let task = resolved.running_task()?;
    if is_paused(&app, &task).await? {
        return Err(ApiError::conflict(format!(
            "Container {} is paused, unpause the container before exec",
            request.name()
        )));
    }
    let mut fields = request.fields().await?;
    let tty = fields.take("Tty")?;
    let mut attach = AttachOptions {
        stdin: fields.take("AttachStdin")?,
        stdout: fields.take("AttachStdout")?,
        stderr: fields.take("AttachStderr")?,
        tty,
        detach: DetachKeys::parse(&fields.take::<String>("DetachKeys")?)?,
        ..AttachOptions::default()
    };
    // A TTY merges stdout and stderr.
    attach.stderr |= tty && attach.stdout;
    let size: Option<[u32; 2]> = fields.take_optional("ConsoleSize")?;
    let text = |text: String| (!text.is_empty()).then_some(text);
    let options = v1::ExecOptions {
        command: fields.take("Cmd")?,
        env: env::read(fields.take("Env")?),
        user: text(fields.take("User")?),
        workdir: text(fields.take("WorkingDir")?),
        tty,
        stdin: attach.stdin,
        size: size.map(|[rows, columns]| v1::TerminalSize { rows, columns }),
        detach: false,
        outlives_client: true,
        id: new_id(),
        privileged: fields.take("Privileged")?,
    };
    fields.finish()?;
    if options.command.is_empty() {
        return Err(ApiError::bad_request("No exec command specified"));
    }
    let id = options.id.clone();
    let container = resolved.id();
    let command = options.command.clone();
    let exec = Exec {
        sequence: 0,
        container: resolved.id(),
        task,
        route: resolved.route(),
        options,
        attach,
        sender: None,
        pid: 0,
        exit: None,
    };
    app.execs.insert(&id, exec);
    record::exec_created(&app, &container, &id, &command).await;
    Ok(created(&json!({ "Id": id })))
}

/// Returns 64 random hexadecimal digits.
fn new_id() -> String {
    let mut bytes = [0; 32];
    // The kernel's generator is seeded long before containers run, so this does not fail.
    let _filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn start(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let id = request.name();
    let exec = app.execs.get(&id)?;
    let mut fields = shoal_docker_json::Fields::new("", request.take_json())?;
    let detach: bool = fields.take("Detach")?;
    let size: Option<[u32; 2]> = fields.take_optional("ConsoleSize")?;
    // The start request's `Tty` decides whether output is multiplexed, even if the exec was created with a
    // different `Tty`.
    let attach = AttachOptions {
        tty: fields.take("Tty")?,
        ..exec.attach
    };
    fields.finish()?;
    let upgrade = session::take_upgrade(&mut request, attach.tty);
    let mut options = exec.options.clone();
    options.stdin &= !detach;
    options.size = size
        .map(|[rows, columns]| v1::TerminalSize { rows, columns })
        .or(options.size);
    let first = ExecInput::Start(v1::ExecStart {
        task: exec.task.clone(),
        options: Some(options),
    });
    let (sender, outgoing) = session::open(first).await;
    if !app.execs.claim(&id, &sender) {
        return already_started(&id, (detach, attach.tty), upgrade);
    }
    let program = match exec.route {
        Route::Manager => app.shoald.exec().run(outgoing).await,
        Route::Node => app.shoald.local().container_exec(outgoing).await,
    };
    let program = program.inspect_err(|_| app.execs.finish(&id, None))?;
    let mut program = supervise(
        app.clone(),
        id.clone(),
        program.into_inner().boxed(),
        sender.clone(),
    );
    if detach {
        return match program.next().await.transpose()?.and_then(|first| first.response) {
            Some(ExecOutput::Exit(exit)) if !exit.message.is_empty() => {
                Err(ApiError::bad_request(exit.message))
            }
            _ => Ok(empty(StatusCode::OK)),
        };
    }
    let Some(upgrade) = upgrade else {
        return Ok(stream(RAW, session::output_chunks(program, attach)));
    };
    let (response, connection) = upgrade.split();
    tokio::spawn(async move {
        if let Some(mut connection) = connection.await {
            connection.relay(&sender, program, attach).await;
            if connection.has_detached {
                record::detached(&app, &exec.container, Some(&id)).await;
            }
            connection.close().await;
        }
    });
    Ok(response)
}

/// Reports a second start. For an attached one Docker does so in the output, and some clients rely on that.
fn already_started(
    id: &str,
    (detach, tty): (bool, bool),
    upgrade: Option<session::PendingUpgrade>,
) -> Result<HttpResponse, ApiError> {
    let message = format!("exec command {id} has already run");
    if detach {
        return Err(ApiError::conflict(message));
    }
    let mut output = bytes::BytesMut::new();
    let line = format!("{message}\r\n");
    if tty {
        output.extend_from_slice(line.as_bytes());
    } else {
        frame(&mut output, v1::Stdio::Stdout, line.as_bytes());
    }
    Ok(session::replay_response(
        upgrade,
        futures::stream::iter([Ok(output.freeze())]),
    ))
}

/// Follows a command to its exit and returns its messages. As in Docker, the command outlives its client: once
/// the returned stream is dropped, stdin is closed and the output is discarded.
fn supervise(app: App, id: String, mut program: Program, input: StdinSender) -> Program {
    let (client, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut is_attached = true;
        loop {
            let message = tokio::select! {
                message = program.next() => message,
                () = client.closed(), if is_attached => {
                    is_attached = false;
                    let input = input.clone();
                    // The input may be blocked until the command's output is read.
                    tokio::spawn(async move { session::send(&input, ExecInput::StdinClose(v1::StdinClose {})).await });
                    continue;
                }
            };
            let Some(message) = message else {
                return app.execs.finish(&id, None);
            };
            // Record the exit before the client sees it, because it inspects the exec next.
            match message.as_ref().map(|message| &message.response) {
                Ok(Some(ExecOutput::Started(started))) => {
                    app.execs.update(&id, |exec| exec.pid = started.pid);
                }
                Ok(Some(ExecOutput::Exit(exit))) => app.execs.finish(&id, Some(exit)),
                _ => {}
            }
            drop(client.send(message).await);
        }
    });
    ReceiverStream::new(messages).boxed()
}

async fn resize(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let exec = app.execs.get(&request.name())?;
    if let Some(sender) = exec.sender {
        session::send(&sender, ExecInput::Resize(terminal_size(&request)?)).await;
    }
    Ok(empty(StatusCode::OK))
}

pub(crate) fn terminal_size(request: &Request) -> Result<v1::TerminalSize, ApiError> {
    Ok(v1::TerminalSize {
        rows: request.number("h")?.unwrap_or(0),
        columns: request.number("w")?.unwrap_or(0),
    })
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let id = request.name();
    Ok(json(&details(&id, &app.execs.get(&id)?)))
}

fn details(id: &str, exec: &Exec) -> Value {
    let (program, arguments) = exec
        .options
        .command
        .split_first()
        .map_or(("", &[][..]), |(first, rest)| (first, rest));
    json!({
        "ID": id,
        "Running": exec.sender.is_some(),
        "ExitCode": exec.exit,
        "ProcessConfig": {
            "tty": exec.options.tty, "entrypoint": program, "arguments": arguments, "privileged": exec.options.privileged,
            "user": exec.options.user.clone().unwrap_or_default(),
        },
        "OpenStdin": exec.attach.stdin, "OpenStdout": exec.attach.stdout, "OpenStderr": exec.attach.stderr,
        "CanRemove": false,
        "ContainerID": exec.container,
        "DetachKeys": "",
        "Pid": exec.pid,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_oldest_and_keeps_exit_code() {
        let execs = Execs::default();
        let exec = Exec {
            route: Route::Manager,
            sequence: 0,
            container: "c".to_owned(),
            task: "t".to_owned(),
            options: v1::ExecOptions {
                command: vec!["sh".to_owned(), "-c".to_owned()],
                ..v1::ExecOptions::default()
            },
            attach: AttachOptions::default(),
            sender: None,
            pid: 7,
            exit: None,
        };
        for sequence in 0..=MAX_EXECS {
            execs.insert(&sequence.to_string(), exec.clone());
        }
        assert_eq!(execs.get("0").unwrap_err().message, "No such exec instance: 0");
        execs.finish(
            "1",
            Some(&ExecExit {
                code: 3,
                message: String::new(),
            }),
        );
        execs.finish("1", None);
        let inspection = details("1", &execs.get("1").unwrap());
        assert_eq!(
            (&inspection["ExitCode"], &inspection["Running"]),
            (&json!(3), &json!(false))
        );
        assert_eq!(inspection["ProcessConfig"]["arguments"], json!(["-c"]));
        assert_eq!(new_id().len(), 64);
    }
}
