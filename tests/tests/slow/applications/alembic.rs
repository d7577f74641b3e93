//! A Python application whose releases migrate PostgreSQL with Alembic before its web service is replaced.
//!
//! The migration of release 2 fails until the data is fixed. Release 3 migrates, but its web service crashes.

use super::{ADDRESSES, Deployment, START_TIMEOUT};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{text, until};
use std::collections::BTreeSet;

const SITE: &str = "http://guests.test:8080/";

#[test]
fn rows_survive_failed_releases_a_rollback_and_a_power_cut() -> Result<()> {
    let mut app = Deployment::start("alembic", &["python", "postgres"], &[])?;
    wait_page(&app, 1, "0001", &[])?;
    for name in ["Ada", "Grace", "Ada"] {
        add_guest(&app, name)?;
    }
    retry_failed_migration(&app)?;
    add_guest(&app, "Edsger")?;
    let guests = ["Ada", "Grace", "Edsger"];

    release(&app, 3, r#"op.add_column("guests", sa.Column("city", sa.Text))"#)?;
    app.edit("app/web.py", "app = Flask(", "app = Flusk(")?;
    app.deploy_fails("name 'Flusk' is not defined")?;
    let migrations = migration_tasks(&app)?;
    // The migration of release 2 would fail, because it does not know the schema 0003.
    app.shoal(&["stack", "rollback", "alembic"])?;
    wait_page(&app, 2, "0003", &guests)?;
    check_no_new_migration(&app, &migrations).context("after the rollback")?;

    app.power_cycle()?;
    wait_page(&app, 2, "0003", &guests)?;
    check_no_new_migration(&app, &migrations).context("after the power cut")?;
    add_guest(&app, "Barbara")?;
    app.finish()
}

/// Deploys release 2, which makes names unique: once with a duplicate in the table, and again without it.
fn retry_failed_migration(app: &Deployment) -> Result<()> {
    let web = app.running("web", "ID")?;
    release(
        app,
        2,
        r#"op.create_unique_constraint("unique_name", "guests", ["name"])"#,
    )?;
    app.deploy_fails("Key (name)=(Ada) is duplicated")?;
    ensure!(
        app.running("web", "ID")? == web,
        "the failed migration stopped the web service"
    );
    wait_page(app, 1, "0001", &["Ada", "Grace", "Ada"])?;

    app.exec("db", &["psql", "--command", "delete from guests where id = 3"])?;
    app.deploy().context("the retry")?;
    wait_page(app, 2, "0002", &["Ada", "Grace"])
}

/// Edits the project for the next release, which has one migration with this statement.
fn release(app: &Deployment, number: u32, statement: &str) -> Result<()> {
    let previous = number - 1;
    app.edit(
        "app/web.py",
        &format!("RELEASE = {previous}"),
        &format!("RELEASE = {number}"),
    )?;
    let migration = format!(
        "import sqlalchemy as sa\nfrom alembic import op\n\n\
         revision = '{number:04}'\ndown_revision = '{previous:04}'\n\n\
         def upgrade() -> None:\n    {statement}\n"
    );
    let path = app.path(&format!("app/migrations/versions/{number:04}.py"));
    app.laptop.write_file(path, migration)
}

fn add_guest(app: &Deployment, name: &str) -> Result<()> {
    app.curl(ADDRESSES[0], &format!("-d name={name} {SITE}"))
        .map(drop)
}

/// Waits until every host responds, and checks the release, the schema version and the rows.
fn wait_page(app: &Deployment, release: u32, schema: &str, guests: &[&str]) -> Result<()> {
    let expected = json!({ "release": release, "schema": schema, "guests": guests });
    for address in ADDRESSES {
        let page = until(&format!("the page at {address}"), START_TIMEOUT, || {
            app.curl(address, SITE)
        })?;
        let found: Value = serde_json::from_str(&page).with_context(|| page.clone())?;
        ensure!(
            found == expected,
            "expected {expected} at {address}, found {found}"
        );
    }
    Ok(())
}

fn migration_tasks(app: &Deployment) -> Result<BTreeSet<String>> {
    let tasks = app.hosts[0].tasks("alembic_migrate")?;
    Ok(tasks.iter().map(|task| text(task, "ID")).collect())
}

fn check_no_new_migration(app: &Deployment, earlier: &BTreeSet<String>) -> Result<()> {
    let found = migration_tasks(app)?;
    ensure!(
        found.is_subset(earlier),
        "a migration ran again: {earlier:?} became {found:?}"
    );
    Ok(())
}
