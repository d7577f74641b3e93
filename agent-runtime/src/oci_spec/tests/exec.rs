//! Tests of the exec process builder, compared with the main process from the same spec.

use super::*;
use crate::exec::{ExecSpec, TerminalSize};

fn fixture() -> Fixture {
    Fixture::with(|fixture| {
        fixture.spec.tty = true;
        fixture.spec.init = true;
        fixture.spec.workdir = Some("/srv".into());
        fixture.spec.env = vec![("A".into(), "1".into())];
        fixture.spec.limits.ulimits = vec![Ulimit {
            name: "core".into(),
            soft: 0,
            hard: 0,
        }];
        fixture.spec.no_new_privileges = true;
        fixture.spec.oom_score_adj = Some(7);
    })
}

fn exec(change: fn(&mut ExecSpec), user: Option<&ResolvedUser>) -> Result<FinalProcess, SpecError> {
    let fixture = fixture();
    let mut spec = ExecSpec {
        args: words("id -u"),
        env: Vec::new(),
        workdir: None,
        user: None,
        privileged: false,
        tty: None,
        stdin: false,
    };
    change(&mut spec);
    build_exec(&ExecInputs {
        exec: &spec,
        spec: &fixture.spec,
        image: &fixture.image,
        main_process: &fixture.built().process,
        user,
        available_caps: fixture.kernel.capabilities,
    })
}

#[test]
fn exec_has_same_confinement_as_main_process() {
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let expect = FinalProcess {
        args: words("id -u"),
        env: words(&format!("{path} HOSTNAME=box A=1 HOME=/root")),
        init: false,
        terminal: false,
        ..fixture().built().process
    };
    assert_eq!(exec(|_| (), None).unwrap(), expect);
}

#[test]
fn exec_overrides_user_and_workdir() {
    let app = ResolvedUser {
        uid: 1000,
        gid: 5,
        groups: vec![5],
        home: "/home/app".into(),
    };
    let other = exec(
        |spec| {
            spec.tty = Some(TerminalSize {
                columns: 80,
                rows: 24,
            });
            spec.workdir = Some("/tmp".into());
            spec.env = vec![("A".into(), "2".into())];
        },
        Some(&app),
    )
    .unwrap();
    assert_eq!(
        (other.uid, other.cwd.as_str(), other.terminal),
        (1000, "/tmp", true)
    );
    assert_eq!(
        (other.capabilities.effective, other.capabilities.bounding),
        (0, 0xa804_25fb)
    );
    assert!(other.seccomp && other.no_new_privileges && other.rlimits.len() == 1 && other.oom_score_adj == 7);
    for entry in ["HOME=/home/app", "TERM=xterm", "A=2"] {
        assert!(other.env.contains(&entry.to_owned()), "{entry}");
    }
    assert_eq!(exec(|spec| spec.args.clear(), None).unwrap_err().field, "args");
    assert_eq!(
        exec(|spec| spec.workdir = Some("x".into()), None)
            .unwrap_err()
            .field,
        "workdir"
    );
}

#[test]
fn privileged_exec_gets_all_capabilities_but_keeps_other_limits() {
    let first = fixture().built().process;
    let available = fixture().kernel.capabilities.bits();
    let root = exec(|spec| spec.privileged = true, None).unwrap();
    assert_ne!(first.capabilities.effective, available);
    assert_eq!(
        (root.capabilities.effective, root.capabilities.bounding),
        (available, available)
    );
    assert!(root.seccomp && root.no_new_privileges);
    let app = ResolvedUser {
        uid: 1000,
        gid: 5,
        groups: vec![5],
        home: "/home/app".into(),
    };
    let other = exec(|spec| spec.privileged = true, Some(&app)).unwrap();
    assert_eq!(
        (other.capabilities.effective, other.capabilities.bounding),
        (0, available)
    );
}
