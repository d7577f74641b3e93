//! Standalone containers belong to their node: on a new node and on a worker, and through `swarm init`, `join`,
//! `leave` and `node rm`.

use super::{call, docker, docker_fails, docker_with, inspected, rows};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, until, wait_nodes};

const NO_MANAGER: &str = "This node is not a swarm manager";

/// Runs `docker` with arguments that contain no spaces.
fn run(host: &Host, line: &str) -> Result<String> {
    docker(host, &line.split(' ').collect::<Vec<_>>())
}

/// Starts the container `app` in its own network, with a file in its writable layer.
fn start_app(host: &Host) -> Result<Value> {
    run(host, "network create back")?;
    run(
        host,
        "run -d --name app --network back --stop-signal KILL -p 8080:80 busybox:1 httpd -f -h /",
    )?;
    docker(host, &["exec", "app", "sh", "-c", "echo kept > /mark"])?;
    inspected(host, "container", "app")
}

/// Waits until `app` serves its file in its network, and returns whether it is still the same process.
fn check_app(host: &Host, before: &Value) -> Result<bool> {
    until("app to serve its file", WAIT_TIMEOUT, || {
        let found = inspected(host, "container", "app")?;
        ensure!(
            found["Id"] == before["Id"] && found["State"]["Running"] == true,
            "{found:#}"
        );
        let page = run(host, "run --rm --network back busybox:1 wget -qO- app/mark")?;
        ensure!(page == "kept\n", "{page}");
        Ok(found["State"]["Pid"] == before["State"]["Pid"])
    })
}

#[test]
fn containers_stay_with_their_node_through_init_join_and_leave() -> Result<()> {
    let lan = Lan::new()?;
    let one = lan.host("one")?;
    let two = lan.host("two")?;
    one.load_busybox()?;
    two.load_busybox()?;
    call(&one, "404", "GET /networks/back", &Value::Null)?;
    run(&one, "system prune -f")?;
    let first = start_app(&one)?;
    let second = start_app(&two)?;
    docker_fails(&one, &["service", "ls"], NO_MANAGER)?;
    docker_fails(&one, &["network", "create", "-d", "overlay", "wide"], NO_MANAGER)?;

    let output = run(&one, "swarm init --availability drain")?;
    ensure!(check_app(&one, &first)?, "swarm init restarted the container");
    let join = output
        .lines()
        .find_map(|line| line.trim().strip_prefix("docker "));
    let join = join.with_context(|| output.clone())?;
    check_rejected_join(&one, &two, join)?;
    run(
        &two,
        "run -d --name idle --restart always --stop-signal KILL busybox:1 sleep 1000",
    )?;
    run(&two, "stop idle")?;
    run(&two, join)?;
    let running = run(&two, "ps --format {{.Names}}")?;
    ensure!(running == "app\n", "running after the join: {running}");
    wait_nodes(&one, 2)?;
    check_app(&two, &second)?;
    let idle = inspected(&two, "container", "idle")?;
    ensure!(idle["State"]["Status"] == "exited", "{idle:#}");
    run(&two, "rm idle")?;
    check_worker(&one, &two)?;

    run(&two, "swarm leave")?;
    check_app(&two, &second)?;
    run(&two, join)?;
    check_app(&two, &second)?;
    // This removes the entry that the node left behind.
    run(&one, "node rm two")?;
    check_removed_node(&one, &two, &second)?;

    run(&one, "swarm leave --force")?;
    ensure!(check_app(&one, &first)?, "swarm leave restarted the container");
    docker_fails(&one, &["secret", "ls"], NO_MANAGER)?;
    // Other address pools need a new cluster, to which the container moves.
    run(&one, "swarm init --default-addr-pool 10.200.0.0/16")?;
    check_app(&one, &first)?;
    ensure!(
        rows(&one, &["secret", "ls"])?.is_empty(),
        "a secret survived the leave"
    );
    two.finish()?;
    one.finish()
}

fn check_worker(manager: &Host, worker: &Host) -> Result<()> {
    run(manager, "network create -d overlay private")?;
    run(manager, "network create -d overlay --attachable open")?;
    docker_with(manager, &["secret", "create", "key", "-"], b"s3cret")?;
    let networks = run(worker, "network ls --format {{.Name}}")?;
    ensure!(
        networks.contains("open") && !networks.contains("private"),
        "{networks}"
    );
    docker_fails(
        worker,
        &["run", "--network", "private", "busybox:1", "true"],
        "not found",
    )?;
    docker_fails(worker, &["node", "ls"], NO_MANAGER)?;
    let foreign = run(manager, "ps -q --no-trunc")?;
    docker_fails(worker, &["stop", foreign.trim()], "No such container")?;
    docker_fails(
        manager,
        &["stop", run(worker, "ps -q --no-trunc")?.trim()],
        "No such container",
    )?;

    run(worker, "create -i --name job --network open busybox:1 cat")?;
    run(worker, "rename job echo")?;
    run(worker, "update --memory 64m --memory-swap 64m echo")?;
    run(worker, "network connect back echo")?;
    ensure!(
        docker_with(worker, &["start", "-ai", "echo"], b"hello\n")? == "hello\n",
        "no output"
    );
    ensure!(
        run(worker, "wait echo")? == "0\n" && run(worker, "logs echo")? == "hello\n",
        "no result"
    );
    ensure!(
        run(worker, "cp app:/mark -")?.contains("kept"),
        "cp returned no file"
    );
    run(worker, "rm echo")?;
    run(worker, "network create spare")?;
    let pruned = run(worker, "network prune -f")?;
    ensure!(pruned.contains("spare") && !pruned.contains("open"), "{pruned}");
    let output = worker.shoal(&["run", "--rm", "-p", "8081:80", "busybox:1", "echo", "ran"])?;
    ensure!(output == "ran\n", "{output}");
    ensure!(
        worker.shoal(&["exec", "app", "cat", "/mark"])? == "kept\n",
        "shoal exec failed"
    );
    Ok(())
}

/// A join that the cluster rejects for a name conflict explains it and leaves no node behind.
fn check_rejected_join(manager: &Host, joining: &Host, join: &str) -> Result<()> {
    run(manager, "network create -d overlay taken")?;
    run(joining, "network create taken")?;
    let args: Vec<_> = join.split(' ').collect();
    docker_fails(joining, &args, "cannot be kept")?;
    let nodes = rows(manager, &["node", "ls"])?;
    ensure!(nodes.len() == 1, "{nodes:?}");
    run(joining, "network rm taken")?;
    Ok(())
}

/// Evicts the worker, which keeps its container when it then leaves.
fn check_removed_node(manager: &Host, worker: &Host, app: &Value) -> Result<()> {
    run(manager, "node rm --force two")?;
    until("the removed node to stop its container", WAIT_TIMEOUT, || {
        ensure!(worker.shoal(&["ps", "-aq"])?.is_empty(), "it has a container");
        Ok(())
    })?;
    run(worker, "swarm leave")?;
    run(worker, "start app")?;
    check_app(worker, app)?;
    Ok(())
}
