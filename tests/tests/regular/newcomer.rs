//! CLI conveniences: tab completion, progress output, and custom address pools.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, InteractiveShell, Registry, SLEEP, WAIT_TIMEOUT, dist, until};
use std::collections::BTreeSet;

/// A script that completes its arguments as bash does on Tab, and prints one candidate per line.
const COMPLETE: &str = r#"
source <(shoal completion bash)
COMP_WORDS=("$@")
COMP_CWORD=$(($# - 1))
COMP_LINE="$*"
COMP_POINT=${#COMP_LINE}
COMP_TYPE=9
function=$(complete -p shoal | sed 's/.*-F \([^ ]*\).*/\1/')
"$function" shoal "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}" 2>/dev/null
printf '%s\n' "${COMPREPLY[@]}"
"#;

/// Returns a `PATH` that includes the binaries.
fn path() -> Result<String> {
    Ok(format!(
        "{}:{}",
        dist().join("dev").display(),
        std::env::var("PATH")?
    ))
}

#[test]
fn completion_offers_names_from_cluster() -> Result<()> {
    let host = Host::with_busybox("tab")?;
    host.shoal(&["network", "create", "blue"])?;
    for name in ["web-one", "web-two", "other"] {
        host.create(name, &["--network", "blue"], &SLEEP)?;
    }
    for (args, expected) in [
        (&["service", "rm", "we"][..], &["web-one", "web-two"][..]),
        (&["service", "logs", "o"], &["other"]),
        (&["exec", "web-o"], &["web-one.1"]),
        (&["network", "inspect", "b"], &["blue"]),
        (&["service", "create", "--network", "b"], &["blue"]),
        (&["image", "rm", "busy"], &["busybox:1"]),
    ] {
        // Retry, because completion may time out on a busy machine.
        until(&format!("names for {args:?}"), WAIT_TIMEOUT, || {
            let mut bash = host.command("bash");
            bash.args(["-c", COMPLETE, "bash", "shoal"])
                .args(args)
                .env("PATH", path()?);
            let output = bash.output()?;
            ensure!(output.status.success(), "{output:?}");
            let printed = String::from_utf8(output.stdout)?;
            let offered: Vec<_> = printed.lines().filter(|line| !line.is_empty()).collect();
            ensure!(offered == expected, "{offered:?}");
            Ok(())
        })?;
    }
    host.finish()
}

#[test]
fn rollout_progress_is_brief_in_a_pipe_and_redrawn_on_a_terminal() -> Result<()> {
    let host = Host::with_busybox("progress")?;
    host.create("web", &[], &SLEEP)?;
    let output = host.shoal_output(&["service", "scale", "web=5"])?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && printed.ends_with("Converged.\nweb: 5 of 5 running\n"),
        "{printed}"
    );
    for internal in ["assigned", "node-not-taken", "preparing", "\x1b"] {
        ensure!(!printed.contains(internal), "{printed}");
    }

    let mut shell = InteractiveShell::new(&host, "/", &[("PATH", path()?)])?;
    let (code, printed) = shell.line("stty rows 24 cols 30; shoal service scale web=6")?;
    // The line is truncated to the terminal's width, and finally replaced by the summary.
    let (frames, summary) = printed.rsplit_once("\x1b[1A").with_context(|| printed.clone())?;
    ensure!(
        code == 0 && frames.contains("web: 6 of 6 running, monitor…"),
        "{code} {printed:?}"
    );
    ensure!(
        summary.contains("web: 6 of 6 running") && summary.contains("Converged."),
        "{printed:?}"
    );
    drop(shell);
    host.finish()
}

#[test]
fn pull_shows_progress() -> Result<()> {
    let options = HostOptions {
        daemon_args: Registry::daemon_args(),
        ..Default::default()
    };
    let mut host = Host::new("pull", options)?;
    host.start_daemon()?;
    let registry = Registry::start(&host)?;
    registry.start_slow_proxy(&host)?;
    let mut shell = InteractiveShell::new(&host, "/", &[("PATH", path()?)])?;
    let (code, printed) = shell.line("shoal image pull 127.0.0.1:5001/hello:1")?;
    ensure!(code == 0 && printed.contains(": Done"), "{code} {printed}");
    // The progress line is redrawn repeatedly, each time with the current and total size.
    let amounts = printed.split("Downloading").skip(1).map(|frame| {
        let (_, amount) = frame.split_once("] ").context("no bar")?;
        let end = amount.find(|sign: char| sign.is_control());
        Ok(amount[..end.unwrap_or(amount.len())].trim_end())
    });
    let amounts: BTreeSet<_> = amounts.collect::<Result<_>>().with_context(|| printed.clone())?;
    let totals: BTreeSet<_> = amounts
        .iter()
        .filter_map(|amount| Some(amount.split_once('/')?.1))
        .collect();
    ensure!(
        amounts.len() >= 3 && totals.len() == 1,
        "{amounts:?} of {totals:?}: {printed:?}"
    );
    drop(shell);
    drop(registry);
    host.finish()
}

#[test]
fn cluster_allocates_from_configured_pools() -> Result<()> {
    let options = HostOptions {
        dev: false,
        ..Default::default()
    };
    let mut host = Host::new("pools", options)?;
    host.spawn_daemon()?;
    until("the daemon to respond", WAIT_TIMEOUT, || {
        let printed = host.shoal_fails(1, &["cluster", "info"])?;
        ensure!(printed.contains("cluster init"), "{printed}");
        Ok(())
    })
    .with_context(|| host.daemon_log())?;
    let init = [
        "cluster",
        "init",
        "--advertise-addr",
        "127.0.0.1:2377",
        "--default-addr-pool",
        "10.77.0.0/16",
        "--default-addr-pool-mask-length",
        "24",
        "--default-addr-pool-ipv6",
        "fd77:77:77::/48",
    ];
    let printed = host.shoal(&init)?;
    ensure!(printed.contains("10.77.0.0/16 in subnets of /24"), "{printed}");
    // The pools cannot be changed afterwards.
    host.shoal_fails(1, &init)?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "blue"])?;
    host.create("a", &["--network", "blue"], &SLEEP)?;
    let network = host.inspect("network", "blue")?;
    let subnets = network["IPAM"]["Config"].as_array().context("no subnets")?;
    let subnets: Vec<_> = subnets
        .iter()
        .filter_map(|entry| entry["Subnet"].as_str())
        .collect();
    ensure!(
        matches!(subnets[..], [v4, v6] if v4.starts_with("10.77.") && v4.ends_with(".0/24")
            && v6.starts_with("fd77:77:77:") && v6.ends_with("/64")),
        "{subnets:?}"
    );
    let assigned = host.task_net(&host.running("a", 1)?[0])?.addresses()?;
    ensure!(
        assigned.iter().all(|address| {
            let text = address.to_string();
            text.starts_with("10.77.") || text.starts_with("fd77:77:77:")
        }) && assigned.len() == 2,
        "{assigned:?}"
    );
    host.finish()
}
