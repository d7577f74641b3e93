//! Defaults that keep secrets, rights and local routes from reaching others.

use super::{deploy, refuses, said, says};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, cluster, finish, until};

#[test]
fn a_failed_health_check_does_not_show_the_secrets_of_its_task() -> Result<()> {
    let host = Host::with_busybox("masking")?;
    host.write_file("/root/key", "orchid-7731\n")?;
    said(&host, "secret create key /root/key")?;
    let check = "--health-cmd=echo \"url=$KEY,$(cat /run/secrets/key)\"; false";
    let flags = [
        "-d",
        "--secret=key",
        "--secret=source=key,env=KEY",
        check,
        "--health-interval=100ms",
        "--health-retries=1",
    ];
    host.create("web", &flags, &SLEEP)?;
    let tasks = until("the check's output", WAIT_TIMEOUT, || {
        let tasks = said(&host, "service ps --no-trunc web")?;
        ensure!(tasks.contains("url="), "{tasks}");
        Ok(tasks)
    })?;
    ensure!(!(tasks + &host.daemon_log()).contains("orchid"));
    host.finish()
}

#[test]
fn a_rotation_warns_and_a_removal_keeps_the_secrets_that_no_deploy_can_create() -> Result<()> {
    let host = Host::with_busybox("secrets")?;
    let stack = |secret: &str| {
        format!(
            "{{services: {{db: {{image: 'busybox:1', command: [sleep, '1000'], stop_signal: SIGKILL, secrets: [{secret}], \
             volumes: ['db:/data'], deploy: {{update_config: {{monitor: 1ms}}}}}}}}, volumes: {{db: {{}}}}, \
             secrets: {{{secret}: {{x-shoal: {{generate: true}}}}}}}}"
        )
    };
    deploy(&host, &stack("password"))?;
    host.wait_volume("shop_db", "Status", "available")?;
    host.write_file(super::FILE, stack("renamed"))?;
    refuses(
        &host,
        &format!("stack deploy --strict -c {} shop", super::FILE),
        "generated secret shop_password",
    )?;

    host.write_file("/root/key", "other")?;
    says(
        &host,
        "secret update shop_password /root/key",
        "was written with the previous value",
    )?;
    said(
        &host,
        "secret create --label com.docker.stack.namespace=shop shop_key /root/key",
    )?;
    said(&host, "secret create unused /root/key")?;
    said(&host, "stack rm --detach=false shop")?;
    says(&host, "secret ls", "shop_key")?;
    said(&host, "secret prune --force")?;
    let names = host.shoal(&["secret", "ls", "--format={{.Name}}"])?;
    ensure!(names == "shop_password\n", "{names}");
    host.finish()
}

#[test]
fn a_local_route_and_an_unknown_name_admit_nobody_else() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let one = &hosts[0];
    said(one, "cluster client-cert --name first")?;
    said(one, "user create anna --role viewer --stack shop")?;
    refuses(one, "cluster client-cert --name ana", "there is no user")?;

    said(one, "network create back")?;
    one.create_web(
        "web",
        &[
            "--network=back",
            "--route=shop.localhost:80",
            "--host=gateway:host-gateway",
        ],
    )?;
    let status = |from: &Host, address: &str| {
        from.run(
            "curl",
            &format!("-so/dev/null -w%{{http_code}} -HHost:shop.localhost {address}"),
        )
    };
    until("the route", WAIT_TIMEOUT, || {
        ensure!(status(one, "127.0.0.1")? == "200");
        Ok(())
    })?;
    ensure!(status(one, "198.51.100.11")? == "200");
    one.run_script(
        "web.1",
        "wget -qO- --header 'Host: shop.localhost' http://gateway/",
    )?;
    let neighbour = lan.client("neighbour")?;
    ensure!(status(&neighbour, "198.51.100.11")? == "403");
    neighbour.finish_bare()?;
    finish(hosts)
}
