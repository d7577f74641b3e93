//! Performs a step during a short fault, and checks that the tasks with data keep their containers and connections.

use super::{
    causes::Impairment,
    checks::{RECOVERY_TIMEOUT, node_index},
    disruption::{FaultKind, Moment, TimedFault},
    operator::{Operator, deploy_command},
    project::Service,
    steps::{Action, Step},
    testbed::{COMMAND_TIMEOUT, NODES, Outcome, RunningCommand, Testbed},
    workload::{HeldConnection, STOP_MARKER},
};
use anyhow::{Context, Result, anyhow, ensure};
use shoal_tests::{Host, Outage, leader, text, until, until_precise};
use std::{
    path::Path,
    sync::mpsc::{self, TryRecvError},
    thread,
    time::{Duration, UNIX_EPOCH},
};

/// A connection from a task on a healthy node to a service on the node that fails.
struct ClientConnection {
    server: &'static str,
    client_task: String,
    connection: HeldConnection,
}

impl Operator<'_> {
    /// Repairs the cluster, and then waits or deploys during the fault.
    pub(super) fn act_with_fault(&mut self, step: Step, fault: TimedFault) -> Result<Outcome> {
        self.repair()?;
        self.check_services(false)?;
        let node = self.node_of(step.service)?;
        let before = self.model.snapshot();
        let connections = self.connect_to_services_on(node)?;
        let outcome = if let Action::Deploy(edit) = step.action {
            self.edit(edit, step.service)?;
            self.deploy_with_fault(step, node, fault)?
        } else {
            self.inject(node, fault)?;
            Outcome::done()
        };
        self.check_services(false)?;
        let kept = self.model.check_restarts(&before)?;
        self.kept_containers += kept.len();
        for held in connections.into_iter().filter(|held| kept.contains(&held.server)) {
            self.check_connection(held)?;
        }
        Ok(outcome)
    }

    fn deploy_with_fault(&mut self, step: Step, node: usize, fault: TimedFault) -> Result<Outcome> {
        let project = self.project.clone();
        let old_service = self.model.expected.service(step.service)?;
        let old_pids = container_pids(&self.testbed.hosts[node], old_service)?;
        self.testbed.write_project(&project)?;
        let prunes = self.model.is_renamed_in(&project);
        let mut command = self.testbed.start_command(step.role, &deploy_command(prunes))?;
        let new_service = project.service(step.service)?;
        let host = &self.testbed.hosts[node];
        let is_aimed = wait_for_moment(fault.moment, host, &old_pids, new_service, &mut command)?;
        self.aimed_faults += usize::from(is_aimed && fault.moment != Moment::AtOnce);
        self.inject(node, fault)?;
        let mut outcome = self.testbed.finish_command(command)?;
        self.record_deploy(&project, &outcome)?;
        if !outcome.has_succeeded {
            // The fault may have hidden the result or caused a rollback, so a user would deploy again.
            outcome = self.deploy(step.role, &project, prunes)?;
        }
        // A deploy does not wait for the old tasks on a node that is down.
        self.model.is_updating = true;
        Ok(outcome)
    }

    /// Injects the fault, and waits until all nodes are ready again.
    fn inject(&mut self, node: usize, fault: TimedFault) -> Result<()> {
        let length = Duration::from_secs(fault.seconds.try_into()?);
        let testbed = &mut *self.testbed;
        match fault.kind {
            FaultKind::Node(outage) => {
                testbed.note(&format!("{outage:?} on {}", NODES[node]));
                let inject = || outage.inject(&testbed.lan, &mut testbed.hosts[node], length, || ());
                testbed.impairments.during(&[node], Impairment::Outage, inject)?;
            }
            FaultKind::Handover => hand_over(testbed, length)?,
        }
        testbed.note("the fault has ended");
        self.wait_for_nodes()
    }

    /// Connects a task on another node, if there is one, to each service that has its records on `node`.
    fn connect_to_services_on(&self, node: usize) -> Result<Vec<ClientConnection>> {
        let mut servers = Vec::new();
        let mut client = None;
        for service in self.model.settled_services() {
            for (task, task_node) in self.running_tasks(service.name)? {
                if task_node != node {
                    client = Some((task, task_node));
                } else if service.data.is_some() {
                    servers.push(service);
                }
            }
        }
        let Some((task, client_node)) = client else {
            return Ok(Vec::new());
        };
        let net = self.testbed.hosts[client_node].task_net(&task)?;
        let connections = servers.into_iter().map(|service| {
            let name = service.compose_name();
            let description = format!("a connection from task {task} to {name}");
            Ok(ClientConnection {
                server: service.name,
                client_task: task.clone(),
                connection: until(&description, RECOVERY_TIMEOUT, || {
                    HeldConnection::open(&net, &name)
                })?,
            })
        });
        connections.collect()
    }

    /// Checks that a connection works, unless its client has been replaced.
    fn check_connection(&mut self, held: ClientConnection) -> Result<()> {
        let task = &held.client_task;
        let server = held.server;
        for service in &self.model.expected.services {
            if self.running_tasks(service.name)?.iter().any(|(id, _)| id == task) {
                self.kept_connections += 1;
                let verdict = held.connection.check();
                return verdict.with_context(|| format!("the connection from task {task} to {server} broke"));
            }
        }
        Ok(())
    }
}

/// Returns the pids of a service's running containers on a host.
fn container_pids(host: &Host, service: &Service) -> Result<Vec<String>> {
    let mut rows = host.containers()?;
    rows.retain(|row| text(row, "Service") == service.full_name() && row["Pid"] != 0);
    Ok(rows.iter().map(|row| text(row, "Pid")).collect())
}

/// Waits for a moment in the replacement of the containers with `old_pids`. Returns false if the command ends first.
fn wait_for_moment(
    moment: Moment,
    host: &Host,
    old_pids: &[String],
    service: &Service,
    command: &mut RunningCommand,
) -> Result<bool> {
    let has_file = |pid: &String, path: &str| Path::new(&format!("/proc/{pid}/root{path}")).exists();
    until_precise("the moment for the fault", COMMAND_TIMEOUT, || {
        let has_exited = old_pids.is_empty() || old_pids.iter().any(|pid| !has_file(pid, "/"));
        let has_come = match moment {
            Moment::AtOnce => true,
            Moment::Stop => old_pids.iter().any(|pid| has_file(pid, STOP_MARKER)),
            Moment::Exit => has_exited && !old_pids.is_empty(),
            Moment::Start => {
                has_exited
                    && container_pids(host, service)?
                        .iter()
                        .any(|pid| !old_pids.contains(pid))
            }
        };
        ensure!(has_come || command.has_ended()?, "the command hangs");
        Ok(has_come)
    })
}

/// Stops the leader's daemon while the client creates configs, and checks that each acknowledged one exists afterwards.
fn hand_over(testbed: &mut Testbed, length: Duration) -> Result<()> {
    let name = until("a leader", RECOVERY_TIMEOUT, || leader(&testbed.hosts[0]))?;
    testbed.note(&format!("handover by {name}"));
    let node = node_index(&name)?;
    let client = &testbed.client;
    let host = &mut testbed.hosts[node];
    client.write_file("/srv/config", "content")?;
    let created = thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel::<()>();
        let (acknowledge, acknowledged) = mpsc::channel();
        let writer = scope.spawn(move || -> Result<()> {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                let name = format!("write{}", UNIX_EPOCH.elapsed()?.as_micros());
                if client
                    .shoal(&["--context", "admin", "config", "create", &name, "/srv/config"])
                    .is_ok()
                {
                    acknowledge.send(name)?;
                }
            }
            Ok(())
        });
        let first = acknowledged
            .recv_timeout(RECOVERY_TIMEOUT)
            .context("no config can be created")?;
        // The writes end once the daemon has exited.
        let mut stop = Some(stop);
        let inject = || Outage::DaemonStopped.inject(&testbed.lan, host, length, || stop = None);
        testbed.impairments.during(&[node], Impairment::Outage, inject)?;
        writer
            .join()
            .unwrap_or_else(|_| Err(anyhow!("the thread panicked")))?;
        anyhow::Ok(Vec::from_iter(acknowledged.iter().chain([first])))
    })?;
    let rows = until("a leader", RECOVERY_TIMEOUT, || testbed.list("config ls"))?;
    for name in created {
        ensure!(
            rows.iter().any(|row| text(row, "Name") == name),
            "the acknowledged config {name} is lost"
        );
    }
    Ok(())
}
