//! Tests of attaching to a container's main process.

use futures::StreamExt;
use shoal_agent_runtime::{
    AttachError, AttachSession, AttachSpec, ContainerId, ContainerSpec, ExecOutput, TerminalSize,
};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::world::{DEADLINE, World, fresh_id};

const WITH_STDIN: AttachSpec = AttachSpec {
    stdin: true,
    replay: false,
};
const WITH_REPLAY: AttachSpec = AttachSpec {
    stdin: false,
    replay: true,
};
const FROM_NOW: AttachSpec = AttachSpec {
    stdin: false,
    replay: false,
};

/// Creates a container, attaches to it, then starts it.
async fn start_attached(
    world: &World,
    spec: ContainerSpec,
    options: AttachSpec,
) -> (ContainerId, AttachSession) {
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    let session = world.runtime.attach(&id, options).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    (id, session)
}

/// Reads both streams until `expected` appears.
async fn read_until(session: &mut AttachSession, expected: &str) -> String {
    let mut seen = String::new();
    let read = async {
        while !seen.contains(expected) {
            match session.output.next().await {
                Some(Ok(ExecOutput::Stdout(bytes) | ExecOutput::Stderr(bytes))) => {
                    seen.push_str(std::str::from_utf8(&bytes).unwrap());
                }
                other => panic!("{other:?} before {expected:?}, after {seen:?}"),
            }
        }
    };
    timeout(DEADLINE, read).await.unwrap();
    seen
}

/// Reads stdout and stderr to EOF.
async fn read_to_end(mut session: AttachSession) -> (Vec<u8>, Vec<u8>) {
    let mut out = Vec::new();
    let mut err = Vec::new();
    let read = async {
        while let Some(chunk) = session.output.next().await {
            match chunk.unwrap() {
                ExecOutput::Stdout(bytes) => out.extend_from_slice(&bytes),
                ExecOutput::Stderr(bytes) => err.extend_from_slice(&bytes),
            }
        }
    };
    timeout(DEADLINE, read).await.unwrap();
    (out, err)
}

async fn exit_code(world: &World, id: &ContainerId) -> i32 {
    let exit = timeout(DEADLINE, world.runtime.wait(id)).await;
    exit.unwrap().unwrap().code
}

async fn write(session: &mut AttachSession, text: &str) {
    let stdin = session.stdin.as_mut().unwrap();
    stdin.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminal_is_sized_before_start_and_resizable() {
    let world = World::new().await;
    let mut spec = world.spec(&["sh", "-c", "tty; stty size; read go; stty size; exit 6"]);
    spec.tty = true;
    spec.terminal_size = Some(TerminalSize {
        columns: 101,
        rows: 41,
    });
    let (id, mut session) = start_attached(&world, spec, WITH_STDIN).await;
    let seen = read_until(&mut session, "41 101\r\n").await;
    assert!(
        seen.starts_with("/dev/pts/0") || seen.starts_with("/dev/console"),
        "{seen}"
    );
    let size = TerminalSize {
        columns: 77,
        rows: 33,
    };
    session.control.resize(size).unwrap();
    write(&mut session, "go\n").await;
    let (out, err) = read_to_end(session).await;
    assert_eq!(String::from_utf8(out).unwrap(), "go\r\n33 77\r\n");
    assert!(err.is_empty());
    assert_eq!(exit_code(&world, &id).await, 6);
    assert_eq!(world.log(&id), seen + "go\r\n33 77\r\n");
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn piped_stdin_is_read_to_eof() {
    let world = World::new().await;
    let mut spec = world.spec(&["sh", "-c", "cat; echo end >&2; exit 4"]);
    spec.stdin_open = true;
    let (id, mut session) = start_attached(&world, spec, WITH_STDIN).await;
    write(&mut session, "hello").await;
    assert_eq!(read_until(&mut session, "hello").await, "hello");
    write(&mut session, " and more").await;
    world.runtime.close_stdin(&id).await.unwrap();
    // `close_stdin` closed only the shim's end of the pipe. This session's end is still open, so it can keep
    // writing.
    write(&mut session, ".").await;
    drop(session.stdin.take());
    let (out, err) = read_to_end(session).await;
    assert_eq!(
        (out.as_slice(), err.as_slice()),
        (&b" and more."[..], &b"end\n"[..])
    );
    assert_eq!(exit_code(&world, &id).await, 4);
    world.runtime.close_stdin(&id).await.unwrap();
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_keeps_running_after_detach() {
    let world = World::new().await;
    let script = "while read line; do echo got $line; printf 'more? '; done; echo over";
    let mut spec = world.spec(&["sh", "-c", script]);
    spec.stdin_open = true;
    let (id, mut first) = start_attached(&world, spec, WITH_STDIN).await;
    write(&mut first, "one\n").await;
    assert_eq!(read_until(&mut first, "more? ").await, "got one\nmore? ");
    drop(first);

    let mut from_now = world.runtime.attach(&id, FROM_NOW).await.unwrap();
    let mut everything = world.runtime.attach(&id, WITH_REPLAY).await.unwrap();
    // The replay includes the unterminated line, which is not in the log yet.
    assert_eq!(read_until(&mut everything, "more? ").await, "got one\nmore? ");
    let mut second = world.runtime.attach(&id, WITH_STDIN).await.unwrap();
    write(&mut second, "two\n").await;
    for session in [&mut second, &mut from_now, &mut everything] {
        assert_eq!(read_until(session, "more? ").await, "got two\nmore? ");
    }
    drop(second);
    world.runtime.close_stdin(&id).await.unwrap();
    for session in [from_now, everything] {
        assert_eq!(read_to_end(session).await.0, b"over\n");
    }
    assert_eq!(exit_code(&world, &id).await, 0);
    assert_eq!(world.log(&id), "got one\nmore? got two\nmore? over\n");
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_client_loses_nothing() {
    let world = World::new().await;
    // The output exceeds all pipe buffers, so the container cannot exit until it is read.
    let spec = world.spec(&["sh", "-c", "yes | head -c 2000000; echo err >&2"]);
    let (id, session) = start_attached(&world, spec, FROM_NOW).await;
    let blocked = async {
        while world.log(&id).len() < 60_000 {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, blocked).await.unwrap();
    let (out, err) = read_to_end(session).await;
    assert_eq!((out.len(), err.as_slice()), (2_000_000, &b"err\n"[..]));
    assert!(out.chunks(2).all(|line| line == b"y\n"));
    assert_eq!(exit_code(&world, &id).await, 0);
    world.runtime.remove(&id).await.unwrap();

    // Buffered output is still readable after the container has exited.
    let spec = world.spec(&["sh", "-c", "yes | head -c 100000"]);
    let (id, session) = start_attached(&world, spec, FROM_NOW).await;
    assert_eq!(exit_code(&world, &id).await, 0);
    assert_eq!(world.log(&id).len(), 100_000);
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(read_to_end(session).await.0.len(), 100_000);
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_spans_rotations_without_gap() {
    let world = World::new().await;
    let script =
        "i=0; while [ $i -lt 3000 ]; do echo line $i; i=$((i+1)); done; echo pause; read go; echo end";
    let mut spec = world.spec(&["sh", "-c", script]);
    spec.stdin_open = true;
    spec.log_limits.max_size = 100_000;
    spec.log_limits.max_files = 5;
    let (id, mut first) = start_attached(&world, spec, WITH_STDIN).await;
    read_until(&mut first, "pause\n").await;
    let all = world.runtime.attach(&id, WITH_REPLAY).await.unwrap();
    write(&mut first, "go\n").await;
    drop(first);
    let (out, _) = read_to_end(all).await;
    let expected: String = (0..3000).map(|i| format!("line {i}\n")).collect();
    assert_eq!(String::from_utf8(out).unwrap(), expected + "pause\nend\n");
    assert_eq!(exit_code(&world, &id).await, 0);
    world.runtime.remove(&id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_errors_name_the_cause() {
    let world = World::new().await;
    let spec = world.spec(&["sh", "-c", "read line || exit 3"]);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    let closed = world.runtime.attach(&id, WITH_STDIN).await.unwrap_err();
    assert!(matches!(closed, AttachError::NoStdin(_)), "{closed}");
    world.runtime.start(&id).await.unwrap();
    // The script exits with 3 because its stdin is `/dev/null`, so `read` gets EOF.
    assert_eq!(exit_code(&world, &id).await, 3);
    let ended = world.runtime.attach(&id, FROM_NOW).await.unwrap_err();
    assert!(matches!(ended, AttachError::NotRunning(_)), "{ended}");
    let unknown = world.runtime.attach(&fresh_id(), FROM_NOW).await.unwrap_err();
    assert!(matches!(unknown, AttachError::NotFound(_)), "{unknown}");
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
