//! Types the commands of `docs/getting-started.md` on the laptop of an ordinary user, and checks the output that the page shows.
//!
//! `cluster setup` needs SSH servers, so only its flags are checked here, and `slow/setup.rs` runs it. The
//! harness creates the cluster instead, with Pebble as the issuer and a folder as the backup store.
//! It also starts the laptop's cluster beforehand, to import the image that `up` would pull from Docker Hub.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, HostOptions, InteractiveShell, Lan, Pebble, USER_HOME, User, address, busybox_root, cluster, curl,
    dist, document, finish, folder_store, wait_for, wait_nodes,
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
    let options = HostOptions {
        user: Some(User::Plain),
        ..HostOptions::default()
    };
    let laptop = Host::new("laptop", options)?;
    lan.join(&laptop)?;
    let mut shell = open_shell(&laptop, &hosts[0], &page)?;

    let sections: Vec<&str> = page.split("\n## ").skip(1).collect();
    ensure!(sections.len() == 8, "the steps below must match the page");
    for (step, section) in (1..).zip(sections) {
        match step {
            // A volume has one operation at a time, and its first scheduled backup starts at once.
            6 => drop(hosts[0].wait_volume("app_notes", "Backup", "ago")?),
            7 => {
                hosts[0].power_off()?;
                wait_nodes(&hosts[1], 2)?;
            }
            8 => {
                hosts[0].start_daemon()?;
                wait_nodes(&hosts[1], 3)?;
            }
            _ => {}
        }
        let commands = commands(section);
        ensure!(!commands.is_empty(), "step {step} has no commands");
        for (command, expected) in commands {
            if let Some(url) = command
                .strip_prefix("curl ")
                .filter(|url| url.starts_with("https:"))
            {
                let args = format!("{} {url}", pebble.trust());
                wait_for(expected, || curl(&lan.net, &address(2), &args))?;
            } else {
                expect(&mut shell, command, expected)?;
            }
        }
    }
    expect(&mut shell, "shoal dev down --purge", "")?;
    drop(shell);
    laptop.finish_bare()?;
    finish(hosts)
}

/// Saves the page's compose file and a context on the laptop, and starts a shell and a cluster with the image there.
fn open_shell(laptop: &Host, manager: &Host, page: &str) -> Result<InteractiveShell> {
    let (_, rest) = page.split_once("```yaml\n").context("no compose file")?;
    let (compose, _) = rest.split_once("```").context("the block has no end")?;
    laptop.write_file(format!("{USER_HOME}/app/compose.yaml"), compose)?;
    laptop.write_file(
        format!("{USER_HOME}/prod.toml"),
        manager.shoal(&["cluster", "client-cert"])?,
    )?;
    laptop.write_file(format!("{USER_HOME}/busybox.tar"), busybox_root()?)?;
    // The host's root file system is an overlay, which cannot hold layers.
    let data = laptop.dir().join("data");
    laptop.write_file(data.join("shoal-dev/.keep"), "")?;
    let programs = dist().join("dev").canonicalize()?;
    let environment = [
        (
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH")?),
        ),
        ("XDG_DATA_HOME", data.display().to_string()),
    ];
    let mut shell = InteractiveShell::new(laptop, USER_HOME, &environment)?;
    shell.line("unset SHOAL_HOST DISPLAY WAYLAND_DISPLAY BROWSER")?;
    expect(
        &mut shell,
        "shoal dev up --detach && shoal image import busybox.tar busybox:1",
        "",
    )?;
    Ok(shell)
}

/// Types a command, which must succeed and print `expected`.
fn expect(shell: &mut InteractiveShell, command: &str, expected: &str) -> Result<()> {
    let (code, output) = type_command(shell, command)?;
    ensure!(
        code == 0 && output.contains(expected),
        "{command}: exit code {code}\n{output}"
    );
    Ok(())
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
            "{command} --help && shoal context import prod ~/prod.toml"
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
