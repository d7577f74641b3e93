//! `shoal status`: lists the cluster's problems, and fails if there are any.

use super::Client;
use crate::{
    failure::Exit,
    output::{Column, ListArgs, Listing, note_line, one_line, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Object", "OBJECT"),
    Column::new("Kind", "PROBLEM"),
    Column::new("Cause", "CAUSE"),
    Column::new("NextStep", "NEXT STEP"),
];

pub(crate) async fn run(client: &Client, list: ListArgs) -> Result<()> {
    let response = client
        .connect()
        .await?
        .problems()
        .list_problems(v1::ListProblemsRequest {})
        .await;
    let v1::ListProblemsResponse { problems, omitted } = response.map_err(rpc_error)?.into_inner();
    if list.format.is_some() || list.quiet {
        let mut listing = Listing::new(COLUMNS);
        for it in &problems {
            listing.push(
                [&it.name, &it.object, &it.kind, &it.cause, &it.next_step]
                    .map(|cell| cell.as_str().into())
                    .to_vec(),
            );
        }
        print(&listing.render(&list)?)?;
    } else if problems.is_empty() {
        print("No problems.\n")?;
    } else {
        print(&Vec::from_iter(problems.iter().map(describe)).join("\n"))?;
    }
    if omitted > 0 {
        note_line(&format!("{omitted} more problems are not shown"));
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Exit(1).into())
    }
}

pub(super) fn describe(problem: &v1::ClusterProblem) -> String {
    let subject = format!("{} {}", problem.object, problem.name);
    let [subject, kind, cause, step] = [
        subject.trim_end(),
        &problem.kind,
        &problem.cause,
        &problem.next_step,
    ]
    .map(one_line);
    format!("{subject}: {kind}\n  {cause}\n  Next: {step}\n")
}
