//! WordPress and the PostgreSQL guest book on the cluster of an ordinary user.

use super::EXAMPLES;
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, User, dist, until};
use std::time::Duration;

pub(crate) const IMAGES: [&str; 4] = ["mariadb", "postgres", "python", "wordpress"];

/// Covers a database's crash recovery on an emulated machine.
const TIMEOUT: Duration = Duration::from_secs(900);

const CURL: &str = "curl -sS --fail --max-time 120 --noproxy '*'";
const BLOG: &str = "http://blog.localhost:8880";

/// Runs a script as the user, in a directory with the examples, and returns its output.
pub(crate) type Shell<'a> = &'a dyn Fn(&str) -> Result<String>;

/// Deploys both examples, whose images must be loaded, and stores something in each.
pub(crate) fn deploy_and_write(shell: Shell<'_>) -> Result<()> {
    shell("for example in alembic wordpress; do (cd $example; shoal up --wait); done")?;
    let form = "weblog_title=Rootless&user_name=admin&admin_email=admin@blog.test&admin_password=a&admin_password2=a&pw_weak=1";
    wait_for(shell, &format!("{BLOG}/wp-admin/install.php"), "WordPress")?;
    let page = shell(&format!(
        "{CURL} -d '{form}' '{BLOG}/wp-admin/install.php?step=2'"
    ))?;
    ensure!(page.contains("Success!"), "{page}");
    shell(&format!("{CURL} -d name=Ada localhost:8080")).map(drop)
}

/// Waits until both examples serve what was stored.
pub(crate) fn read(shell: Shell<'_>) -> Result<()> {
    wait_for(shell, "localhost:8080", "Ada")?;
    wait_for(shell, BLOG, "<title>Rootless")
}

fn wait_for(shell: Shell<'_>, url: &str, expected: &str) -> Result<()> {
    until(url, TIMEOUT, || {
        let page = shell(&format!("{CURL} {url}"))?;
        ensure!(page.contains(expected), "{page}");
        Ok(())
    })
}

#[test]
fn the_examples_keep_their_data_without_root_through_a_power_cut() -> Result<()> {
    let options = HostOptions {
        user: Some(User::Plain),
        ..HostOptions::default()
    };
    let mut host = Host::new("laptop", options)?;
    host.start_daemon()?;
    let dist = dist().canonicalize()?.display().to_string();
    let shell = |host: &Host, script: &str| {
        let script = format!("PATH={dist}/dev:$PATH; cd /srv; {script}");
        let mut command = host.command("sh");
        let output = command
            .env("SHOAL_RUN_DIR", host.run_dir())
            .args(["-ec", &script])
            .output()?;
        ensure!(output.status.success(), "{script}: {}", super::printed(&output));
        Ok(String::from_utf8(output.stdout)?)
    };
    let images = IMAGES.join(" ");
    shell(
        &host,
        &format!(
            "cp -r {EXAMPLES}/* .; for image in {images}; do shoal image load -i {dist}/$image.tar; done"
        ),
    )?;
    deploy_and_write(&|script| shell(&host, script))?;
    read(&|script| shell(&host, script))?;
    host.power_off()?;
    host.start_daemon()?;
    shell(
        &host,
        "for example in alembic wordpress; do (cd $example; shoal compose up --wait); done",
    )?;
    read(&|script| shell(&host, script))?;
    host.finish()
}
