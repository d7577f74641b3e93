//! `shoal user invite`: prints a link that logs a user in to the dashboard at the cluster's dashboard host.

use super::Client;
use crate::{
    failure::hinted,
    output::{note_line, print},
    response::rpc_error,
    units::{parse_duration, rfc3339},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::WallTime;
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InviteArgs {
    /// User that the link logs in
    user: String,
    /// Time within which the link must be used
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_duration)]
    expires: Duration,
}

pub(crate) async fn run(client: &Client, args: InviteArgs) -> Result<()> {
    let connection = client.connect().await?;
    let response = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await
        .map_err(rpc_error)?;
    let spec = response
        .into_inner()
        .cluster
        .and_then(|cluster| cluster.spec)
        .unwrap_or_default();
    let Some(url) = dashboard_url(&spec) else {
        return Err(hinted(
            "the dashboard has no host that a link could lead to",
            "Point a DNS name at the managers, and run `shoal cluster update --dashboard-host NAME`.",
        ));
    };
    let request = v1::CreateTokenRequest {
        user: args.user,
        lifetime_seconds: args.expires.as_secs(),
    };
    let code = connection
        .users()
        .invite(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    print(&format!("{url}#code={}\n", code.token))?;
    note_line(&format!(
        "The link logs in {} once, until {}.",
        code.user,
        rfc3339(WallTime(code.expires_at))
    ));
    Ok(())
}

/// Returns the dashboard's public URL, if it has one.
pub(super) fn dashboard_url(spec: &v1::ClusterSpec) -> Option<String> {
    let host = spec.dashboard_host.as_ref()?;
    Some(match spec.routing.as_ref().map(|routing| routing.https_port) {
        None | Some(443) => format!("https://{host}/"),
        Some(port) => format!("https://{host}:{port}/"),
    })
}
