//! What a deploy from a remote client applies, what it reports as left out, and how it ends if a release is bad.

use super::project_files::{FILE, exec, laptop, write_project};
use super::{cluster, finish};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, until};

/// Deploys the project. Returns whether that succeeded, and all output.
fn deploy(laptop: &Host, flags: &[&str]) -> Result<(bool, String)> {
    let command = [
        &["--context", "prod", "stack", "deploy", "-c", FILE],
        flags,
        &["shop"],
    ];
    let output = laptop.shoal_output(&command.concat())?;
    Ok((
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat())?,
    ))
}

fn deploy_strictly(laptop: &Host) -> Result<String> {
    let (has_succeeded, output) = deploy(laptop, &["--strict"])?;
    ensure!(has_succeeded, "{output}");
    Ok(output)
}

#[test]
fn edited_folders_arrive_until_a_task_changes_them() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let laptop = laptop(&lan, &hosts[0])?;
    let web =
        "  web: {<<: *all, volumes: ['./conf:/conf', './key:/conf/key:ro', './acme.json:/acme.json']}\n";
    write_project(&laptop, web)?;
    for (file, content) in [
        ("conf/site", "old\n"),
        ("conf/gone", ""),
        ("key", "key\n"),
        ("acme.json", ""),
    ] {
        laptop.write_file(format!("/srv/shop/{file}"), content)?;
    }
    deploy_strictly(&laptop)?;
    exec(one, "web", "echo certificate > /acme.json")?;

    laptop.write_file("/srv/shop/conf/site", "new\n")?;
    let output = deploy_strictly(&laptop)?;
    ensure!(
        output.contains("replaced with this directory") && output.contains("Updating service"),
        "{output}"
    );
    let expect_files = |expected: &str| {
        let found = exec(one, "web", "cat /conf/* /acme.json; ls /conf")?;
        ensure!(found == expected, "{found}");
        Ok(())
    };
    expect_files("key\nnew\ncertificate\ngone\nkey\nsite\n")?;

    // A deleted file may be one that only another checkout has.
    laptop.write_file("/srv/shop/conf/site", "newest\n")?;
    laptop.run("rm", "/srv/shop/conf/gone")?;
    for (flags, succeeds, files) in [
        (
            &["--strict"][..],
            false,
            "key\nnew\ncertificate\ngone\nkey\nsite\n",
        ),
        (&[], true, "key\nnewest\ncertificate\nkey\nsite\n"),
    ] {
        let (has_succeeded, output) = deploy(&laptop, flags)?;
        ensure!(
            has_succeeded == succeeds && output.contains("this deletes \"gone\""),
            "{output}"
        );
        expect_files(files)?;
    }
    one.shoal(&["stack", "rollback", "shop"])?;
    expect_files("key\nnew\ncertificate\ngone\nkey\nsite\n")?;

    exec(one, "web", "echo row > /conf/rows")?;
    let (has_succeeded, output) = deploy(&laptop, &["--strict"])?;
    ensure!(
        !has_succeeded && output.contains("volume import --replace shop_project_conf"),
        "{output}"
    );

    write_project(
        &laptop,
        &format!("{web}  cache: {{<<: *all, volumes: ['./conf/cache:/cache']}}\n"),
    )?;
    let (has_succeeded, output) = deploy(&laptop, &[])?;
    ensure!(
        has_succeeded && output.contains("warning: changes to ./conf"),
        "{output}"
    );
    exec(one, "cache", "echo hit > /cache/page")?;
    ensure!(exec(one, "web", "cat /conf/site /conf/rows /conf/cache/page")? == "new\nrow\nhit\n");
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn tasks_reach_themselves_and_each_other_before_they_are_healthy() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let laptop = laptop(&lan, &hosts[0])?;
    let member = |name: &str, peer: &str, node: &str| {
        format!(
            "  {name}:
    <<: *all
    command: [sh, -c, 'exec httpd -f -h /etc -p $$(nslookup {name} | sed -n \"s/^Address: //p\"):80']
    deploy: {{update_config: {{monitor: 1ms}}, placement: {{constraints: [node.hostname=={node}]}}}}
    healthcheck: {{test: 'wget -qO- {name}/passwd {peer}/passwd', interval: 1s, start_period: 1m, start_interval: 200ms}}
"
        )
    };
    let services = member("a", "b", "one") + &member("b", "a", "two") + "    depends_on: [a]\n";
    write_project(&laptop, &services)?;
    laptop.write_file(
        FILE,
        laptop.read_file(FILE)?.replace("  network_mode: none\n", ""),
    )?;
    deploy_strictly(&laptop)?;
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn bad_release_shows_its_output_and_taken_port_is_reported() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let laptop = laptop(&lan, &hosts[0])?;
    let release = |command: &str, ports: &str| {
        let web = format!(
            "services:
  web:
    image: busybox:1
    command: [sh, -c, '{command}']
    stop_signal: SIGKILL
    ports: [{ports}]
    deploy: {{placement: {{constraints: [node.hostname==two]}}}}
    x-shoal: {{health: {{tcp: 80}}, routes: [{{host: shop.test, port: 80, tls: 'off'}}]}}
"
        );
        laptop.write_file(FILE, web)
    };
    // The manager's own port is free on the worker, which runs the task.
    release("exec httpd -f", "'2377:80'")?;
    deploy(&laptop, &[])?;
    until("the node to report the conflict", WAIT_TIMEOUT, || {
        let (has_succeeded, output) = deploy(&laptop, &["--strict"])?;
        ensure!(
            !has_succeeded && output.contains("on node one, 2377/tcp is taken"),
            "{output}"
        );
        ensure!(!output.contains("Converged"), "{output}");
        Ok(())
    })?;

    let serving = || exec(one, "web", "hostname");
    let before = serving()?;
    release("seq 30; exit 1", "'2377:80'")?;
    let (has_succeeded, output) = deploy(&laptop, &[])?;
    ensure!(
        !has_succeeded && output.contains("runs its earlier revision again"),
        "{output}"
    );
    ensure!(
        output.contains("shop_web.1:\n  | 11\n") && output.contains("  | 30\n"),
        "{output}"
    );
    ensure!(serving()? == before, "the working task was replaced");
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn file_that_an_editor_replaced_reaches_a_task_on_the_same_machine() -> Result<()> {
    let host = Host::with_cluster("replaced-file")?;
    host.load_busybox()?;
    write_project(&host, "  web: {<<: *all, volumes: ['./web.conf:/web.conf:ro']}\n")?;
    host.write_file("/srv/shop/web.conf", "old\n")?;
    let deploy = || host.shoal(&["stack", "deploy", "-c", FILE, "shop"]);
    ensure!(deploy()?.contains("this machine is the only node"));
    host.run("sed", "-i s/old/new/ /srv/shop/web.conf")?;
    ensure!(exec(&host, "web", "cat /web.conf")? == "old\n");
    deploy()?;
    ensure!(exec(&host, "web", "cat /web.conf")? == "new\n");
    ensure!(deploy()?.contains("Keeping service shop_web"));
    host.finish()
}
