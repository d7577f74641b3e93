//! The findings of deploys that need real nodes or the client's files, the order of builds, and many uploads.

use super::expect;
use anyhow::Result;
use shoal_tests::{Host, Lan, cluster, finish};

const IDLE: &str = "command: [sleep, '999'], stop_signal: KILL, deploy: {update_config: {monitor: 1ms}}";

fn write(host: &Host, name: &str, text: &str) -> Result<()> {
    host.write_file(format!("/srv/My Shop/{name}"), text)
}

fn write_web(host: &Host, keys: &str) -> Result<()> {
    let file = format!(
        "name: shop\nservices: {{web: {{image: 'busybox:1', {IDLE}, {keys}}}}}\nsecrets: {{token: {{environment: PATH}}}}"
    );
    write(host, "compose.yaml", &file)
}

#[test]
fn a_deploy_reports_what_it_would_delete_or_leave_out() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let laptop = lan.client("laptop")?;
    laptop.write_file("/srv/context", hosts[0].shoal(&["cluster", "client-cert"])?)?;
    write_web(
        &laptop,
        "volumes: [/state, ./uploads:/uploads], environment: [RELEASE]",
    )?;
    write(&laptop, "uploads/readme", "text")?;
    write(&laptop, "uploads/photo", "pixels")?;
    // A test host's `SHOAL_HOST` would override the context.
    let expect =
        |script: &str, parts: &[&str]| expect(&laptop, &format!("unset SHOAL_HOST; {script}"), parts);
    for (script, part) in [
        (
            "shoal context import prod /srv/context; shoal context use prod; shoal up --to prod --strict",
            "Converged",
        ),
        (
            "RELEASE=2 shoal up --to prod --strict; shoal exec web sh -c 'echo rows >/state/table'",
            "Converged",
        ),
        (
            "shoal up --to prod --strict; shoal exec web cat /state/table",
            "rows",
        ),
        (
            "sed -i 's#/state, ##' compose.yaml; ! shoal up --to prod",
            "give --force",
        ),
        (
            "! shoal stack deploy --strict",
            "loss: shop_web no longer mounts its anonymous volume",
        ),
        ("shoal exec web cat /state/table", "rows"),
        (
            "test $(shoal up --to prod --force --strict 2>&1 | tee /srv/output | grep -c loss:) = 2; cat /srv/output",
            "Converged",
        ),
        (
            "rm uploads/photo; ! shoal up --to prod --strict",
            "this deletes \"photo\"",
        ),
        (
            "echo 'services: {}' >compose.override.yaml; shoal up --to prod --plan",
            "compose.override.yaml is left out",
        ),
        (
            "shoal service update --publish-rm 80 --env-rm KEY web",
            "--env-rm KEY matches nothing",
        ),
        (
            "tar -cf /srv/files.tar uploads; for _ in $(seq 105); do shoal image import /srv/files.tar; done",
            "sha256",
        ),
    ] {
        expect(script, &[part])?;
    }
    write_web(&laptop, "user: '7:7', secrets: [{source: token, mode: 0440}]")?;
    expect("shoal stack deploy --plan", &["cannot read secret token"])?;
    write_web(&laptop, "volumes: ['/proc:/proc:ro']")?;
    expect("! shoal stack deploy", &["compose.yaml:2:", "/host/proc"])?;
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn a_deploy_on_a_server_runs_its_own_base_image_and_edited_files() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let host = &hosts[0];
    let file = format!(
        "services:
  app: {{{IDLE}, volumes: ['./site:/site:ro', ./data:/data], build: {{context: src, dockerfile_inline: FROM base, additional_contexts: [base=service:lib]}}}}
  lib: {{{IDLE}, build: {{context: src, dockerfile_inline: FROM system}}}}
  system: {{{IDLE}, build: src, image: 'system:latest'}}"
    );
    write(host, "compose.yaml", &file)?;
    write(host, "src/Dockerfile", "FROM busybox:1\nCOPY version /")?;
    write(host, "src/version", "one")?;
    write(host, "site/page", "first")?;
    // With these names on the node, a wrong order asks no registry.
    expect(
        host,
        "for name in base system myshop-lib; do shoal image tag busybox:1 $name; done",
        &[],
    )?;
    for (edit, parts) in [
        ("true", ["Creating service myshop_app", "onefirst"]),
        (
            "printf two >src/version",
            ["Updating service myshop_app", "twofirst"],
        ),
        ("printf second >site/page", ["./site: edited", "twosecond"]),
        (
            "rm -r site; mkdir site; printf third >site/page",
            ["Updating service myshop_app", "twothird"],
        ),
        ("true", ["Keeping service myshop_app", "twothird"]),
    ] {
        expect(
            host,
            &format!("{edit}; shoal up; shoal exec app cat /version /site/page"),
            &parts,
        )?;
    }
    expect(host, "mv data old; ! shoal up --strict", &["./data is gone"])?;
    expect(host, "mkdir data; ! shoal up", &["loss: ./data was replaced"])?;
    finish(hosts)
}

#[test]
fn compose_commands_on_a_server_say_what_they_did_not_do() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let host = &hosts[0];
    let file = format!(
        "name: shop
services:
  web: {{{IDLE}, build: {{dockerfile_inline: 'FROM busybox:1'}}}}
  nightly: {{image: 'busybox:1', command: 'true', deploy: {{mode: replicated-job}}, x-shoal: {{schedule: '0 0 1 1 *'}}}}
secrets: {{password: {{x-shoal: {{generate: true}}}}}}"
    );
    write(host, "compose.yaml", &file)?;
    let stranger = "name: shop\nservices: {blog: {image: 'busybox:1'}}";
    host.write_file("/srv/blog/compose.yaml", stranger)?;
    for (script, part) in [
        ("shoal up --report /srv/first; cat /srv/first", "\"image\""),
        (
            "shoal up --report /srv/second; cat /srv/second",
            "\"Changes\": []",
        ),
        (
            "cd /srv/blog; ! shoal compose exec web touch /mark",
            "give --accept-loss",
        ),
        (
            "cd /srv/blog; ! shoal compose cp compose.yaml web:/mark",
            "no service in common",
        ),
        ("cd /srv/blog; ! shoal exec web touch /mark", "give --accept-loss"),
        (
            "cd /srv/blog; ! shoal cp compose.yaml web:/mark",
            "no service in common",
        ),
        (
            "cd /srv/blog; ! shoal job suspend nightly",
            "no service in common",
        ),
        ("cd /srv/blog; ! shoal service rm web", "give --force"),
        ("cd /srv/blog; shoal service ps web", "shop_web.1"),
        (
            "cd /srv/blog; shoal service scale --force web=1",
            "no service in common",
        ),
        ("cd /srv/blog; shoal exec shop_web.1 echo reached", "reached"),
        ("! shoal exec web ls /mark", "No such file"),
        ("shoal compose stop; shoal job ls", "stopped"),
        (
            "! shoal compose cp web:/mark copy",
            "shop_web.1, which is not running",
        ),
        ("shoal compose start web; shoal compose ps", "shop_web"),
        (
            "shoal compose scale web=0; ! shoal compose start web",
            "web is scaled to 0",
        ),
        (
            "sed -i 's/web: {/web: {secrets: [password], /' compose.yaml; ! shoal compose run web true",
            "`shoal up`",
        ),
    ] {
        expect(host, script, &[part])?;
    }
    finish(hosts)
}
