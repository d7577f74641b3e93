//! Waits for the leader's verdict on a change, and displays the progress. Nothing here decides whether a change has succeeded.

mod change_log;
mod display;
mod last_output;
mod omissions;
mod screen;
mod verdicts;
mod wait;
mod watch;

pub(crate) use change_log::without_digits;
pub(crate) use omissions::Omissions;
pub(crate) use screen::Screen;
pub(crate) use wait::{RemovalArgs, Wait, wait_for_removal};
pub(crate) use watch::{Watch, WatchEvent, mirror, watch_service};
