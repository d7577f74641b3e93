//! `shoal job …`: lists jobs and their runs, starts and stops runs, and suspends schedules.
//!
//! Jobs are services, so `service create`, `service update` and `stack deploy` change them.

use super::{
    Client,
    logs::{LogOptions, PrefixOptions, show},
    now, request_id,
    service::{WaitArgs, get_service, list_services},
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    failure::hinted,
    output::{ListArgs, note_line, print},
    progress::watch_service,
    response::{collect, rpc_error, task_summary},
    view::job::{history, listing},
};
use anyhow::{Context, Result};
use futures::{TryStreamExt as _, stream};
use shoal_api::v1::{self, JobAction, logs_request::Of};
use shoal_core::model::{JobRun, RunState, Service};
use std::{collections::BTreeSet, convert::Infallible, time::Duration};
use tokio::time::sleep;

/// The interval at which `job run` asks why a run waits.
const WHY_INTERVAL: Duration = Duration::from_secs(3);

/// Maximum number of tasks whose logs are read at once.
const MAX_LOG_STREAMS: usize = 64;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum JobCommand {
    /// List jobs with their last and next run
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Start a run now, and wait for its result
    Run {
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        job: JobArg,
    },
    /// Stop the active run of a scheduled job
    Stop(JobArg),
    /// Start no further scheduled runs; an active run continues
    Suspend(JobArg),
    /// Continue a schedule from now
    Resume(JobArg),
    /// List the recent runs of a scheduled job
    History {
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        job: JobArg,
    },
    /// Show the logs of one run of a scheduled job
    Logs {
        /// Number of the run (default: the latest)
        #[arg(long, value_name = "NUMBER")]
        run: Option<u64>,
        #[command(flatten)]
        options: LogOptions,
        #[command(flatten)]
        job: JobArg,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JobArg {
    /// Job name or ID
    #[arg(value_name = "JOB", add = names(Names::Services))]
    reference: String,
}

impl JobCommand {
    pub(super) fn reference(&mut self) -> Option<&mut String> {
        match self {
            Self::Ls(_) => None,
            Self::Run { job, .. }
            | Self::History { job, .. }
            | Self::Logs { job, .. }
            | Self::Stop(job)
            | Self::Suspend(job)
            | Self::Resume(job) => Some(&mut job.reference),
        }
    }
}

pub(crate) async fn run(client: &Client, command: JobCommand) -> Result<()> {
    let connection = client.connect().await?;
    let (job, action) = match command {
        JobCommand::Ls(list) => {
            return print(&listing(&list_services(&connection, String::new()).await?, now()).render(&list)?);
        }
        JobCommand::History { list, job } => {
            return print(&history(&scheduled_job(&connection, &job).await?, now()).render(&list)?);
        }
        JobCommand::Logs { run, options, job } => {
            return logs(client, &connection, &job, run, &options).await;
        }
        JobCommand::Run { wait, job } => return start(&connection, job, wait).await,
        JobCommand::Stop(job) => (job, JobAction::Stop),
        JobCommand::Suspend(job) => (job, JobAction::Suspend),
        JobCommand::Resume(job) => (job, JobAction::Resume),
    };
    change(&connection, job, action).await.map(drop)
}

/// Applies the action, prints the job's name and returns the job.
async fn change(connection: &Connection, job: JobArg, action: JobAction) -> Result<Service> {
    let request = v1::ChangeJobRequest {
        reference: job.reference,
        action: action.into(),
        request_id: request_id(),
    };
    let response = connection
        .automation()
        .change_job(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let job = Service::try_from(response.job.context("the manager sent no job")?)?;
    print(&format!("{}\n", job.spec.name))?;
    Ok(job)
}

async fn start(connection: &Connection, job: JobArg, wait: WaitArgs) -> Result<()> {
    let job = change(connection, job, JobAction::Run).await?;
    let requested = job.automation.job.runs.iter().rfind(|run| run.due.is_none());
    let number = match requested {
        Some(JobRun { number, .. }) if job.is_scheduled() && !wait.detach => number,
        _ => return wait.wait(connection, vec![job.id.to_string()]).await,
    };
    let name = &job.spec.name;
    let report = |text: &str| {
        if !wait.quiet {
            note_line(&format!("{name}: run {number} {text}"));
        }
    };
    report("started");
    let finished = |job: &Service| {
        Ok(Some(find_run(job, *number)?)
            .filter(|run| run.state != RunState::Running)
            .cloned())
    };
    let run = tokio::select! {
        run = watch_service(connection, &job.id, finished) => run?,
        never = report_waits(connection, &job, report) => match never {},
    };
    if run.state != RunState::Completed {
        let message = format!("run {number} of {name} did not complete: {}", run.message);
        return Err(hinted(
            message,
            format!("See `shoal job logs --run {number} {name}`."),
        ));
    }
    report("completed");
    Ok(())
}

/// Reports each new reason why the job's tasks do not run.
async fn report_waits(connection: &Connection, job: &Service, report: impl Fn(&str)) -> Infallible {
    let mut shown = BTreeSet::new();
    loop {
        sleep(WHY_INTERVAL).await;
        // The watch reports a lost connection.
        let response = connection
            .control()
            .service_why(v1::ServiceWhyRequest {
                reference: job.id.to_string(),
            })
            .await;
        let reasons = response
            .into_iter()
            .flat_map(|response| response.into_inner().reasons);
        for reason in reasons.filter(|reason| shown.insert(reason.code.clone())) {
            report(&format!("waits: {}: {}", reason.code, reason.detail));
        }
    }
}

async fn logs(
    client: &Client,
    connection: &Connection,
    job: &JobArg,
    run: Option<u64>,
    options: &LogOptions,
) -> Result<()> {
    let job = scheduled_job(connection, job).await?;
    let number = find_run(&job, run.unwrap_or(job.automation.job.last_number()))?.number;
    let request = v1::ListTasksRequest {
        service: job.id.to_string(),
        ..v1::ListTasksRequest::default()
    };
    let batches = connection
        .control()
        .list_tasks(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let mut tasks: Vec<_> = collect(batches, |batch| batch.tasks)
        .await?
        .into_iter()
        .map(task_summary)
        .collect::<Result<_>>()?;
    tasks.retain(|summary| summary.task.run == number && summary.task.node.is_some());
    let prefix = PrefixOptions {
        raw: tasks.len() == 1,
        ..PrefixOptions::default()
    };
    let sources = stream::iter(
        tasks
            .iter()
            .map(|summary| Ok(Of::Task(summary.task.id.to_string()))),
    );
    sources
        .try_for_each_concurrent(MAX_LOG_STREAMS, |source| show(client, source, options, prefix))
        .await
}

async fn scheduled_job(connection: &Connection, job: &JobArg) -> Result<Service> {
    Some(get_service(connection, &job.reference).await?)
        .filter(Service::is_scheduled)
        .ok_or_else(|| {
            hinted(
                format!("service {:?} has no schedule", job.reference),
                "Use `shoal service ps` and `shoal service logs`.",
            )
        })
}

fn find_run(job: &Service, number: u64) -> Result<&JobRun> {
    let name = &job.spec.name;
    let runs = &job.automation.job.runs;
    runs.iter()
        .find(|run| run.number == number)
        .with_context(|| match runs.first().zip(runs.last()) {
            Some((first, last)) => format!(
                "{name} has no record of run {number}; the oldest is {} and the latest is {}",
                first.number, last.number
            ),
            None => format!("{name} has not run yet"),
        })
}
