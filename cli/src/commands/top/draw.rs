//! Draws a frame: a title, the table or the pager, a status line and the keys.
//!
//! All text from the cluster passes through `one_line`, so it cannot control the terminal.

use super::{
    state::{Prompt, TopState, WatchState},
    table::{Condition, SortOrder, Subject, is_running},
};
use crate::{output::one_line, view::usage::missing_notice};
use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Style, Stylize as _},
    text::{Line, Text},
    widgets::{Paragraph, Row, Table, TableState},
};
use shoal_core::{model::NodeState, store::StoreView};

/// Wide enough for the usual figures, so that the columns stay in place when these change.
const MIN_WIDTHS: [usize; 7] = [12, 0, 0, 7, 8, 8, 0];
const CPU_AND_MEMORY: [usize; 2] = [3, 4];

/// The space before each column. Before the first one, it holds the selection mark.
const GAP: u16 = 2;

pub(super) fn draw(frame: &mut Frame<'_>, state: &mut TopState) {
    let line = Constraint::Length(1);
    let [header, body, status, footer] =
        Layout::vertical([line, Constraint::Fill(1), line, line]).areas(frame.area());
    let mut title = match &state.pager {
        Some(pager) => {
            state.height = body.height;
            let text = Text::from_iter(pager.visible(body.height.into()));
            frame.render_widget(Paragraph::new(text).scroll((0, pager.left)), body);
            pager.title.clone()
        }
        None => draw_table(frame, body, state),
    };
    if !state.filter().is_empty() {
        title = format!("{title} /{}", state.filter());
    }
    let title = Line::from(one_line(&title)).bold().cyan();
    let totals = totals(&state.view);
    if state.watch != WatchState::Loading && title.width() + totals.width() < header.width.into() {
        frame.render_widget(totals.right_aligned(), header);
    }
    frame.render_widget(title, header);
    frame.render_widget(status_line(state), status);
    frame.render_widget(bottom_line(state), footer);
}

/// Draws the visible rows and returns the table's title.
fn draw_table(frame: &mut Frame<'_>, area: Rect, state: &mut TopState) -> String {
    state.height = area.height.saturating_sub(1).max(1);
    let page = &mut state.table;
    let height = usize::from(state.height);
    let rows = page.rows(&state.view, &state.usage);
    let Some(selected) = page.select(&rows, 0) else {
        let text = match state.watch {
            WatchState::Loading => "Loading…",
            _ if page.filter.is_empty() => "There are none.",
            _ => "No name matches the filter.",
        };
        frame.render_widget(text.dim(), area);
        return page.title(&state.view);
    };
    page.top = page
        .top
        .clamp((selected + 1).saturating_sub(height), selected)
        .min(rows.len().saturating_sub(height));
    let mut widths = MIN_WIDTHS;
    let headings = measured_row(&page.headings(), &mut widths).bold();
    let visible = rows.iter().skip(page.top).take(height).map(|row| {
        let (cells, condition) = row.cells(&state.view, &state.usage);
        measured_row(&cells, &mut widths).style(style(condition))
    });
    let visible = Vec::from_iter(visible);
    let table = Table::new(visible, fit_columns(widths, area.width))
        .header(headings)
        .column_spacing(GAP);
    let table = table
        .highlight_symbol("> ")
        .row_highlight_style(Style::new().reversed());
    frame.render_stateful_widget(
        table,
        area,
        &mut TableState::new().with_selected(selected - page.top),
    );
    let order = match page.order {
        SortOrder::Name => "",
        SortOrder::Cpu => " by CPU",
        SortOrder::Memory => " by memory",
    };
    format!("{} ({}){order}", page.title(&state.view), rows.len())
}

/// Builds a row, and widens the columns to fit its cells.
fn measured_row(cells: &[impl AsRef<str>], widths: &mut [usize]) -> Row<'static> {
    Row::new(cells.iter().enumerate().map(|(column, text)| {
        let line = Line::from(one_line(text.as_ref()));
        widths[column] = widths[column].max(line.width());
        if CPU_AND_MEMORY.contains(&column) {
            line.right_aligned()
        } else {
            line
        }
    }))
}

/// Returns the columns that fit. Only names and the last column are cut, because a cut figure would mislead.
fn fit_columns([widths @ .., _]: [usize; 7], total: u16) -> Vec<Constraint> {
    let mut columns = Vec::new();
    let mut free = total;
    for width in widths {
        let width = u16::try_from(width).unwrap_or(u16::MAX).min(total / 2);
        let Some(rest) = free.checked_sub(GAP + width) else {
            return columns;
        };
        columns.push(Constraint::Length(width));
        free = rest;
    }
    columns.extend(free.checked_sub(GAP).map(Constraint::Length));
    columns
}

fn style(condition: Condition) -> Style {
    match condition {
        Condition::Normal => Style::new(),
        Condition::Degraded => Style::new().yellow(),
        Condition::Failed => Style::new().red(),
        Condition::Ended => Style::new().dim(),
    }
}

fn totals(view: &StoreView) -> Line<'static> {
    let ready = view
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready)
        .count();
    let running = view.tasks().filter(|task| is_running(view, task)).count();
    format!(
        "Nodes ready: {ready}/{}  Tasks running: {running}",
        view.node_count()
    )
    .into()
}

fn status_line(state: &TopState) -> Line<'static> {
    match state.watch {
        WatchState::Reconnecting => {
            Line::from("Connection lost. Showing the last known state while reconnecting…").red()
        }
        _ if state.notice.is_empty() => Line::from(missing_notice(&state.usage).unwrap_or_default()).yellow(),
        _ => Line::from(one_line(&state.notice)).bold(),
    }
}

fn bottom_line(state: &mut TopState) -> Line<'static> {
    let question = match &state.prompt {
        Some(Prompt::Filter) => format!("Filter: {}_", state.filter()),
        Some(Prompt::Scale(scale)) => format!(
            "Run `shoal service scale {}={}`? [y/N, +/- adjusts]",
            scale.name, scale.replicas
        ),
        None => return key_hints(state),
    };
    Line::from(one_line(&question)).bold()
}

fn key_hints(state: &TopState) -> Line<'static> {
    let is_table = state.pager.is_none();
    let is_home = is_table && state.table.subject == Subject::Services;
    let has_service = is_table && state.table.subject != Subject::Nodes;
    let hints = [
        ("q", "quit", true),
        ("Esc", "back", !is_home),
        ("Enter", "tasks", is_table && !state.shows_tasks()),
        ("n", "nodes", is_home),
        ("/", "filter", true),
        ("l", "logs", has_service),
        ("w", "why", has_service),
        ("s", "shell", has_service && state.can_operate),
        ("+-", "scale", has_service && state.can_operate),
        ("o", "sort", is_table),
        ("Arrows", "scroll", !is_table),
        (
            "End",
            "last line",
            state.pager.as_ref().is_some_and(|pager| pager.top.is_some()),
        ),
    ];
    let shown = hints.into_iter().filter(|(_, _, applies)| *applies);
    shown
        .flat_map(|(key, effect, _)| [key.bold(), format!(" {effect}  ").dim()])
        .collect()
}
