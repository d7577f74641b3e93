//! `shoal up` and `down`, targets, short names, `stack logs`, `service run` and `--watch`.

mod compose;
mod review;
mod secrets;
mod verdicts;

use anyhow::{Result, ensure};
use shoal_tests::{Background, Host, Lan, WAIT_TIMEOUT, cluster, dist, finish, until};
use std::{
    fs,
    process::{Command, Stdio},
};

const PROJECT: &str = r#"
x-shoal:
  targets:
    staging: {context: prod, stack: staging, files: [compose.prod.yaml], env_file: .env.staging}
services:
  web:
    image: busybox:1
    command: sh -c 'echo first; touch /data/up; exec httpd -f'
    init: true
    environment: {KEY: '${KEY:?}'}
    volumes: [data:/data, kept:/kept]
    deploy: {update_config: {monitor: 1ms}}
  seed:
    image: busybox:1
    command: sh -c 'until test -e /data/up; do sleep 0.1; done; sleep 0.5; echo second'
    volumes: [data:/data]
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}, kept: {external: true}}
"#;

fn write_project(host: &Host) -> Result<()> {
    let files = [
        ("compose.yaml", PROJECT),
        (
            "compose.override.yaml",
            "services: {web: {ports: ['8080:80'], environment: {DEBUG: on}}}",
        ),
        (
            "compose.prod.yaml",
            "services: {seed: {restart: 'no'}, web: {env_file: .env, x-shoal: {routes: ['${SITE:?}:80']}}}",
        ),
        (".env", "KEY=dev"),
        (".env.staging", "KEY=real\nSITE=shop.test"),
    ];
    files
        .iter()
        .try_for_each(|(name, text)| host.write_file(format!("/srv/My Shop/{name}"), text))
}

fn command(host: &Host, script: &str) -> Command {
    let mut command = host.command("sh");
    command
        .args([
            "-ec",
            &format!(
                "exec 2>&1; PATH={}/dev:$PATH; cd '/srv/My Shop'; {script}",
                dist().display()
            ),
        ])
        .stdin(Stdio::null());
    command
}

fn expect(host: &Host, script: &str, parts: &[&str]) -> Result<()> {
    let output = command(host, script).output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() && parts.iter().all(|it| text.contains(it)),
        "expected {parts:?} from {script}, found {text}"
    );
    Ok(())
}

#[test]
fn a_local_project_follows_the_conventions_of_compose() -> Result<()> {
    let host = Host::with_busybox("laptop")?;
    write_project(&host)?;
    host.shoal(&["volume", "create", "kept"])?;
    expect(
        &host,
        "SHOAL_HOST=tcp://127.0.0.1:1 shoal up -d",
        &["Stack myshop on the local cluster", "myshop_web: localhost:8080"],
    )?;
    host.wait_ended("myshop_seed", "Complete")?;
    expect(&host, "shoal stack logs | sed 's/.*| //'", &["first\nsecond\n"])?;
    expect(
        &host,
        "shoal exec web env; shoal service inspect seed",
        &["KEY=dev", r#""Condition": "none""#],
    )?;

    expect(&host, "shoal up -d", &[])?;
    ensure!(host.tasks("myshop_seed")?.len() == 2);
    expect(
        &host,
        "cp -r . ../myshop; cd ../myshop; ! shoal down -v",
        &["belongs to the project in /srv/My Shop"],
    )?;
    expect(
        &host,
        "cd ../myshop; ! shoal service rm web",
        &["belongs to the project in /srv/My Shop"],
    )?;
    let listed = "cd ../myshop; echo 'name: other' >x.yaml; printf '\\nCOMPOSE_FILE=compose.yaml:x.yaml' >>.env; mkdir sub; cd sub";
    expect(
        &host,
        &format!("{listed}; shoal up --plan; ! shoal up --to staging"),
        &["Stack other on", "from compose.yaml, compose.prod.yaml"],
    )?;

    let log = host.dir().join("followed");
    let mut follower = command(&host, "exec shoal stack logs -f")
        .stdout(fs::File::create(&log)?)
        .spawn()?;
    let seen = |word: &str| {
        until(word, WAIT_TIMEOUT, || {
            let text = fs::read_to_string(&log)?;
            ensure!(
                text.contains(word) && text.matches("first").count() == 1,
                "{text}"
            );
            Ok(())
        })
    };
    seen("second")?;
    expect(
        &host,
        "sed -i 's/seed:/later:/; s/second/third/' compose.yaml; shoal up -d",
        &[],
    )?;
    seen("third")?;

    expect(
        &host,
        "shoal run -d --init --name web -e KEY=other busybox:1 sleep 999; shoal exec web env; shoal rm -f web",
        &["KEY=other"],
    )?;
    expect(&host, "shoal down; shoal volume ls", &["myshop_data"])?;
    until("the logs to end", WAIT_TIMEOUT, || {
        ensure!(follower.try_wait()?.is_some_and(|it| it.success()));
        Ok(())
    })?;
    expect(&host, "shoal down --volumes", &["not deployed"])?;
    ensure!(host.shoal(&["volume", "ls", "-q"])? == "kept\n");
    host.finish()
}

#[test]
fn a_target_has_its_own_files_and_keeps_its_routes() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let laptop = lan.client("laptop")?;
    write_project(&laptop)?;
    hosts[0].shoal(&["volume", "create", "kept"])?;
    laptop.write_file("/srv/context", hosts[0].shoal(&["cluster", "client-cert"])?)?;
    expect(
        &laptop,
        "shoal context import prod /srv/context; shoal context use prod; ! shoal up -d",
        &["no daemon"],
    )?;
    expect(
        &laptop,
        "unset SHOAL_HOST; ! shoal exec web true; ! shoal cluster join 198.51.100.11",
        &["web on prod, outside this project", "on the node itself"],
    )?;
    let parts = [
        "Stack staging on prod, from compose.yaml, compose.prod.yaml",
        "reads .env",
        "no backups",
        "https://shop.test",
    ];
    expect(&laptop, "shoal up --to staging", &parts)?;
    expect(
        &laptop,
        "shoal exec --to staging web sh -c 'echo $KEY,$DEBUG.'",
        &["real,."],
    )?;
    expect(
        &laptop,
        "! SITE=other.test shoal up --to staging",
        &["removes the route shop.test"],
    )?;
    expect(
        &laptop,
        "! shoal down --to staging -v",
        &["staging_data; give --force"],
    )?;
    expect(
        &laptop,
        "sed -i 's/kept: {external: true}/kept: {name: staging_all}/' compose.yaml; ! shoal down --to staging -v",
        &["Keeping volume staging_all"],
    )?;
    expect(&laptop, "! shoal up --to stagin", &["no context"])?;
    expect(
        &laptop,
        "sed -i s/files:/file:/ compose.yaml; ! shoal down --to staging",
        &["x-shoal.targets.staging"],
    )?;
    write_project(&hosts[0])?;
    expect(&hosts[0], "! shoal down -v", &["give --force"])?;
    expect(
        &hosts[0],
        "sed -i 's/stack: staging,//' compose.yaml; ! shoal up --to prod",
        &["the same stack"],
    )?;
    hosts[0].wait_running("staging_web", 1)?;
    laptop.finish_bare()?;
    finish(hosts)
}

const BUILT: &str = "
name: shop
services:
  web:
    build: .
    command: sleep 999
    init: true
    volumes: [data:/data]
    deploy: {update_config: {monitor: 1ms}}
    develop:
      watch:
        - {action: sync, path: src, target: /src, ignore: ['*.tmp']}
        - {action: rebuild, path: Dockerfile}
  tool: {image: 'busybox:1', profiles: [tools], secrets: [key], volumes: [data:/data]}
volumes: {data: {}}
secrets: {key: {file: src/page}}
";

fn write_built_project(host: &Host) -> Result<()> {
    host.write_file("/srv/My Shop/compose.yaml", BUILT)?;
    host.write_file("/srv/My Shop/src/page", "first")?;
    host.write_file(
        "/srv/My Shop/Dockerfile",
        "FROM busybox:1\nRUN --mount=type=cache,target=/c echo -n x >>/c/runs; cp /c/runs /\nCOPY src /src\n",
    )
}

#[test]
fn watching_reaches_new_tasks_and_leaves_no_copied_files() -> Result<()> {
    let host = Host::with_busybox("laptop")?;
    write_built_project(&host)?;
    let watcher = Background(command(&host, "echo $$ >/run/watcher; exec shoal up --watch").spawn()?);
    for (edit, files) in [
        ("true", "<first>"),
        ("echo no >src/a.tmp; printf other >src/page", "<other>"),
        ("mkdir 'src/a b'; printf new >'src/a b/c'; rm src/page", "<new>"),
        ("shoal service update --force web", "<new>"),
        ("echo 'RUN printf ! >/src/z' >>Dockerfile; rm src/a.tmp", "<new!>"),
        ("printf ? >src/y", "<new?!>"),
        ("rm -r 'src/a b'; printf file >'src/a b'", "<file?!>"),
        (
            "shoal exec web sh -c 'mkdir /k; printf 1 >/k/1; ln -s /k /src/k'; mkdir src/k; printf 2 >src/k/2",
            "<12file?!>",
        ),
    ] {
        expect(&host, edit, &[])?;
        until(files, WAIT_TIMEOUT, || {
            expect(
                &host,
                r#"echo "<$(shoal exec web sh -c 'cat /src/*/* /src/*' 2>/dev/null)>""#,
                &[files],
            )
        })?;
    }
    expect(&host, "kill $(cat /run/watcher)", &[])?;
    until("the watcher's end", WAIT_TIMEOUT, || {
        expect(&host, "test ! -e /proc/$(cat /run/watcher)/exe", &[])
    })?;
    drop(watcher);
    expect(
        &host,
        "(shoal service run web sh -c 'while echo a; do sleep 0.1; done' || echo code $? >/run/code) | head -1; cat /run/code",
        &["code 141"],
    )?;
    expect(
        &host,
        "rm src/y; shoal up -d; shoal exec web test ! -e /src/y",
        &[],
    )?;
    host.finish()
}

#[test]
fn an_operator_builds_and_runs_within_the_stack() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let laptop = lan.client("laptop")?;
    write_built_project(&hosts[0])?;
    write_built_project(&laptop)?;
    expect(
        &hosts[0],
        "shoal build -t shop-web .; shoal user create ann --role operator --stack shop; shoal backup store create default /srv/store; shoal node update --availability pause two",
        &[],
    )?;
    laptop.write_file(
        "/srv/context",
        hosts[0].shoal(&["cluster", "client-cert", "--name", "ann"])?,
    )?;
    expect(
        &laptop,
        "shoal context import prod /srv/context; shoal context use prod; printf second >src/page; shoal up --to prod",
        &["backup policy"],
    )?;
    expect(
        &hosts[0],
        "shoal node update --availability active two; shoal run --rm shop-web cat /src/page",
        &["first"],
    )?;
    for (script, part) in [
        (
            "shoal up --to prod --no-build; shoal exec web cat /src/page /runs /src/page",
            "secondxsecond",
        ),
        (
            "echo piped | shoal service run web sh -c 'cat >/data/in; exit 7' || echo code $?",
            "code 7",
        ),
        (
            "shoal service run --to prod tool cat /run/secrets/key /data/in",
            "secondpiped",
        ),
        (
            "shoal service run -d web; shoal up --to prod --prune; shoal service rm web-run-1",
            "shop_web-run-1",
        ),
        (
            "shoal service update -d --args false web; shoal service run web cat /data/in",
            "piped",
        ),
        (
            "shoal service run --entrypoint missing web || echo code $?",
            "code 127",
        ),
        ("! shoal service run --replica 2 web", "no such replica"),
        ("echo $(shoal service ls --format '<{{.Name}}>').", "<shop_web>."),
        ("! shoal volume backup other", "only your stacks"),
        ("! shoal build -t busybox:1 .", "your stacks"),
    ] {
        expect(&laptop, &format!("unset SHOAL_HOST; {script}"), &[part])?;
    }
    for (step, part) in [
        ("RUN --network=host true", "host's network"),
        ("ADD http://127.0.0.1:1/x /", "ADD with a URL"),
        ("FROM shoal.invalid/builds/web:bank", "another stack"),
        (
            "RUN dd if=/dev/zero of=/dev/null bs=200M count=1",
            "limited to 32 MiB",
        ),
    ] {
        laptop.write_file("/srv/My Shop/Dockerfile", format!("FROM busybox:1\n{step}"))?;
        expect(&laptop, "! shoal up --to prod --build-memory 32m", &[part])?;
    }
    laptop.finish_bare()?;
    finish(hosts)
}
