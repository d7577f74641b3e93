//! The event loop of the live view: passes keys and updates to the state, carries out its actions, and redraws.

use super::{
    draw::draw,
    feeds::{self, Feed},
    screen::Screen,
    state::{Action, TopState, Update},
};
use crate::{
    commands::Client,
    failure::usage,
    output::divert_notes,
    response::rpc_error,
    signals::TerminationSignals,
    terminal::{stdin_is_terminal, stdout_is_terminal},
};
use anyhow::{Context, Result};
use futures::{StreamExt as _, stream::SelectAll};
use shoal_core::model::TaskId;
use std::{env, process::Stdio, time::Duration};
use tokio::{
    process::Command,
    time::{Instant, sleep_until},
};

/// The shortest time between two frames, which bounds the cost of a busy cluster or log.
const FRAME_INTERVAL: Duration = Duration::from_millis(30);

const START_SHELL: &str = "command -v bash >/dev/null && exec bash; exec sh";

pub(super) async fn run(client: &Client) -> Result<()> {
    if !stdin_is_terminal() || !stdout_is_terminal() {
        return Err(usage(
            "`shoal top` without a container needs a terminal; in a script, use `shoal stats --cluster --no-stream`",
        ));
    }
    let connection = client.connect().await?;
    // Report a refused login or a worker's socket before taking over the terminal.
    feeds::can_operate(&connection).await.map_err(rpc_error)?;
    let mut signals = TerminationSignals::listen()?;
    let mut notes = divert_notes();
    let mut screen = Screen::open()?;
    let mut state = TopState::default();
    let mut cluster = feeds::cluster(&connection);
    let mut usage = feeds::usage(&connection, false);
    let mut text = feeds::none();
    let mut writes = SelectAll::<Feed>::new();
    let mut is_stale = true;
    let mut next_frame = Instant::now();
    loop {
        let update = tokio::select! {
            exit = signals.next() => return Err(exit.into()),
            () = sleep_until(next_frame), if is_stale => {
                screen.draw(|frame| draw(frame, &mut state))?;
                (is_stale, next_frame) = (false, Instant::now() + FRAME_INTERVAL);
                continue;
            }
            event = screen.next_event() => Update::Terminal(event?),
            Some(update) = cluster.next() => update?,
            Some(update) = usage.next() => update?,
            Some(update) = text.next() => update.unwrap_or_else(|error| Update::Lines(vec![error.to_string()])),
            Some(update) = writes.next() => update.unwrap_or_else(|error| Update::Notice(error.to_string())),
            Some(note) = notes.recv() => Update::Notice(note),
        };
        let showed_tasks = state.shows_tasks();
        match state.update(update) {
            Some(Action::Quit) => return Ok(()),
            Some(Action::Logs(source)) => text = feeds::logs(&connection, source),
            Some(Action::Why(service)) => text = feeds::why(&connection, service),
            Some(Action::CloseText) => text = feeds::none(),
            Some(Action::Scale(scale)) => writes.push(feeds::scale(&connection, scale)),
            Some(Action::Shell(task)) => tokio::select! {
                exit = signals.next() => return Err(exit.into()),
                errors = screen.suspend(shell(&task)) => {
                    state.notice = errors?.unwrap_or_else(|error| format!("{error:#}"));
                }
            },
            None => {}
        }
        if state.shows_tasks() != showed_tasks {
            usage = feeds::usage(&connection, state.shows_tasks());
        }
        is_stale = true;
    }
}

/// Runs `shoal exec` with the same connection flags, and returns its error output. It needs a process of its own: its last
/// read of standard input cannot be cancelled, and would swallow a key.
async fn shell(task: &TaskId) -> Result<String> {
    let mut flags = Vec::from_iter(env::args_os().skip(1));
    flags.truncate(flags.iter().rposition(|word| word == "top").unwrap_or_default());
    let child = Command::new(env::current_exe()?)
        .args(flags)
        .args(["exec", "-it", task.as_str(), "sh", "-c", START_SHELL])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let output = child
        .context("cannot run `shoal exec`")?
        .wait_with_output()
        .await?;
    Ok(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}
