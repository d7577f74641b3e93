//! Takes over the terminal, and restores it on drop and on a panic.

use anyhow::{Context, Result};
use ratatui::{
    DefaultTerminal, Frame,
    backend::CrosstermBackend,
    crossterm::{
        cursor::Show,
        event::{self, Event},
        execute,
        terminal::{
            Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
        },
    },
};
use std::{
    io::{self, stdout},
    mem::ManuallyDrop,
    panic,
};
use tokio::task::{JoinHandle, spawn_blocking};

pub(super) struct Screen {
    /// Its destructor only shows the cursor, and panics if the terminal was closed.
    terminal: ManuallyDrop<DefaultTerminal>,
    reading: Option<JoinHandle<io::Result<Event>>>,
}

impl Screen {
    pub(super) fn open() -> Result<Self> {
        let terminal = DefaultTerminal::new(CrosstermBackend::new(stdout()))
            .context("cannot read the terminal's size")?;
        let mut screen = Self {
            terminal: ManuallyDrop::new(terminal),
            reading: None,
        };
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            restore();
            report(info);
        }));
        enable_raw_mode().context("cannot set the terminal to raw mode")?;
        screen.enter()?;
        Ok(screen)
    }

    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> Result<()> {
        self.terminal
            .draw(render)
            .map(drop)
            .context("cannot write to the terminal")
    }

    /// Waits for a key or a new size. Cancel-safe. Once it has returned, nothing reads the terminal until the next call.
    pub(super) async fn next_event(&mut self) -> Result<Event> {
        let event = self
            .reading
            .get_or_insert_with(|| spawn_blocking(event::read))
            .await;
        self.reading = None;
        event?.context("cannot read from the terminal")
    }

    /// Shows the normal screen while `program` runs. The terminal stays in raw mode.
    pub(super) async fn suspend<T>(&mut self, program: impl Future<Output = T>) -> Result<T> {
        execute!(stdout(), LeaveAlternateScreen, Show)?;
        let result = program.await;
        self.enter()?;
        Ok(result)
    }

    fn enter(&mut self) -> io::Result<()> {
        // Forget the previous frame, so that the next one is drawn in full.
        self.terminal.swap_buffers();
        execute!(stdout(), EnterAlternateScreen, Clear(ClearType::All))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

fn restore() {
    // Ignore errors: the terminal may be gone.
    drop(execute!(stdout(), LeaveAlternateScreen, Show));
    drop(disable_raw_mode());
}
