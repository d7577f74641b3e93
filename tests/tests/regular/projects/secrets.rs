//! Variables that refer to secrets, and secrets that the cluster generates.

use super::{command, expect};
use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, until};

const PROJECT: &str = "
name: shop
services:
  db:
    image: busybox:1
    command: sleep 999
    init: true
    healthcheck: {test: 'test -n \"$$PASSWORD\"', interval: 200ms}
    x-shoal: {secret_env: {PASSWORD: password}}
secrets:
  password: {x-shoal: {generate: true}}
";

#[test]
fn a_generated_password_reaches_only_the_container_and_a_new_version_replaces_it() -> Result<()> {
    let host = Host::with_busybox("laptop")?;
    host.write_file("/srv/My Shop/compose.yaml", PROJECT)?;
    expect(&host, "shoal compose up --wait", &[])?;
    let read = "shoal exec db sh -c 'printf %s \"$PASSWORD\"'";
    let password = String::from_utf8(command(&host, read).output()?.stdout)?;
    ensure!(
        password.len() == 25 && password.chars().all(char::is_alphanumeric),
        "{password}"
    );

    let views = "shoal service inspect db; shoal service inspect --pretty db; shoal inspect shop_db.1; shoal compose config; \
                 shoal up --plan; shoal secret inspect shop_password; shoal compose ps --format json";
    let output = command(&host, views).output()?;
    let shown = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() && shown.contains("PASSWORD") && !shown.contains(&password),
        "{shown}"
    );
    let state = host.state_dir();
    let run = host.run_dir();
    expect(
        &host,
        &format!(
            "! grep -rlD skip {password} {} {}",
            state.display(),
            run.display()
        ),
        &[],
    )?;

    expect(
        &host,
        &format!("shoal compose down; shoal compose up --wait; {read}"),
        &[&password],
    )?;
    expect(
        &host,
        "shoal compose run db env",
        &[&format!("PASSWORD={password}\n")],
    )?;
    expect(&host, "echo second | shoal secret update shop_password -", &[])?;
    until("the new password", WAIT_TIMEOUT, || {
        expect(&host, &format!("echo \"<$({read}; echo .)>\""), &["<second.>"])
    })?;
    expect(
        &host,
        "shoal compose down -v; shoal secret prune --force; echo secrets: $(shoal secret ls -q | wc -l).",
        &["Keeping the generated secret", "secrets: 1."],
    )?;
    host.finish()
}
