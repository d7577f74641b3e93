//! `/exec`: commands run in containers, described first and started later.
//!
//! A description is kept here until its result has been there for a while. It is all that this program remembers.

use crate::{
    answer::{Answer, created, empty, json},
    calls::{App, Call, served},
    containers::found::Found,
    refusal::Refusal,
    request::Request,
    services::environment,
    session::{self, DetachKeys, Speaker, Wishes},
    shoald::Route,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{self, ExecExit, exec_request::Request as Said, exec_response::Response as Heard};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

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

/// Described commands at a time. Beyond that the oldest is forgotten.
const MOST: usize = 1024;

/// A command and how far it is.
#[derive(Clone, Debug)]
struct Exec {
    number: u64,
    container: String,
    /// Where it is run.
    task: String,
    route: Route,
    options: v1::ExecOptions,
    wishes: Wishes,
    speaker: Option<Speaker>,
    pid: u32,
    exit: Option<i32>,
}

/// Those that are known, by their ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Execs(Arc<Mutex<BTreeMap<String, Exec>>>);

impl Execs {
    /// What is inside is whole whatever its last holder did: every change is one assignment or insertion.
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Exec>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, id: &str) -> Result<Exec, Refusal> {
        let found = self.all().get(id).cloned();
        found.ok_or_else(|| Refusal::not_found(format!("No such exec instance: {id}")))
    }

    fn keep(&self, id: &str, mut exec: Exec) {
        let mut all = self.all();
        exec.number = all.values().map(|exec| exec.number).max().unwrap_or(0) + 1;
        all.insert(id.to_owned(), exec);
        if all.len() > MOST
            && let Some((oldest, _)) = all.iter().min_by_key(|(_, exec)| exec.number)
        {
            let oldest = oldest.clone();
            all.remove(&oldest);
        }
    }

    fn change(&self, id: &str, change: impl FnOnce(&mut Exec)) {
        if let Some(exec) = self.all().get_mut(id) {
            change(exec);
        }
    }

    fn ended(&self, id: &str, exit: Option<&ExecExit>) {
        self.change(id, |exec| {
            exec.speaker = None;
            // A session that broke off says nothing of its program.
            exec.exit = exit.map(|exit| exit.code).or(exec.exit);
        });
    }
}

async fn create(app: App, request: Request) -> Result<Answer, Refusal> {
    let found = Found::get(&app, &request.name()).await?;
    let task = found.running_task()?;
    let mut fields = request.fields().await?;
    let tty = fields.take("Tty")?;
    let mut wishes = Wishes {
        stdin: fields.take("AttachStdin")?,
        stdout: fields.take("AttachStdout")?,
        stderr: fields.take("AttachStderr")?,
        tty,
        detach: DetachKeys::parse(&fields.take::<String>("DetachKeys")?)?,
    };
    // A terminal has one output.
    wishes.stderr |= tty && wishes.stdout;
    let size: Option<[u32; 2]> = fields.take_optional("ConsoleSize")?;
    let text = |text: String| (!text.is_empty()).then_some(text);
    let options = v1::ExecOptions {
        command: fields.take("Cmd")?,
        env: environment(fields.take("Env")?),
        user: text(fields.take("User")?),
        workdir: text(fields.take("WorkingDir")?),
        tty,
        stdin: wishes.stdin,
        size: size.map(|[rows, columns]| v1::TerminalSize { rows, columns }),
        detach: false,
    };
    // Some clients say in the body, too, which container it is.
    fields.pass_over(&["Container", "Detach"]);
    fields.finish()?;
    if options.command.is_empty() {
        return Err(Refusal::bad("No exec command specified"));
    }
    let id = new_id();
    let exec = Exec {
        number: 0,
        container: found.id(),
        task,
        route: found.route(),
        options,
        wishes,
        speaker: None,
        pid: 0,
        exit: None,
    };
    app.execs.keep(&id, exec);
    Ok(created(&json!({ "Id": id })))
}

/// 64 hexadecimal digits.
fn new_id() -> String {
    let mut bytes = [0; 32];
    // The kernel's generator is seeded long before anybody runs containers.
    let _filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn start(app: App, mut request: Request) -> Result<Answer, Refusal> {
    let id = request.name();
    let exec = app.execs.get(&id)?;
    if exec.speaker.is_some() || exec.exit.is_some() {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("exec {id} was started already"),
        ));
    }
    let upgrade = request.upgrade.take();
    let mut fields = request.fields().await?;
    let detach: bool = fields.take("Detach")?;
    let size: Option<[u32; 2]> = fields.take_optional("ConsoleSize")?;
    // Whether the output comes in frames is said here, whatever the program has.
    let wishes = Wishes {
        tty: fields.take("Tty")?,
        ..exec.wishes
    };
    fields.finish()?;
    let taken = upgrade.map(|upgrade| session::Taken::of(upgrade, wishes.tty));
    let mut options = exec.options.clone();
    options.detach = detach;
    options.size = size
        .map(|[rows, columns]| v1::TerminalSize { rows, columns })
        .or(options.size);
    let first = Said::Start(v1::ExecStart {
        task: exec.task.clone(),
        options: Some(options),
    });
    let (speaker, outgoing) = session::open(first).await;
    let mut program = match exec.route {
        Route::Manager => app.shoald.exec().run(outgoing).await?.into_inner(),
        Route::Node => app.shoald.local().container_exec(outgoing).await?.into_inner(),
    };
    if detach {
        let mut exit = None;
        while let Some(message) = program.message().await? {
            match message.response {
                Some(Heard::Started(started)) => app.execs.change(&id, |exec| exec.pid = started.pid),
                Some(Heard::Exit(ended)) => exit = Some(ended),
                _ => {}
            }
        }
        app.execs.ended(&id, exit.as_ref());
        return Ok(empty(StatusCode::OK));
    }
    let execs = app.execs.clone();
    execs.change(&id, |exec| exec.speaker = Some(speaker.clone()));
    let Some(taken) = taken else {
        return Ok(session::listened(program, wishes, move |exit| {
            execs.ended(&id, exit.as_ref());
        }));
    };
    let (answer, connection) = taken.split();
    tokio::spawn(async move {
        let Some(mut connection) = connection.await else {
            return execs.ended(&id, None);
        };
        let exit = connection.talk(&speaker, program, wishes).await;
        execs.ended(&id, exit.as_ref());
        connection.close().await;
    });
    Ok(answer)
}

async fn resize(app: App, request: Request) -> Result<Answer, Refusal> {
    let exec = app.execs.get(&request.name())?;
    if let Some(speaker) = exec.speaker {
        session::say(&speaker, Said::Resize(size(&request)?)).await;
    }
    Ok(empty(StatusCode::OK))
}

pub(crate) fn size(request: &Request) -> Result<v1::TerminalSize, Refusal> {
    Ok(v1::TerminalSize {
        rows: request.number("h")?.unwrap_or(0),
        columns: request.number("w")?.unwrap_or(0),
    })
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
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
        "Running": exec.speaker.is_some(),
        "ExitCode": exec.exit,
        "ProcessConfig": {
            "tty": exec.options.tty, "entrypoint": program, "arguments": arguments, "privileged": false,
            "user": exec.options.user.clone().unwrap_or_default(),
        },
        "OpenStdin": exec.wishes.stdin, "OpenStdout": exec.wishes.stdout, "OpenStderr": exec.wishes.stderr,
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
    fn the_oldest_is_forgotten_and_an_end_is_remembered() {
        let execs = Execs::default();
        let exec = Exec {
            route: Route::Manager,
            number: 0,
            container: "c".to_owned(),
            task: "t".to_owned(),
            options: v1::ExecOptions {
                command: vec!["sh".to_owned(), "-c".to_owned()],
                ..v1::ExecOptions::default()
            },
            wishes: Wishes::default(),
            speaker: None,
            pid: 7,
            exit: None,
        };
        for number in 0..=MOST {
            execs.keep(&number.to_string(), exec.clone());
        }
        assert_eq!(execs.get("0").unwrap_err().message, "No such exec instance: 0");
        execs.ended(
            "1",
            Some(&ExecExit {
                code: 3,
                message: String::new(),
            }),
        );
        execs.ended("1", None);
        let shown = details("1", &execs.get("1").unwrap());
        assert_eq!(
            (&shown["ExitCode"], &shown["Running"]),
            (&json!(3), &json!(false))
        );
        assert_eq!(shown["ProcessConfig"]["arguments"], json!(["-c"]));
        assert_eq!(new_id().len(), 64);
    }
}
