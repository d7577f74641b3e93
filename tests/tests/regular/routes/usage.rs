//! The usage of a routed service on a worker, in its history, in the cluster-wide lists and in `top`.

use super::{address, create_web, curl, fails, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_api::v1::{self, get_usage_history_request::Target, usage_client::UsageClient};
use shoal_tests::{Host, InteractiveShell, Lan, WAIT_TIMEOUT, cluster, dist, finish, until};
use tonic::transport::Endpoint;

#[test]
fn a_manager_collects_usage_and_names_silent_nodes() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let manager = &hosts[0];
    let worker = &hosts[1];
    create_web(
        manager,
        "--route shop.test:8000 --env STATUS=500 --constraint node.hostname==two",
    )?;
    until("every kind of usage at both resolutions", WAIT_TIMEOUT, || {
        curl(
            &lan.net,
            &address(0),
            "-k https://shop.test/ https://shop.test/cgi-bin/page",
        )?;
        for seconds in [0, 86400] {
            let points = history(manager, seconds)?.points;
            let has_errors = |it: &v1::UsagePoint| {
                0.0 < it.errors_per_second && it.errors_per_second < it.requests_per_second
            };
            ensure!(
                points
                    .iter()
                    .any(|it| has_errors(it) && it.cpus > 0.0 && it.memory_bytes > 0),
                "{points:?}"
            );
        }
        Ok(())
    })?;
    ensure!(shoal(manager, "ps --cluster --format {{.Name}}@{{.Node}}")? == "web.1@two\n");
    wait_for("iB", || shoal(manager, "stats --cluster --no-stream"))?;
    fails(worker, "ps --cluster", "manager")?;
    ensure!(manager.shoal_fails(2, &["top"])?.contains("needs a terminal"));
    use_top(manager)?;

    let daemon = worker.daemon_pid()?.to_string();
    worker.signal("-STOP", &daemon)?;
    let response = history(manager, 0);
    worker.signal("-CONT", &daemon)?;
    ensure!(response?.missing_nodes.contains(&"two".to_owned()));
    finish(hosts)
}

fn use_top(manager: &Host) -> Result<()> {
    let mut terminal = InteractiveShell::new(manager, "/", &[])?;
    terminal.line("stty rows 24 cols 100")?;
    let settings = terminal.line("stty -g")?;
    terminal.send_line(&format!("{} top", dist().join("dev/shoal").display()))?;
    terminal.wait_for("busybox:1", 1)?;
    terminal.send_line("s")?;
    terminal.wait_for("~ #", 1)?;
    terminal.send_line("exit")?;
    terminal.wait_for("busybox:1", 2)?;
    terminal.send_line("+y")?;
    manager.wait_running("web", 2)?;
    ensure!(terminal.interrupt()?.0 == 0);
    ensure!(terminal.line("stty -g")? == settings);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn history(manager: &Host, seconds: u32) -> Result<v1::GetUsageHistoryResponse> {
    let socket = manager.external_path(&manager.run_dir().join("shoal.sock"));
    let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()))?;
    let mut client = UsageClient::new(endpoint.connect().await?);
    let target = Some(Target::Service("web".to_owned()));
    Ok(client
        .get_usage_history(v1::GetUsageHistoryRequest {
            target,
            seconds,
            peaks: false,
        })
        .await?
        .into_inner())
}
