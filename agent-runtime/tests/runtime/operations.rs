//! Tests of pause, top, stats and limit updates on a running container.

use std::time::Duration;

use shoal_agent_runtime::{
    ContainerId, ContainerState, ExecError, Limits, LimitsError, PauseError, Runtime, Signal, StatsError,
    TopError,
};

use crate::exec;
use crate::world::{DEADLINE, World};

/// Starts a container that keeps writing to its log.
async fn start_ticker(world: &World) -> ContainerId {
    let script = "trap 'exit 3' QUIT; trap 'exit 4' USR1; while :; do echo tick; sleep 0.02; done";
    let spec = world.spec(&["sh", "-c", script]);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    id
}

/// Waits until the log grows.
async fn wait_for_output(world: &World, id: &ContainerId) {
    let before = world.log(id).len();
    let longer = async {
        while world.log(id).len() <= before {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(DEADLINE, longer).await.unwrap();
}

/// Returns the container's total CPU time.
async fn cpu(runtime: &Runtime, id: &ContainerId) -> Duration {
    runtime.stats(id).await.unwrap().cpu.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_freezes_and_unpause_resumes() {
    let world = World::new().await;
    let id = start_ticker(&world).await;
    wait_for_output(&world, &id).await;
    let is_paused = async || world.runtime.list().await.unwrap()[0].is_paused;
    assert!(!is_paused().await);
    assert!(matches!(
        world.runtime.unpause(&id).await,
        Err(PauseError::NotPaused(_))
    ));
    world.runtime.pause(&id).await.unwrap();
    assert!(is_paused().await);
    assert_eq!(
        world.runtime.list().await.unwrap()[0].state,
        ContainerState::Running
    );
    let before = cpu(&world.runtime, &id).await;
    assert!(matches!(
        world.runtime.pause(&id).await,
        Err(PauseError::AlreadyPaused(_))
    ));
    assert!(matches!(
        world.runtime.exec(&id, exec::spec(&["true"])).await,
        Err(ExecError::Paused(_))
    ));
    assert_eq!(cpu(&world.runtime, &id).await, before);
    world.runtime.unpause(&id).await.unwrap();
    wait_for_output(&world, &id).await;
    world.runtime.remove(&id).await.unwrap();
    for result in [world.runtime.pause(&id).await, world.runtime.unpause(&id).await] {
        assert!(matches!(result, Err(PauseError::NotFound(_))), "{result:?}");
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_container_can_be_stopped_killed_and_removed() {
    let world = World::new().await;
    // SIGQUIT is the image's stop signal.
    for (signal, code) in [("QUIT", 3), ("KILL", 137)] {
        let id = start_ticker(&world).await;
        wait_for_output(&world, &id).await;
        world.runtime.pause(&id).await.unwrap();
        // Any other signal, such as SIGUSR1, is delivered only after the container is resumed.
        world.runtime.kill(&id, "USR1".parse().unwrap()).await.unwrap();
        assert!(world.runtime.is_paused(&id));
        world.runtime.unpause(&id).await.unwrap();
        let exit = world.runtime.wait(&id);
        let exit = tokio::time::timeout(DEADLINE, exit).await.unwrap().unwrap();
        assert_eq!(exit.code, 4);
        world.runtime.remove(&id).await.unwrap();

        let id = start_ticker(&world).await;
        wait_for_output(&world, &id).await;
        world.runtime.pause(&id).await.unwrap();
        world.runtime.kill(&id, signal.parse().unwrap()).await.unwrap();
        let exit = world.runtime.wait(&id);
        let exit = tokio::time::timeout(DEADLINE, exit).await.unwrap().unwrap();
        assert_eq!(exit.code, code, "{signal}");
        assert!(matches!(
            world.runtime.pause(&id).await,
            Err(PauseError::NotRunning(_))
        ));
        world.runtime.remove(&id).await.unwrap();
    }
    let id = start_ticker(&world).await;
    world.runtime.pause(&id).await.unwrap();
    let started = std::time::Instant::now();
    world.runtime.remove(&id).await.unwrap();
    assert!(
        started.elapsed() < Duration::from_secs(4),
        "{:?}",
        started.elapsed()
    );
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_lists_only_container_processes() {
    let world = World::new().await;
    let spec = world.spec(&["sh", "-c", "sleep 1001 & sleep 1002 & wait"]);
    let id = spec.id.clone();
    let other = world.spec(&["sleep", "1003"]);
    let other_id = other.id.clone();
    for spec in [spec, other] {
        let id = spec.id.clone();
        world.runtime.create(spec).await.unwrap();
        world.runtime.start(&id).await.unwrap();
    }
    let words = |words: &[&str]| -> Vec<String> { words.iter().map(|word| (*word).to_owned()).collect() };
    let three = async {
        loop {
            let table = world.runtime.top(&id, &[]).await.unwrap();
            if table.processes.len() == 3 {
                return table;
            }
        }
    };
    let table = tokio::time::timeout(DEADLINE, three).await.unwrap();
    let titles = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];
    assert_eq!(table.titles, titles);
    let commands: Vec<&str> = table.processes.iter().map(|row| row[7].as_str()).collect();
    assert!(
        commands.contains(&"sleep 1001") && commands.contains(&"sleep 1002"),
        "{commands:?}"
    );
    // A forest listing conflicts with `-q`, so all processes are listed and then filtered.
    for options in [&["-o", "pid,args"][..], &["axf", "-o", "pid,args"]] {
        let table = world.runtime.top(&other_id, &words(options)).await.unwrap();
        assert_eq!(table.processes.len(), 1, "{table:?}");
        assert!(table.processes[0][1].ends_with("sleep 1003"), "{table:?}");
    }
    for (options, expect) in [
        (&["-o", "comm"][..], "no column PID"),
        (&["-o", "ppid=PID"], "no other column"),
        (&["--nonsense"], "ps: "),
    ] {
        let error = world.runtime.top(&id, &words(options)).await.unwrap_err();
        assert!(error.to_string().contains(expect), "{error}");
    }
    world.runtime.kill(&other_id, Signal::KILL).await.unwrap();
    world.runtime.wait(&other_id).await.unwrap();
    assert!(matches!(
        world.runtime.top(&other_id, &[]).await,
        Err(TopError::NotRunning(_))
    ));
    for id in [&id, &other_id] {
        world.runtime.remove(id).await.unwrap();
        assert!(matches!(
            world.runtime.top(id, &[]).await,
            Err(TopError::NotFound(_))
        ));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_detailed_stats() {
    let world = World::new().await;
    let mut spec = world.spec(&["sh", "-c", "while :; do :; done"]);
    spec.limits.memory = Some(64 << 20);
    spec.limits.pids = Some(50);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    let first = world.runtime.detailed_stats(&id).await.unwrap();
    let busy = async {
        loop {
            let now = world.runtime.detailed_stats(&id).await.unwrap();
            if now.basic.cpu > first.basic.cpu && now.host_cpu > first.host_cpu {
                return now;
            }
        }
    };
    let stats = tokio::time::timeout(DEADLINE, busy).await.unwrap();
    assert_eq!(
        (stats.basic.memory_limit, stats.pids_limit),
        (Some(64 << 20), Some(50))
    );
    assert!(stats.memory_usage.unwrap() > 0 && stats.basic.pids == Some(1));
    assert!(!stats.memory_stat.is_empty() && stats.host_cpus > 0);
    world.runtime.remove(&id).await.unwrap();
    assert!(matches!(
        world.runtime.detailed_stats(&id).await,
        Err(StatsError::NotRunning { .. })
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_change_while_a_container_runs() {
    let world = World::new().await;
    let id = start_ticker(&world).await;
    let limits = |memory, pids| Limits {
        memory,
        pids,
        ..Limits::default()
    };
    for expected in [
        (Some(64 << 20), Some(50)),
        (Some(32 << 20), None),
        (None, Some(70)),
    ] {
        let (memory, pids) = expected;
        world
            .runtime
            .update_limits(&id, &limits(memory, pids))
            .await
            .unwrap();
        let stats = world.runtime.detailed_stats(&id).await.unwrap();
        assert_eq!((stats.basic.memory_limit, stats.pids_limit), expected);
    }
    let result = world.runtime.update_limits(&id, &limits(Some(1), None)).await;
    assert!(matches!(result, Err(LimitsError::Limit { .. })), "{result:?}");
    wait_for_output(&world, &id).await;
    world.runtime.remove(&id).await.unwrap();
    let gone = world.runtime.update_limits(&id, &limits(None, None)).await;
    assert!(matches!(gone, Err(LimitsError::NotFound(_))), "{gone:?}");
}
