//! Tests that failures are reported accurately and leak nothing.

use shoal_agent_runtime::{
    ContainerId, ContainerSpec, ContainerState, CreateError, ExitReason, Mount, MountKind, Network,
    PinnedImage, Runtime, StartError,
};
use shoal_run_dir::pid::PidRecord;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use crate::world::{DEADLINE, World, fresh_id, leftovers, processes, run_daemon};

async fn start_container(world: &World, command: &[&str], user: Option<&str>) -> ContainerId {
    let mut spec = world.spec(command);
    spec.user = user.map(str::to_owned);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_errors_match_docker() {
    let world = World::new().await;
    for (command, code, text) in [
        (
            &["nope"][..],
            127,
            "exec: \"nope\": executable file not found in $PATH",
        ),
        (
            &["/no/such"],
            127,
            "exec: \"/no/such\": stat /no/such: no such file or directory",
        ),
        (&["/etc/passwd"], 126, "exec: \"/etc/passwd\": permission denied"),
        (&["/etc"], 126, "exec: \"/etc\": is a directory"),
    ] {
        let error = world.runtime.create(world.spec(command)).await.unwrap_err();
        let matches_docker = matches!(&error, CreateError::Command { message, exit_code } if *exit_code == code && message == text);
        assert!(matches_docker, "{error:?}");
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
    for (command, code, text) in [
        (&["broken"][..], 127, "exec broken: no such file or directory"),
        (&["plain"], 126, "exec plain: exec format error"),
    ] {
        let spec = world.spec(command);
        let id = spec.id.clone();
        world.runtime.create(spec).await.unwrap();
        let error = world.runtime.start(&id).await.unwrap_err();
        let matches_docker = matches!(&error, StartError::Command { message, exit_code } if *exit_code == code && message == text);
        assert!(matches_docker, "{error:?}");
        let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&id))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            (exit.code, exit.reason),
            (
                code,
                ExitReason::NeverStarted {
                    message: text.to_owned()
                }
            )
        );
        world.runtime.remove(&id).await.unwrap();
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Checks that a start waits briefly for an executable that is open for writing. That happens when the daemon
/// forks just as it writes the file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_waits_for_busy_executable() {
    let world = World::new().await;
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("program");
    std::fs::write(&program, "#!/bin/sh\nexit 3\n").unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut spec = world.spec(&["/made/program"]);
    spec.mounts.push(Mount {
        kind: MountKind::Bind,
        source: dir.path().display().to_string(),
        target: "/made".into(),
        read_only: true,
        options: Vec::new(),
    });
    for (open_for, code) in [(Duration::from_millis(300), 3), (DEADLINE, 126)] {
        let written = std::fs::OpenOptions::new().append(true).open(&program).unwrap();
        let closed = tokio::spawn(async move {
            tokio::time::sleep(open_for).await;
            drop(written);
        });
        spec.id = fresh_id();
        let id = spec.id.clone();
        world.runtime.create(spec.clone()).await.unwrap();
        let started = world.runtime.start(&id).await;
        if code == 126 {
            let error = started.unwrap_err().to_string();
            assert!(error.contains("ext file busy"), "{error}");
        }
        assert_eq!(world.runtime.wait(&id).await.unwrap().code, code);
        world.runtime.remove(&id).await.unwrap();
        closed.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oom_kill_is_reported() {
    let world = World::new().await;
    let mut spec = world.spec(&["sh", "-c", "head -c 100000000 /dev/zero | sh -c 'x=$(cat | tr a b)'; dd if=/dev/zero of=/dev/null bs=64M count=1"]);
    spec.limits.memory = Some(16 << 20);
    spec.limits.memory_swap = Some(16 << 20);
    let (exit, _) = world.run(spec).await;
    assert!(exit.oom_killed && exit.code == 137, "{exit:?}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Includes a program that switches users. That clears its parent-death signal, so the daemon has to kill the
/// container.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_shim_kills_container() {
    let world = World::new().await;
    let mut drops = world.spec(&["su", "user", "-c", "sleep 1000"]);
    drops.cap_add = vec!["ALL".to_owned()];
    let changes_user = drops.id.clone();
    world.runtime.create(drops).await.unwrap();
    world.runtime.start(&changes_user).await.unwrap();
    let plain = start_container(&world, &["sleep", "1000"], Some("user")).await;
    for id in [changes_user, plain] {
        let directory = world.config.run_dir.join("containers").join(id.as_str());
        let first = PidRecord::read(&directory.join("init.pid")).unwrap().unwrap();
        let shim = PidRecord::read(&directory.join("shim.pid")).unwrap().unwrap();
        let pid = rustix::process::Pid::from_raw(i32::try_from(shim.pid).unwrap()).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&id))
            .await
            .unwrap()
            .unwrap();
        assert_eq!((exit.code, exit.reason), (137, ExitReason::ShimLost));
        // The process is dead, but its new parent may not have reaped it yet.
        let reaped = async {
            while first.is_current() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(DEADLINE, reaped).await.unwrap();
        world.runtime.remove(&id).await.unwrap();
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Kills a shim while no daemon is running. The next daemon must report the container as lost.
#[test]
fn next_daemon_detects_lost_shim() {
    let (config, _directory, digest) = run_daemon(async { World::new().await.into_parts() });
    let id = fresh_id();
    run_daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        let image = PinnedImage {
            reference: "busybox:test".to_owned(),
            digest,
        };
        let mut spec = ContainerSpec::new(id.clone(), image, Network::Host);
        spec.command = Some(["su", "user", "-c", "sleep 1000"].map(str::to_owned).to_vec());
        runtime.create(spec).await.unwrap();
        runtime.start(&id).await.unwrap();
    });
    for pid in processes(&config) {
        rustix::process::kill_process(
            rustix::process::Pid::from_raw(pid).unwrap(),
            rustix::process::Signal::KILL,
        )
        .unwrap();
    }
    run_daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        let exit = runtime.wait(&id).await.unwrap();
        assert_eq!((exit.code, exit.reason), (137, ExitReason::ShimLost));
        runtime.remove(&id).await.unwrap();
    });
    assert_eq!(leftovers(&config), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_killed_before_start_is_exited() {
    let world = World::new().await;
    let spec = world.spec(&["sleep", "1000"]);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world
        .runtime
        .kill(&id, shoal_agent_runtime::Signal::KILL)
        .await
        .unwrap();
    let exit = tokio::time::timeout(DEADLINE, world.runtime.wait(&id))
        .await
        .unwrap()
        .unwrap();
    assert_eq!((exit.code, exit.signal), (137, Some(9)));
    assert!(matches!(
        world.runtime.start(&id).await,
        Err(StartError::Ended(_))
    ));
    assert!(matches!(
        world.runtime.list().await.unwrap()[0].state,
        ContainerState::Exited(_)
    ));
    world.runtime.remove(&id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminal_output_is_logged_with_pid_limit_of_one() {
    let world = World::new().await;
    let mut spec = world.spec(&["tty"]);
    spec.tty = true;
    // Container setup must not count against the limits.
    spec.limits.pids = Some(1);
    spec.limits.cpu_nanos = Some(10_000_000);
    let (exit, log) = world.run(spec).await;
    assert_eq!((exit.code, log.as_str()), (0, "/dev/pts/0\r\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_containers_concurrently() {
    let world = World::new().await;
    let runs = (0..12).map(|number| {
        let mut spec = world.spec(&["sh", "-c", &format!("echo {number}; exit {number}")]);
        spec.read_only_root = number % 2 == 0;
        world.run(spec)
    });
    for (number, (exit, log)) in futures::future::join_all(runs).await.into_iter().enumerate() {
        assert_eq!(
            (usize::try_from(exit.code).unwrap(), log),
            (number, format!("{number}\n"))
        );
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Root in a container cannot modify its cgroups or use device nodes that it creates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cgroups_and_devices_are_inaccessible() {
    let world = World::new().await;
    let mut spec = world.spec(&[
        "sh", "-c",
        "for d in /sys/fs/cgroup/*; do mkdir $d/x 2>/dev/null && echo made $d; echo $$ 2>/dev/null > $d/cgroup.procs && echo wrote $d; done; \
         head -c 1 /dev/null; busybox mknod /tmp/d b 7 0 && head -c 1 /tmp/d 2>&1; echo end",
    ]);
    spec.cap_add = vec!["SYS_ADMIN".to_owned()];
    let (exit, log) = world.run(spec).await;
    // The device cgroup is checked before the driver lookup, so this is EPERM even if the device does not
    // exist.
    let expect = "head: /tmp/d: Operation not permitted\nend\n";
    assert_eq!((exit.code, log.as_str()), (0, expect));
}
