//! `shoal version`: prints the client's and the daemon's versions.
//!
//! The client's version is printed even if the daemon is unreachable.

use super::Client;
use crate::{
    output::{Template, print, render_inspect},
    response::rpc_error,
};
use anyhow::Result;
use serde_json::{Value, json};
use shoal_api::{limits::API_VERSION, v1};
use std::env::consts::{ARCH, OS};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VersionArgs {
    /// Output format: `json`, or a template such as '{{.Server.Version}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

pub(crate) async fn run(client: &Client, args: VersionArgs) -> Result<()> {
    let client_info = json!({
        "Version": env!("CARGO_PKG_VERSION"), "GitCommit": env!("SHOAL_COMMIT"),
        "ApiVersion": API_VERSION, "Os": OS, "Arch": ARCH,
    });
    let result = server_version(client).await;
    let server = result.as_ref().map_or(Value::Null, Value::clone);
    let both = json!({"Client": client_info, "Server": server});
    let text = match args.format.as_deref() {
        Some("json") => format!("{both}\n"),
        Some(template) => {
            let template: Template = template.parse().map_err(crate::failure::usage)?;
            render_inspect(&[both], Some(&template))?
        }
        None => pretty(&client_info, &server),
    };
    print(&text)?;
    // As in Docker, print the client's version but still fail.
    result.map(drop)
}

/// Describes the manager, or the daemon itself on a node that has none.
async fn server_version(client: &Client) -> Result<Value> {
    let connection = client.connect().await?;
    let status = match connection.control().version(v1::VersionRequest {}).await {
        Ok(response) => {
            let response = response.into_inner();
            return Ok(json!({
                "Version": response.version, "GitCommit": response.commit,
                "ApiVersion": response.api_version, "MinAPIVersion": response.min_api_version,
                "Os": response.os, "Arch": response.arch, "KernelVersion": response.kernel, "NodeID": response.node_id,
            }));
        }
        Err(status) => status,
    };
    let Ok(info) = connection.local().info(v1::InfoRequest {}).await else {
        return Err(rpc_error(status));
    };
    let info = info.into_inner();
    Ok(json!({
        "Version": info.version, "GitCommit": info.commit, "KernelVersion": info.kernel, "NodeID": info.node_id,
    }))
}

fn pretty(client_info: &Value, server: &Value) -> String {
    let mut out = String::new();
    for (title, part) in [("Client", client_info), ("Server", server)] {
        let Some(map) = part.as_object() else { continue };
        out.push_str(&format!("{title}:\n"));
        for (key, value) in map {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            out.push_str(&format!(" {:<15}{value}\n", format!("{key}:")));
        }
    }
    out
}
