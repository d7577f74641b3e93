//! Types the commands of `docs/getting-started.md` on a workstation, and checks the output that the page shows.
//!
//! `cluster setup` needs SSH servers, so only its flags are checked here, and `slow/setup.rs` runs it. The
//! harness creates the cluster instead, with Pebble as the issuer and a folder as the backup store.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, InteractiveShell, Lan, Pebble, address, cluster, curl, dist, document, finish, folder_store,
    wait_for, wait_nodes,
};

#[test]
fn tutorial_commands_work() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let pebble = Pebble::start(&lan, &address(2), 86_400)?;
    pebble.enable(&hosts[0])?;
    let store = folder_store(&hosts)?.with_file_name("default");
    hosts[0].shoal(&[
        "backup",
        "store",
        "create",
        "default",
        &store.display().to_string(),
    ])?;
    let page = document("docs/getting-started.md")?.replace("www.example.com", "shop.test");
    let laptop = lan.client("laptop")?;
    let mut shell = open_shell(&laptop, &hosts[0], &page)?;

    let sections: Vec<&str> = page.split("\n## ").skip(1).collect();
    ensure!(sections.len() == 7, "the steps below must match the page");
    for (step, section) in (1..).zip(sections) {
        match step {
            // A volume has one operation at a time, and its first scheduled backup starts at once.
            5 => drop(hosts[0].wait_volume("app_notes", "Backup", "ago")?),
            6 => {
                hosts[0].power_off()?;
                wait_nodes(&hosts[1], 2)?;
            }
            7 => {
                hosts[0].start_daemon()?;
                wait_nodes(&hosts[1], 3)?;
            }
            _ => {}
        }
        let commands = commands(section);
        ensure!(!commands.is_empty(), "step {step} has no commands");
        for (command, expected) in commands {
            if let Some(url) = command.strip_prefix("curl ") {
                let args = format!("{} {url}", pebble.trust());
                wait_for(expected, || curl(&lan.net, &address(2), &args))?;
            } else {
                let (code, output) = type_command(&mut shell, command)?;
                ensure!(
                    code == 0 && output.contains(expected),
                    "{command}: exit code {code}\n{output}"
                );
            }
        }
    }
    drop(shell);
    laptop.finish_bare()?;
    finish(hosts)
}

/// Saves the page's compose file and a context on the workstation, and starts a shell there.
fn open_shell(laptop: &Host, manager: &Host, page: &str) -> Result<InteractiveShell> {
    let (_, rest) = page.split_once("```yaml\n").context("no compose file")?;
    let (compose, _) = rest.split_once("```").context("the block has no end")?;
    laptop.write_file("/srv/app/compose.yaml", compose)?;
    laptop.write_file("/srv/prod.toml", manager.shoal(&["cluster", "client-cert"])?)?;
    let path = format!("{}:{}", dist().join("dev").display(), std::env::var("PATH")?);
    let environment = [("PATH", path), ("XDG_CONFIG_HOME", "/srv/config".to_owned())];
    let mut shell = InteractiveShell::new(laptop, "/srv", &environment)?;
    shell.line("unset SHOAL_HOST DISPLAY WAYLAND_DISPLAY BROWSER")?;
    Ok(shell)
}

/// Returns each command of a section with the output that follows it, which may be empty.
fn commands(section: &str) -> Vec<(&str, &str)> {
    section
        .split("\nyou$ ")
        .skip(1)
        .filter_map(|text| text.split("\n```").next())
        .map(|text| text.split_once('\n').unwrap_or((text, "")))
        .collect()
}

fn type_command(shell: &mut InteractiveShell, command: &str) -> Result<(i32, String)> {
    if command.starts_with("shoal cluster setup ") {
        return shell.line(&format!(
            "{command} --help && shoal context import prod prod.toml"
        ));
    }
    if command == "shoal dashboard" {
        shell.send_line(command)?;
        shell.wait_for("/#code=", 1)?;
        let (code, output) = shell.interrupt()?;
        // A shell reports SIGINT as 128 + 2.
        return Ok((if code == 130 { 0 } else { code }, output));
    }
    shell.line(command)
}
