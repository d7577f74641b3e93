//! WordPress with MariaDB behind a route. The update edits both services' folders in `./conf`.

use super::{ADDRESSES, Deployment, START_TIMEOUT};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{text, until};

const SITE: &str = "http://blog.test";

/// The example's own name would answer only on the servers themselves.
const PUBLIC_NAME: [[&str; 3]; 3] = [
    ["compose.yaml", "[blog.localhost:80]", "['blog.test:80,tls=off']"],
    ["compose.yaml", "blog.localhost", "blog.test"],
    ["conf/wordpress/config-default.php", "blog.localhost", "blog.test"],
];

/// The options of curl that keep a session.
const COOKIES: &str = "--cookie /srv/cookies --cookie-jar /srv/cookies";

const POST: &str = "Written-before-the-update";
const UPLOAD: &str = "Uploaded-before-the-update";

/// The response header that the edited settings add.
const NEW_HEADER: &str = "x-settings: edited";

/// The URLs of a post and an uploaded file.
struct Content {
    post: String,
    upload: String,
}

#[test]
fn posts_and_uploads_survive_an_update_and_a_power_cut() -> Result<()> {
    let mut blog = Deployment::start("wordpress", &["wordpress", "mariadb"], &PUBLIC_NAME)?;
    install(&blog)?;
    let content = Content {
        post: text(
            &create(
                &blog,
                "posts",
                &format!("-d status=publish&title=First&content={POST}"),
            )?,
            "link",
        ),
        upload: text(&create(&blog, "media", &upload_options())?, "source_url"),
    };
    wait_content(&blog, &content, false)?;
    check_max_connections(&blog, "50")?;

    let header = format!("<?php\nheader('{NEW_HEADER}');");
    blog.edit("conf/wordpress/config-default.php", "<?php", &header)?;
    blog.edit(
        "conf/mariadb/tuning.cnf",
        "max_connections = 50",
        "max_connections = 80",
    )?;
    blog.deploy()?;
    wait_content(&blog, &content, true)?;
    check_max_connections(&blog, "80")?;

    blog.power_cycle()?;
    wait_content(&blog, &content, true)?;
    check_max_connections(&blog, "80")?;
    create(&blog, "posts", "-d status=publish&title=Second")?;
    blog.finish()
}

/// Submits the setup form and logs in.
fn install(blog: &Deployment) -> Result<()> {
    let setup = format!("{SITE}/wp-admin/install.php");
    until("the route", START_TIMEOUT, || blog.curl(ADDRESSES[0], &setup))?;
    let form = "weblog_title=Blog&user_name=admin&admin_email=admin@blog.test\
        &admin_password=secret&admin_password2=secret&pw_weak=1";
    let page = blog.curl(ADDRESSES[0], &format!("-d {form} {setup}?step=2"))?;
    ensure!(page.contains("Success!"), "{page}");
    let login = format!("{COOKIES} -d log=admin&pwd=secret {SITE}/wp-login.php");
    blog.curl(ADDRESSES[0], &login).map(drop)
}

fn upload_options() -> String {
    format!("-H Content-Type:text/plain -H Content-Disposition:attachment;filename=note.txt -d {UPLOAD}")
}

/// Creates an object through the REST API, in the session that `install` has opened.
fn create(blog: &Deployment, collection: &str, options: &str) -> Result<Value> {
    let request = |args: String| blog.curl(ADDRESSES[0], &format!("{COOKIES} {args}"));
    let nonce = request(format!("{SITE}/wp-admin/admin-ajax.php?action=rest-nonce"))?;
    let object = request(format!(
        "-H X-WP-Nonce:{nonce} {options} {SITE}/?rest_route=/wp/v2/{collection}"
    ))?;
    serde_json::from_str(&object).with_context(|| object.clone())
}

/// Waits until every host serves the post and the upload, with the original or the edited settings.
fn wait_content(blog: &Deployment, content: &Content, is_edited: bool) -> Result<()> {
    for address in ADDRESSES {
        let page = until(&format!("the post at {address}"), START_TIMEOUT, || {
            blog.curl(address, &format!("--include {}", content.post))
        })?;
        ensure!(page.contains(POST), "the post is missing: {page}");
        ensure!(
            page.to_lowercase().contains(NEW_HEADER) == is_edited,
            "wrong settings: {page}"
        );
        let upload = blog.curl(address, &content.upload)?;
        ensure!(upload == UPLOAD, "the upload is missing: {upload}");
    }
    Ok(())
}

fn check_max_connections(blog: &Deployment, expected: &str) -> Result<()> {
    let found = blog.exec(
        "db",
        &[
            "mariadb",
            "--skip-column-names",
            "--execute",
            "select @@max_connections",
        ],
    )?;
    ensure!(
        found.trim() == expected,
        "expected max_connections {expected}, found {found}"
    );
    Ok(())
}
