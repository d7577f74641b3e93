//! autoheal restarts the labelled containers that are unhealthy.

use super::{act, docker, inspect, list, run_idle};
use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, until};

const UNHEALTHY: &str =
    r#"/containers/json?filters={"health":["unhealthy"],"label":["autoheal=true"],"status":["running"]}"#;

pub(super) fn replay(host: &Host) -> Result<()> {
    let flags = "-l autoheal=true --health-interval 100ms --health-retries 1 --health-cmd";
    let healthy = run_idle(host, &format!("{flags} true"), "busybox:1")?;
    let sick = run_idle(host, &format!("{flags} false"), "busybox:1")?;
    until("an unhealthy container", WAIT_TIMEOUT, || {
        let found = list(host, UNHEALTHY)?;
        ensure!(found.len() == 1 && found[0]["Id"] == sick, "{found:#?}");
        ensure!(found[0]["State"] == "running", "{found:#?}");
        Ok(())
    })?;
    let before = &inspect(host, &sick)?["State"];
    ensure!(before["Health"]["Log"][0]["ExitCode"] == 1, "{before:#}");
    act(host, &format!("POST /containers/{sick}/restart?t=10"))?;
    let after = &inspect(host, &sick)?["State"];
    ensure!(
        after["Running"] == true && after["Pid"] != before["Pid"],
        "{after:#}"
    );
    docker(host, &["rm", "-f", &healthy, &sick]).map(drop)
}
