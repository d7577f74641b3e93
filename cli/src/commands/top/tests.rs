//! Tests the live view's keys, and freezes its screens.
//!
//! After an intended change, `SHOAL_BLESS=1 cargo test -p shoal-cli golden` rewrites `cli/golden/top.txt`.

use super::{
    draw::draw,
    pager::{MAX_LINES, log_lines},
    state::{Action, TopState, Update},
};
use ratatui::{
    Terminal,
    backend::TestBackend,
    crossterm::event::{Event, KeyCode},
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_api::v1::{self, logs_request::Of};
use shoal_core::{
    model::{Mode, Node, Service, Slot, Task, TaskState},
    store::ObjectKey,
};
use std::{fs, path::Path};

#[test]
fn golden_screens() {
    let mut found = format!("# loading\n{}", screen(&mut TopState::default(), 80, 4));
    let mut add = |name, state: &mut TopState| found += &format!("\n# {name}\n{}", screen(state, 90, 7));
    for (name, keys) in [
        ("services", ""),
        ("last page", "G"),
        ("by CPU", "o"),
        ("filter", "/web"),
        ("no match", "/x\n"),
        ("tasks", "G\n"),
        ("nodes", "n"),
        ("tasks of a node", "n\n"),
        ("scale", "++"),
    ] {
        let mut state = cluster();
        press(&mut state, keys);
        add(name, &mut state);
    }
    let mut state = cluster();
    state.can_operate = false;
    state.usage.missing_nodes = (1..9).map(|number| format!("n{number}")).collect();
    add("viewer, with missing nodes", &mut state);
    press(&mut state, "l");
    for data in [
        &b"\x1b[1;31mred\x1b(B\x1b[0m\r\n"[..],
        b"\x1b]0;title\x07\tand\rinvalid \xff\n",
    ] {
        state.update(log(data));
    }
    state.update(Update::Disconnected);
    add("logs, disconnected", &mut state);
    found += &format!("\n# narrow\n{}", screen(&mut cluster(), 50, 7));

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/top.txt");
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, &found).unwrap();
    }
    assert!(found == fs::read_to_string(path).unwrap(), "{found}");
}

#[test]
fn draws_at_any_size() {
    for keys in ["G", "G\n", "n", "l", "/x"] {
        let mut state = cluster();
        press(&mut state, keys);
        for (width, height) in [(0, 0), (1, 1), (3, 4), (20, 2), (300, 100)] {
            screen(&mut state, width, height);
        }
    }
}

#[test]
fn changes_need_a_confirmation_and_the_role() {
    let mut state = cluster();
    for (keys, expected) in [
        ("+", None),
        ("\n", None),
        ("+n", None),
        ("++y", Some(4)),
        ("---y", Some(0)),
    ] {
        let replicas = match press(&mut state, keys) {
            Some(Action::Scale(scale)) => Some(scale.replicas),
            _ => None,
        };
        assert_eq!(replicas, expected, "{keys}");
    }
    assert_eq!(
        press(&mut state, "\njs"),
        Some(Action::Shell(id("api2").parse().unwrap()))
    );
    state.can_operate = false;
    assert_eq!([press(&mut state, "s"), press(&mut state, "+y")], [None, None]);
}

#[test]
fn the_selection_follows_its_object() {
    let mut state = cluster();
    press(&mut state, "j");
    for (removed, selected) in [("api", "cache"), ("cache", "db")] {
        state
            .view
            .delete(&ObjectKey::Service(id(removed).parse().unwrap()));
        assert_eq!(
            press(&mut state, "l"),
            Some(Action::Logs(Of::Service(id(selected))))
        );
        assert_eq!(press(&mut state, "\x1b"), Some(Action::CloseText));
    }
}

#[test]
fn logs_are_bounded_and_stay_in_place_after_scrolling_up() {
    let mut state = cluster();
    press(&mut state, "l");
    state.update(Update::Lines(
        (0..MAX_LINES).map(|number| format!("line {number}")).collect(),
    ));
    assert!(screen(&mut state, 80, 6).contains("line 4999"));
    press(&mut state, "k");
    let before = screen(&mut state, 80, 6);
    state.update(log(b"newest"));
    assert_eq!(screen(&mut state, 80, 6), before);
    for (keys, part) in [
        ("G", "newest"),
        ("g", "line 1\nline 2\nline 3\n"),
        ("/777\n", "line 2777"),
    ] {
        press(&mut state, keys);
        assert!(screen(&mut state, 80, 6).contains(part), "{keys}");
    }
}

/// Returns one node with four services, of which two have a failed task.
fn cluster() -> TopState {
    let mut state = TopState::default();
    let mut view = state.view.clone();
    let node = sample::<Node>("full", "node");
    for (name, replicas, running, cpus) in [
        ("api", 2, 2, 0.02),
        ("cache", 0, 0, 0.0),
        ("db", 1, 0, 0.0),
        ("web", 3, 2, 1.5),
    ] {
        let mut service: Service = sample("minimal", "service");
        (service.id, service.spec.name) = (id(name).parse().unwrap(), name.to_owned());
        service.spec.mode = Mode::Replicated { replicas };
        view.put(service.clone().into());
        let usage = |tasks: u32| v1::ResourceUsage {
            cpus: cpus * tasks as f32,
            memory_bytes: u64::from(tasks) << 24,
        };
        for slot in 1..=replicas {
            let mut task: Task = sample("minimal", "task");
            task.id = id(&format!("{name}{slot}")).parse().unwrap();
            (task.service, task.slot, task.node) =
                (service.id.clone(), Slot::Replica(slot), Some(node.id.clone()));
            if slot <= running {
                task.status.state = TaskState::Running;
                state.usage.tasks.insert(task.id.to_string(), usage(1));
                state.usage.services.insert(id(name), usage(running));
            } else {
                (task.status.state, task.status.error) =
                    (TaskState::Failed, Some("exit\n1\x1b[2J".to_owned()));
            }
            view.put(task.into());
        }
    }
    view.put(node.into());
    state.update(Update::Cluster {
        view,
        can_operate: true,
    });
    state
}

fn sample<T: DeserializeOwned>(file: &str, key: &str) -> T {
    let path = format!(
        "{}/../core/docker-json/golden/{file}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let objects: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    T::deserialize(&objects[key]).unwrap()
}

fn id(name: &str) -> String {
    format!("{name:0<25}")
}

fn log(data: &[u8]) -> Update {
    let lines = v1::TaskLines {
        service_name: "api".to_owned(),
        node_name: "one".to_owned(),
        lines: vec![v1::LogLine {
            data: data.to_vec(),
            ..v1::LogLine::default()
        }],
        ..v1::TaskLines::default()
    };
    Update::Lines(log_lines(v1::LogsResponse {
        response: Some(v1::logs_response::Response::Lines(lines)),
    }))
}

/// Presses keys, and returns the action of the last one.
fn press(state: &mut TopState, keys: &str) -> Option<Action> {
    keys.chars().fold(None, |_, key| {
        let code = match key {
            '\n' => KeyCode::Enter,
            '\x1b' => KeyCode::Esc,
            _ => KeyCode::Char(key),
        };
        state.update(Update::Terminal(Event::Key(code.into())))
    })
}

fn screen(state: &mut TopState, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let buffer = terminal.draw(|frame| draw(frame, state)).unwrap().buffer;
    let line = |y| String::from_iter((0..width).map(|x| buffer[(x, y)].symbol()));
    (0..height)
        .map(|y| line(y).trim_end().to_owned() + "\n")
        .collect()
}
