//! The state of the live view, and its reaction to keys and updates. Does no I/O.

use super::{
    pager::Pager,
    table::{SortOrder, Subject, TablePage, TableRow, is_running},
};
use ratatui::crossterm::event::{Event, KeyCode, KeyEventKind, KeyModifiers};
use shoal_api::v1::{self, logs_request::Of};
use shoal_core::{
    model::{Mode, Service, ServiceId, Task, TaskId},
    store::StoreView,
};
use std::mem;

/// The columns that one key scrolls sideways.
const SIDEWAYS_STEP: i16 = 20;

pub(super) enum Update {
    Terminal(Event),
    Cluster { view: Box<StoreView>, can_operate: bool },
    Disconnected,
    Usage(v1::GetUsageResponse),
    Lines(Vec<String>),
    Notice(String),
}

/// Work for the event loop.
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Quit,
    Logs(Of),
    Why(ServiceId),
    CloseText,
    Shell(TaskId),
    Scale(ScalePrompt),
}

#[derive(Debug, PartialEq)]
pub(super) struct ScalePrompt {
    pub(super) service: ServiceId,
    pub(super) name: String,
    pub(super) replicas: u32,
}

/// A question in the bottom line, which receives all keys.
pub(super) enum Prompt {
    Filter,
    Scale(ScalePrompt),
}

#[derive(Default, PartialEq)]
pub(super) enum WatchState {
    #[default]
    Loading,
    Live,
    Reconnecting,
}

#[derive(Default)]
pub(super) struct TopState {
    pub(super) view: Box<StoreView>,
    pub(super) usage: v1::GetUsageResponse,
    pub(super) watch: WatchState,
    pub(super) can_operate: bool,
    pub(super) table: TablePage,
    /// Covers the table while it is open.
    pub(super) pager: Option<Pager>,
    pub(super) prompt: Option<Prompt>,
    /// Shown until the next key.
    pub(super) notice: String,
    /// The number of rows or lines that fitted in the last frame.
    pub(super) height: u16,
    /// The tables to go back to: at most the services and the nodes.
    parents: Vec<TablePage>,
}

impl TopState {
    pub(super) fn update(&mut self, update: Update) -> Option<Action> {
        match update {
            // Windows also reports the release of a key.
            Update::Terminal(Event::Key(key)) if key.kind != KeyEventKind::Release => {
                return if key.modifiers == KeyModifiers::CONTROL {
                    (key.code == KeyCode::Char('c')).then_some(Action::Quit)
                } else {
                    self.press(key.code)
                };
            }
            Update::Terminal(_) => {}
            Update::Cluster { view, can_operate } => {
                if mem::replace(&mut self.watch, WatchState::Live) == WatchState::Reconnecting {
                    self.notice.clear();
                }
                (self.view, self.can_operate) = (view, can_operate);
            }
            Update::Disconnected => self.watch = WatchState::Reconnecting,
            Update::Usage(usage) => self.usage = usage,
            Update::Lines(lines) => {
                let pager = self.pager.as_mut()?;
                lines.iter().for_each(|line| pager.push(line));
            }
            Update::Notice(notice) => self.notice = notice,
        }
        None
    }

    pub(super) fn shows_tasks(&self) -> bool {
        matches!(
            self.table.subject,
            Subject::ServiceTasks(_) | Subject::NodeTasks(_)
        )
    }

    /// Returns the filter of the visible page.
    pub(super) fn filter(&mut self) -> &mut String {
        self.pager
            .as_mut()
            .map_or(&mut self.table.filter, |pager| &mut pager.filter)
    }

    fn press(&mut self, key: KeyCode) -> Option<Action> {
        self.notice.clear();
        if let Some(prompt) = self.prompt.take() {
            return self.answer(prompt, key);
        }
        let page = isize::try_from(self.height).unwrap_or(1);
        match key {
            KeyCode::Char('q') => return Some(Action::Quit),
            KeyCode::Char('/') => self.prompt = Some(Prompt::Filter),
            KeyCode::Up | KeyCode::Char('k') => self.scroll(-1),
            KeyCode::Down | KeyCode::Char('j') => self.scroll(1),
            KeyCode::PageUp => self.scroll(-page),
            KeyCode::PageDown => self.scroll(page),
            KeyCode::Home | KeyCode::Char('g') => self.scroll(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.scroll(isize::MAX),
            KeyCode::Left => self.pager.as_mut()?.scroll_right(-SIDEWAYS_STEP),
            KeyCode::Right => self.pager.as_mut()?.scroll_right(SIDEWAYS_STEP),
            KeyCode::Esc if !self.filter().is_empty() => self.filter().clear(),
            KeyCode::Esc if self.pager.is_some() => return self.pager.take().map(|_| Action::CloseText),
            KeyCode::Esc => self.table = self.parents.pop()?,
            _ if self.pager.is_some() => {}
            KeyCode::Char('n') => {
                self.open(Subject::Nodes);
                self.parents.truncate(1);
            }
            KeyCode::Char('o') => {
                self.table.order = match self.table.order {
                    SortOrder::Name => SortOrder::Cpu,
                    SortOrder::Cpu => SortOrder::Memory,
                    SortOrder::Memory => SortOrder::Name,
                };
                self.scroll(isize::MIN);
            }
            _ => return self.act_on_selection(key),
        }
        None
    }

    fn answer(&mut self, mut prompt: Prompt, key: KeyCode) -> Option<Action> {
        match (&mut prompt, key) {
            (Prompt::Filter, KeyCode::Char(character)) => self.filter().push(character),
            (Prompt::Filter, KeyCode::Backspace) => _ = self.filter().pop(),
            (Prompt::Scale(scale), KeyCode::Char('+')) => scale.replicas = scale.replicas.saturating_add(1),
            (Prompt::Scale(scale), KeyCode::Char('-')) => scale.replicas = scale.replicas.saturating_sub(1),
            _ => return self.close_prompt(prompt, key),
        }
        self.prompt = Some(prompt);
        None
    }

    fn close_prompt(&mut self, prompt: Prompt, key: KeyCode) -> Option<Action> {
        match (prompt, key) {
            (Prompt::Scale(scale), KeyCode::Char('y' | 'Y')) => return Some(Action::Scale(scale)),
            (Prompt::Filter, KeyCode::Esc) => self.filter().clear(),
            _ => {}
        }
        None
    }

    fn scroll(&mut self, distance: isize) {
        match &mut self.pager {
            Some(pager) => pager.scroll(distance, self.height.into()),
            None => {
                let rows = self.table.rows(&self.view, &self.usage);
                self.table.select(&rows, distance);
            }
        }
    }

    fn open(&mut self, subject: Subject) {
        self.parents
            .push(mem::replace(&mut self.table, TablePage::new(subject)));
    }

    fn act_on_selection(&mut self, key: KeyCode) -> Option<Action> {
        let view = self.view.clone();
        let rows = self.table.rows(&view, &self.usage);
        let (service, task) = match (
            self.table.select(&rows, 0).map(|index| rows[index]),
            &self.table.subject,
        ) {
            (Some(TableRow::Service(service)), _) => (&service.id, None),
            (Some(TableRow::Task(task)), _) => (&task.service, Some(task)),
            (None, Subject::ServiceTasks(service)) => (service, None),
            (Some(TableRow::Node(node)), _) if key == KeyCode::Enter => {
                self.open(Subject::NodeTasks(node.id.clone()));
                return None;
            }
            _ => return None,
        };
        self.act(key, view.service(service)?, task)
    }

    fn act(&mut self, key: KeyCode, service: &Service, task: Option<&Task>) -> Option<Action> {
        let id = service.id.clone();
        let name = service.spec.name.clone();
        let target = task.map_or(name.clone(), |task| TableRow::Task(task).name(&self.view));
        match key {
            KeyCode::Enter if !self.shows_tasks() => self.open(Subject::ServiceTasks(id)),
            KeyCode::Char('l') => {
                self.pager = Some(Pager::new(format!("Logs of {target}"), None));
                return Some(Action::Logs(
                    task.map_or(Of::Service(id.into()), |task| Of::Task(task.id.to_string())),
                ));
            }
            KeyCode::Char('w') => {
                self.pager = Some(Pager::new(format!("shoal service why {name}"), Some(0)));
                return Some(Action::Why(id));
            }
            KeyCode::Char('s' | '+' | '-') if !self.can_operate => {
                self.notice = "This needs the role operator or admin.".to_owned();
            }
            KeyCode::Char('s') => {
                let mut tasks = self
                    .view
                    .tasks_of_service(&id)
                    .filter(|it| is_running(&self.view, it));
                match tasks.find(|it| task.is_none_or(|task| task.id == it.id)) {
                    Some(task) => return Some(Action::Shell(task.id.clone())),
                    None => self.notice = format!("{target} is not running."),
                }
            }
            KeyCode::Char('+' | '-') => match service.spec.mode {
                Mode::Replicated { replicas } if service.spec.own.is_none() => {
                    return self.answer(
                        Prompt::Scale(ScalePrompt {
                            service: id,
                            name,
                            replicas,
                        }),
                        key,
                    );
                }
                _ => self.notice = format!("{name} is not a replicated service."),
            },
            _ => {}
        }
        None
    }
}
