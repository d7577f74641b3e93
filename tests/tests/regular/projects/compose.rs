//! `shoal compose`, and the local cluster's conventions. `slow::compose_peer` compares them with Docker Compose.

use super::{command, expect};
use anyhow::{Context, Result};
use shoal_tests::{Background, Host, Lan, WAIT_TIMEOUT, address, cluster, document, finish, until};

/// Each start of `db` adds one character to a file in its own layer, and to one in its anonymous volume.
const PROJECT: &str = r#"
name: shop
x-service: &service {image: 'busybox:1', init: true}
services:
  db:
    <<: *service
    command: sh -c 'printf x | tee -a /tmp/own >>/anon/kept; touch /tmp/ready; echo db is up; exec sleep 999'
    environment: {RELEASE: '${RELEASE:-1}'}
    volumes: [/anon]
    healthcheck: {test: test -e /tmp/ready, interval: 200ms, retries: 1, start_period: 20s, start_interval: 100ms}
  migrate:
    <<: *service
    command: sh -c 'echo ran >>/out/runs; test ! -e /out/broken'
    volumes: [./out:/out]
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *service
    command: httpd -f -h /etc
    ports: ['8080:80']
    depends_on: {migrate: {condition: service_completed_successfully}}
  check: {<<: *service, profiles: [test], command: sh -c 'echo checked; exit 4', depends_on: [web]}
"#;

const FILES: &str = "shoal compose exec db sh -c 'echo own=$(cat /tmp/own) kept=$(cat /anon/kept).'";
const STATES: &str = "echo $(shoal compose ps -a --format '{{.Service}}={{.State}}').";

fn laptop(project: &str) -> Result<Host> {
    let host = Host::with_busybox("laptop")?;
    host.write_file("/srv/My Shop/compose.yaml", project)?;
    host.write_file("/srv/My Shop/out/runs", "")?;
    Ok(host)
}

fn expect_soon(host: &Host, script: &str, part: &str) -> Result<()> {
    until(part, WAIT_TIMEOUT, || expect(host, script, &[part]))
}

#[test]
fn a_replica_keeps_its_files_as_a_container_of_compose_does() -> Result<()> {
    let mut host = laptop(PROJECT)?;
    expect(
        &host,
        &format!("shoal compose up --wait db; {STATES}; {FILES}"),
        &["db=running.", "own=x kept=x."],
    )?;
    expect(&host, &format!("shoal compose stop; {STATES}"), &["db=exited."])?;
    host.restart_daemon()?;
    expect(
        &host,
        &format!("{STATES}; shoal status"),
        &["db=exited.", "No problems"],
    )?;
    for (script, files) in [
        ("shoal compose start db", "own=xx kept=xx."),
        ("shoal restart db", "own=xxx kept=xxx."),
        ("RELEASE=2 shoal compose up -d db", "own=x kept=xxxx."),
        ("shoal up -d --force-recreate db", "own=x kept=xxxxx."),
        ("shoal compose up -d -V db", "own=x kept=x."),
    ] {
        expect(&host, script, &[])?;
        expect_soon(&host, FILES, files)?;
    }

    expect(
        &host,
        "shoal compose up --wait db; shoal exec db rm /tmp/ready",
        &[],
    )?;
    expect_soon(&host, "shoal compose ps --format json", r#""Health":"unhealthy""#)?;
    expect(
        &host,
        &format!("! shoal compose up --wait db; {FILES}"),
        &["is unhealthy", "own=x kept=x."],
    )?;
    expect(&host, "shoal exec db touch /tmp/ready", &[])?;
    expect_soon(&host, "shoal compose ps", "(healthy)")?;
    expect(
        &host,
        "shoal compose down -v; echo volumes: $(shoal volume ls -q).",
        &["volumes: ."],
    )?;
    host.finish()
}

#[test]
fn the_commands_act_on_services_and_return_the_codes_of_compose() -> Result<()> {
    let host = laptop(PROJECT)?;
    for (script, part) in [
        (
            "shoal compose run --rm web sh -c 'ping -c1 db && exit 7' || echo code $?",
            "code 7",
        ),
        (STATES, "db=running migrate=exited."),
        ("shoal compose up -d; echo $(cat out/runs).", "ran ran."),
        ("shoal compose port web 80", ":8080"),
        (
            "shoal compose exec web grep host.docker.internal /etc/hosts",
            "host.docker.internal",
        ),
        ("shoal compose logs db", "db is up"),
        ("shoal logs", "db is up"),
        ("shoal compose top web", "httpd"),
        (
            "echo hi >in; shoal compose cp in web:/in; shoal compose cp web:/in back; cat back",
            "hi",
        ),
        ("shoal compose images", "busybox"),
        ("shoal compose ls", "running(2)"),
        (
            "echo $(shoal compose config --services | sort).",
            "db migrate web.",
        ),
        ("shoal compose wait migrate", "status code 0"),
        ("! shoal rm web", "shoal compose rm web"),
        ("! shoal compose restart wbe", "no such service: wbe"),
        ("shoal compose pause web", ""),
    ] {
        expect(&host, script, &[part])?;
    }
    expect_soon(&host, STATES, "web=paused.")?;
    for (script, part) in [
        (
            "shoal compose unpause web; shoal compose kill web; shoal compose ps -a web",
            "Exited (137)",
        ),
        (
            "touch out/broken; ! shoal compose up -d",
            "did not complete successfully",
        ),
        (
            "shoal compose up -d --no-deps web; shoal compose exec web echo served",
            "served",
        ),
        (
            "rm out/broken; shoal compose up --exit-code-from check check || echo code $?",
            "code 4",
        ),
        (STATES, "check=exited db=exited migrate=exited web=exited."),
        (
            "shoal compose rm -f db; echo $(shoal compose ps -a --services).",
            "check migrate web.",
        ),
    ] {
        expect(&host, script, &[part])?;
    }
    host.finish()
}

const WATCHED: &str = "
name: shop
services:
  web:
    build: .
    init: true
    command: sh /src/main
    develop: {watch: [{action: sync+restart, path: src, target: /src}]}
  other: {image: 'busybox:1', init: true, command: sleep 999, environment: {KEY: first}}
";

#[test]
fn a_watch_rule_touches_only_its_service_and_survives_broken_code() -> Result<()> {
    let host = laptop(WATCHED)?;
    let program = |version: &str| format!("echo 'echo {version} >/version; exec sleep 999' >src/main");
    host.write_file("/srv/My Shop/Dockerfile", "FROM busybox:1\nCOPY src /src\n")?;
    expect(
        &host,
        &format!("mkdir src; touch src/old; {}", program("one")),
        &[],
    )?;
    let watcher = Background(command(&host, "exec shoal compose watch >watch.log 2>&1").spawn()?);
    expect_soon(
        &host,
        "cat watch.log; shoal exec web cat /version",
        "Watching for changes",
    )?;
    let other = host.running("shop_other", 1)?;
    // A removal is not repeated, since the program may have written to that path since.
    expect(&host, "rm src/old", &[])?;
    expect_soon(&host, "cat watch.log", "Restarting service")?;
    expect_soon(&host, "shoal exec web sh -c 'echo mine | tee /src/old'", "mine")?;
    expect(
        &host,
        "sed -i s/first/second/ compose.yaml; echo 'exit 1' >src/main",
        &[],
    )?;
    expect_soon(&host, STATES, "web=exited.")?;
    expect(&host, &program("two"), &[])?;
    expect_soon(&host, "shoal exec web cat /version", "two")?;
    expect(&host, "shoal exec web cat /src/old", &["mine"])?;
    assert_eq!(host.running("shop_other", 1)?, other);
    drop(watcher);
    host.finish()
}

#[test]
fn down_removes_only_the_containers_and_volumes_of_the_services_that_it_covers() -> Result<()> {
    let host = laptop(
        r#"x-idle: &idle {image: 'busybox:1', init: true, command: sleep 999}
services:
  db: {<<: *idle, volumes: ['db:/data']}
  web: {<<: *idle, volumes: ['web:/data'], depends_on: [db], env_file: ['${WEB_FILE:-out/runs}']}
  tool: {<<: *idle, volumes: ['tool:/data'], profiles: [tools]}
volumes: {db: {}, web: {}, tool: {}}
"#,
    )?;
    let volumes = "echo volumes: $(shoal volume ls -q | sed 's/.*_//' | sort).";
    for (command, query, part) in [
        (
            "shoal compose --profile tools up -d; shoal compose down db",
            STATES,
            "tool=running web=running.",
        ),
        (
            "WEB_FILE=missing shoal compose down",
            "echo $(shoal compose --profile tools ps --services).",
            "tool.",
        ),
        (
            "shoal compose down tool; shoal compose down -v web",
            volumes,
            "volumes: db tool.",
        ),
        ("shoal compose down -v", volumes, "volumes: tool."),
        ("shoal down -v", volumes, "volumes: ."),
    ] {
        expect(&host, &format!("{command}; {query}"), &[part])?;
    }
    host.finish()
}

#[test]
fn up_and_exec_fail_for_what_has_not_happened_and_print_each_line_once() -> Result<()> {
    let host = laptop(
        r#"x-box: &box {image: 'busybox:1', init: true}
services:
  idle: {<<: *box, command: sleep 999}
  slow: {<<: *box, command: sleep 999, healthcheck: {test: 'false', start_period: 1h}}
  test: {<<: *box, command: 'true', depends_on: {slow: {condition: service_healthy}}}
  crash: {<<: *box, command: sh -c 'echo line; sleep 2; echo line; echo line; exit 3'}
"#,
    )?;
    for (script, part) in [
        (
            "echo lines: $(shoal compose up crash | grep -c line).",
            "lines: 3.",
        ),
        (
            "shoal compose up --exit-code-from test test crash || echo code $?.",
            "code 1.",
        ),
        (
            "shoal compose scale idle=2; shoal compose up -d --no-recreate idle; echo ids: $(shoal compose ps -q idle | wc -l).",
            "ids: 1.",
        ),
        (
            "{ shoal compose exec idle yes || echo code $? >&2; } | head -1",
            "code 141",
        ),
        (
            "shoal compose pause idle; ! shoal compose up -d idle; shoal compose unpause idle",
            "is paused",
        ),
        (
            "echo A=b >env; shoal compose run --env-from-file env idle env",
            "A=b",
        ),
        (
            "echo images: $(shoal compose config test | grep -c image:).",
            "images: 2.",
        ),
    ] {
        expect(&host, script, &[part])?;
    }
    host.finish()
}

#[test]
fn the_manuals_job_deploys_with_a_token_and_the_commands_work_on_that_server() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let runner = lan.client("runner")?;
    let project = "{name: shop, x-shoal: {targets: {prod: {}}}, services: {setup: {image: 'busybox:1', command: 'true'}, \
                   web: {build: ., init: true, command: sleep 999, deploy: {update_config: {monitor: 1ms}}}}}";
    runner.write_file("/srv/My Shop/compose.yaml", project)?;
    runner.write_file(
        "/srv/My Shop/Dockerfile",
        "FROM busybox:1\nRUN echo built >/page\n",
    )?;
    hosts[0].shoal(&["user", "create", "ci", "--role", "operator", "--stack", "shop"])?;
    let token = hosts[0].shoal(&["token", "create", "--user", "ci"])?;
    let variables = format!(
        "export SHOAL_HOST=tcp://{}:2377 SHOAL_TOKEN={}",
        address(0),
        token.trim()
    );
    let manual = document("docs/projects.md")?;
    let job = manual
        .split("runs-on:")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .context("no job")?;
    let steps = Vec::from_iter(
        job.lines()
            .filter_map(|line| line.trim().strip_prefix("- run: "))
            .filter(|step| step.starts_with("shoal ")),
    );
    assert!(steps.iter().any(|step| step.starts_with("shoal up")), "{job}");
    expect(
        &runner,
        &format!("{variables}; {}", steps.join("; ")),
        &["Stack shop on tcp://"],
    )?;
    for (script, part) in [
        ("shoal exec web cat /page", "built"),
        ("shoal compose --to prod wait setup", "status code 0"),
        (
            "shoal compose --to prod stop web; shoal compose --to prod ps -a web",
            "Exited",
        ),
        (
            "shoal compose --to prod start web; shoal compose --to prod exec web cat /page",
            "built",
        ),
        ("! shoal compose down", "name the cluster with --to"),
    ] {
        expect(&runner, &format!("{variables}; {script}"), &[part])?;
    }
    assert_eq!(hosts[0].tasks("shop_setup")?.len(), 1);
    runner.finish_bare()?;
    finish(hosts)
}

#[test]
fn down_keeps_a_detached_run_until_orphans_are_removed() -> Result<()> {
    let host = laptop(PROJECT)?;
    let run = "shoal compose up -d db; shoal compose run -d --no-deps web sleep 999";
    expect(&host, run, &[])?;
    expect_soon(&host, STATES, "db=running web=running.")?;
    expect(
        &host,
        &format!("shoal compose down; {STATES}"),
        &["Keeping web-run-1", "\nweb=running."],
    )?;
    let all = format!("shoal compose down --remove-orphans >/dev/null 2>&1; echo left: $({STATES})");
    expect(&host, &all, &["left: ."])?;
    host.finish()
}
