//! Tests of the shim's state machine, without a real container.

use super::*;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair};
use shoal_run_dir::exit::ExitReason;
use shoal_run_dir::message::FailureKind;
use shoal_run_dir::report::Report;
use std::os::unix::net::UnixListener;

/// Returns a shim with its files in `dir`, and the client end of its first connection.
pub(super) fn shim(dir: &tempfile::TempDir) -> (Shim, OwnedFd) {
    let conf = ShimConf {
        id: "c".to_owned(),
        tag: "0".to_owned(),
        log_dir: dir.path().to_owned(),
        log_max_size: 1000,
        log_max_files: 1,
        terminal: false,
        terminal_size: None,
        stdin: false,
        cgroup: dir.path().to_owned(),
        oom_file: None,
    };
    let listener = UnixListener::bind(dir.path().join("s")).unwrap();
    let (lock, _) = rustix::pipe::pipe().unwrap();
    let mut shim = Shim::new(conf, listener.into(), lock).unwrap();
    let (client, socket) = socketpair(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::empty(),
        None,
    )
    .unwrap();
    shim.connections.push(Connection {
        socket,
        id: 1,
        negotiated: true,
    });
    (shim, client)
}

/// Receives the shim's next reply.
pub(super) fn recv_reply(client: &OwnedFd) -> Reply {
    let mut bytes = [0; 1024];
    let (count, _) = recv(client, &mut bytes[..], RecvFlags::DONTWAIT).unwrap();
    Reply::decode(&bytes[..count]).unwrap()
}

#[test]
fn negotiates_version_with_older_and_newer_clients() {
    let check = |min: u32, max: u32, expect: Option<u32>| {
        let dir = tempfile::tempdir().unwrap();
        let (mut shim, client) = shim(&dir);
        shim.connections[0].negotiated = false;
        let round_trip = |shim: &mut Shim, request: Request| {
            send(&client, &request.encode(), SendFlags::empty()).unwrap();
            shim.receive(1);
            recv_reply(&client)
        };
        match (round_trip(&mut shim, Request::Hello { min, max }), expect) {
            (Reply::Hello { version }, Some(expect)) => assert_eq!(version, expect),
            (Reply::Failed { kind, .. }, None) => assert_eq!(kind, FailureKind::State),
            (found, expect) => panic!("{min} to {max}: expected {expect:?}, found {found:?}"),
        }
        let closed = round_trip(&mut shim, Request::CloseStdin);
        assert_eq!(closed == Reply::Done, expect.is_some(), "{closed:?}");
    };
    check(1, 1, Some(1));
    check(OLDEST_PROTOCOL, PROTOCOL, Some(PROTOCOL));
    check(PROTOCOL, PROTOCOL + 7, Some(PROTOCOL));
    check(PROTOCOL + 1, PROTOCOL + 7, None);
    check(0, 0, None);
}

#[test]
fn program_exiting_before_spawn_counts_as_started() {
    let dir = tempfile::tempdir().unwrap();
    // The shim writes the exit record to the working directory. No other test here uses relative paths.
    std::env::set_current_dir(&dir).unwrap();
    let (mut shim, client) = shim(&dir);
    let (reading, report) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::NONBLOCK).unwrap();
    shim.reports = Some(ReportReader::new(reading));
    shim.phase = Phase::Starting;
    shim.waiting.push(1);
    let pid = std::process::id();
    let handle =
        rustix::process::pidfd_open(process::pid(pid).unwrap(), rustix::process::PidfdFlags::empty());
    shim.init = Some(container::InitProcess {
        pid,
        pidfd: handle.unwrap(),
    });
    rustix::io::write(&report, Report::Ready.encode().as_bytes()).unwrap();
    shim.child_ended(process::ChildExit {
        pid,
        code: 7,
        signal: None,
    });
    let reply = recv_reply(&client);
    assert!(
        matches!(reply, Reply::Started { pid: started_pid, .. } if started_pid == pid),
        "{reply:?}"
    );
    let Phase::Ending { record, .. } = &shim.phase else {
        panic!("the container has not ended: {:?}", shim.phase);
    };
    assert_eq!((record.code, record.reason), (7, ExitReason::Exited));
    drop(report);
}

#[test]
fn failed_creation_reports_cause_in_any_exit_order() {
    let check = |signal: Option<i32>, expect: &str| {
        let dir = tempfile::tempdir().unwrap();
        let (mut shim, client) = shim(&dir);
        let (reading, report) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::NONBLOCK).unwrap();
        shim.reports = Some(ReportReader::new(reading));
        shim.phase = Phase::Creating;
        shim.waiting.push(1);
        shim.child_ended(process::ChildExit {
            pid: 1,
            code: signal.map_or(255, |signal| 128 + signal),
            signal,
        });
        let reason = Report::Failed {
            kind: FailureKind::Runtime,
            code: 125,
            message: "the reason".to_owned(),
        };
        rustix::io::write(&report, reason.encode().as_bytes()).unwrap();
        drop(report);
        shim.read_reports();
        let reply = recv_reply(&client);
        let Reply::Failed { message, .. } = &reply else {
            panic!("{reply:?}");
        };
        assert_eq!(message, expect);
    };
    check(None, "the reason");
    check(Some(9), "shoal-spawn was killed");
}
