//! `shoal build` and `build:` in Compose files, which behave like `docker build` and `docker compose`.

use anyhow::{Context, Error, Result, bail, ensure};
use shoal_tests::{HOST_V4, Host, OUTSIDE_V4, Outside, WAIT_TIMEOUT, text, until};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Output, Stdio},
};

/// Printed when a step needs the build context.
const FILES_SENT: &str = "sending the files of the build";

const DOCKERFILE: &str = "# syntax=docker/dockerfile:1\r
FROM busybox:1 AS build\r
ARG WORD=none\r
COPY . /src\r
RUN --mount=type=secret,id=key,required=true cd /src && \\\r
    # what is not ignored\r
    ls > /list && echo \"$WORD\" >> /list && wc -c < /run/secrets/key >> /list\r
FROM busybox:1\r
COPY --from=build /list /list\r
CMD [\"cat\", \"/list\"]\r
";

/// Creates a build context with a Dockerfile and other files.
fn context(host: &Host, dockerfile: &str, files: &[(&str, &str)]) -> Result<(PathBuf, String)> {
    let context = host.dir().join("context");
    for (name, content) in files.iter().chain(&[("Dockerfile", dockerfile)]) {
        let path = context.join(name);
        fs::create_dir_all(path.parent().context("the path has no parent")?)?;
        fs::write(path, content)?;
    }
    let path = context.display().to_string();
    Ok((context, path))
}

/// Asserts success and returns stderr.
fn expect_success(output: &Output) -> Result<String> {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{stderr}");
    Ok(stderr)
}

fn piped(host: &Host, args: &[&str], input: &[u8]) -> Result<Output> {
    let mut command = host.shoal_command(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no input")?.write_all(input)?;
    Ok(child.wait_with_output()?)
}

/// Asserts that no build step left a container or a writable layer.
fn expect_no_containers(host: &Host) -> Result<()> {
    let left = host.run("find", &format!("{} -name init.pid", host.run_dir().display()))?;
    ensure!(left.is_empty(), "{left}");
    let layers = host.run(
        "find",
        &format!("{}/runtime/containers -name upper", host.state_dir().display()),
    )?;
    ensure!(layers.is_empty(), "{layers}");
    Ok(())
}

#[test]
fn builds_runnable_image_and_caches_steps() -> Result<()> {
    let host = Host::with_busybox("build")?;
    let files = [
        ("node_modules/x/y", ""),
        (".dockerignore", "node_modules\r\n.dockerignore\r\n"),
        ("app.txt", "app"),
    ];
    let (dir, path) = context(&host, DOCKERFILE, &files)?;
    let key = host.dir().join("key");
    fs::write(&key, "hunter2")?;
    let secret = format!("id=key,src={}", key.display());
    let args = [
        &["build", "-t", "made:1", "--build-arg", "WORD=said"][..],
        &["--secret", &secret, "--label", "of=tests", &path],
    ]
    .concat();
    let first = host.shoal_output(&args)?;
    let progress = expect_success(&first)?;
    ensure!(progress.contains("[build] RUN --mount=type=secret"), "{progress}");
    ensure!(progress.contains(FILES_SENT), "{progress}");
    let listed = host.shoal(&["run", "--rm", "--network", "none", "made:1"])?;
    ensure!(listed == "Dockerfile\napp.txt\nsaid\n7\n", "{listed}");
    let inspected = host.shoal(&["image", "inspect", "made:1"])?;
    ensure!(inspected.contains("\"of\": \"tests\""), "{inspected}");

    // A second build is fully cached and yields the same image.
    let again = host.shoal_output(&args)?;
    let progress = expect_success(&again)?;
    // Five steps are cached: three that change files, and two that change image settings.
    ensure!(progress.matches("(cached)").count() == 5, "{progress}");
    ensure!(!progress.contains(FILES_SENT), "{progress}");
    ensure!(again.stdout == first.stdout, "{again:?}");
    // Cached steps are hidden from the image list, and none contains the secret.
    let images = host.shoal(&["image", "ls", "--format", "{{.Repository}}"])?;
    ensure!(!images.contains("none"), "{images}");
    let state = host.state_dir().display().to_string();
    let mut search = host.command("grep");
    let search = search
        .args(["-rl", "--devices=skip", "hunter2", &state])
        .output()?;
    ensure!(search.stdout.is_empty(), "{search:?}");

    // The cache depends on file content, not on modification time.
    fs::write(dir.join("app.txt"), "app")?;
    let touched = expect_success(&host.shoal_output(&args)?)?;
    ensure!(!touched.contains(FILES_SENT), "{touched}");
    fs::write(dir.join("app.txt"), "App")?;
    let changed = expect_success(&host.shoal_output(&args)?)?;
    ensure!(changed.contains(FILES_SENT), "{changed}");
    ensure!(!changed.contains("COPY . /src (cached)"), "{changed}");
    fs::write(dir.join("app.txt"), "app")?;

    // Build from a context archive on stdin, and then from only a Dockerfile on stdin.
    let mut archive = host.command("tar");
    let archive = archive.args(["-C", &path, "-cz", "."]).output()?.stdout;
    let from_archive = [&args[..args.len() - 1], &["-q", "-"]].concat();
    let piped_in = piped(&host, &from_archive, &archive)?;
    expect_success(&piped_in)?;
    ensure!(piped_in.stdout == first.stdout, "{piped_in:?}");
    let alone = piped(&host, &["build", "-"], b"FROM busybox:1\nRUN test ! -e /src\n")?;
    expect_success(&alone)?;
    fs::remove_dir_all(dir)?;
    until("the containers to be gone", WAIT_TIMEOUT, || {
        expect_no_containers(&host)
    })?;
    host.finish()
}

#[test]
fn errors_name_file_and_line() -> Result<()> {
    let host = Host::with_busybox("wrong")?;
    let (dir, path) = context(&host, "", &[])?;
    let file = dir.join("Dockerfile").display().to_string();
    for (dockerfile, expect) in [
        (
            "FROM busybox:1\nRUN echo out; echo why >&2; exit 4",
            &[
                "out\n",
                "why\n",
                ":2: The command '/bin/sh -c echo out; echo why >&2; exit 4' returned a non-zero code: 4",
            ][..],
        ),
        ("FROM busybox:1\nRNU true", &[":2: ", "did you mean RUN?"]),
        (
            "FROM busybox:1\n\nCOPY nosuch /",
            &[":3: nosuch is not in the context"],
        ),
        (
            "FROM busybox:1\nRUN --mount=type=secret,id=key,required=true true",
            &[":2: ", "--secret id=key"],
        ),
        ("FROM busybox:1 AS one\nFROM tow", &[":2: tow is no stage above"]),
    ] {
        fs::write(&file, dockerfile)?;
        let stderr = host.shoal_fails(1, &["build", "-t", "made:2", &path])?;
        for part in expect {
            ensure!(stderr.contains(part), "{part} is not in {stderr}");
        }
        ensure!(stderr.contains(&file), "{stderr}");
    }
    host.shoal_fails(2, &["build", "/nosuch"])?;
    // A quiet build still prints the output of a failing step.
    fs::write(&file, "FROM busybox:1\nRUN echo hidden\nRUN echo why; false")?;
    let quiet = host.shoal_fails(1, &["build", "-q", &path])?;
    ensure!(quiet.starts_with("why\n"), "{quiet}");
    let stderr = host.shoal_fails(1, &["build", "--platform", "linux/s390x", &path])?;
    ensure!(
        stderr.contains("linux/s390x cannot be built on this node"),
        "{stderr}"
    );
    ensure!(
        !host.shoal(&["image", "ls"])?.contains("made"),
        "a failed build tagged an image"
    );
    expect_no_containers(&host)?;
    host.finish()
}

#[test]
fn steps_have_egress_but_no_host_loopback() -> Result<()> {
    let host = Host::with_busybox("reach")?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    host.net()?.serve_client_address(9000)?;
    let out = format!("wget -q -O - http://{OUTSIDE_V4}:8000/");
    let own = "wget -q -O - http://127.0.0.1:9000/";
    let steps = format!(
        "FROM busybox:1\nRUN test \"$({out})\" = {HOST_V4} && grep $(hostname) /etc/hosts\nRUN ! {own}\n\
         RUN --network=none ! {out}\nRUN --network=host {own}\n"
    );
    let (dir, path) = context(&host, &steps, &[])?;
    until("egress to work", WAIT_TIMEOUT, || {
        let built = host.shoal_output(&["build", &path])?;
        expect_success(&built).map(drop)
    })?;
    fs::write(dir.join("Dockerfile"), format!("FROM busybox:1\nRUN {own}\n"))?;
    expect_success(&host.shoal_output(&["build", "--network", "host", &path])?)?;
    host.shoal_fails(1, &["build", &path])?;
    host.finish()
}

/// Starts a build and returns once its never-ending step is running.
fn start_endless_build(host: &Host) -> Result<Child> {
    let steps = "FROM busybox:1\nRUN echo begun && sleep 1000\n";
    let (_, path) = context(host, steps, &[])?;
    let mut command = host.shoal_command(&["build", &path]);
    let mut build = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let stderr = BufReader::new(build.stderr.take().context("no output")?).lines();
    let started = stderr.map_while(Result::ok).any(|line| line == "begun");
    ensure!(started, "the step did not start");
    Ok(build)
}

#[test]
fn an_interrupted_build_leaves_nothing() -> Result<()> {
    let mut host = Host::with_busybox("stop")?;
    let mut build = start_endless_build(&host)?;
    // Use SIGTERM: a shell makes background jobs ignore SIGINT, which this test would inherit.
    host.run("kill", &build.id().to_string())?;
    ensure!(!build.wait()?.success(), "an interrupted build succeeded");
    until("the step to be gone", WAIT_TIMEOUT, || {
        expect_no_containers(&host)
    })?;

    // A build whose daemon dies leaves nothing either.
    let mut build = start_endless_build(&host)?;
    host.kill_daemon()?;
    ensure!(!build.wait()?.success(), "a build without a daemon succeeded");
    host.start_daemon()?;
    until("the step to be gone", WAIT_TIMEOUT, || {
        expect_no_containers(&host)
    })?;
    host.finish()
}

#[test]
fn git_clone_stops_with_build_or_daemon() -> Result<()> {
    let mut host = Host::with_busybox("git")?;
    let (sender, connections) = std::sync::mpsc::channel();
    // A server that never responds.
    host.net()?
        .listen("127.0.0.1:8000", move |stream| drop(sender.send(stream)))?;
    let (_, path) = context(
        &host,
        "FROM busybox:1\nADD http://127.0.0.1:8000/app.git /\n",
        &[],
    )?;
    for daemon_dies in [false, true] {
        let mut build = host
            .shoal_command(&["build", &path])
            .stderr(Stdio::null())
            .spawn()?;
        let mut connection = connections.recv_timeout(WAIT_TIMEOUT)?;
        if daemon_dies {
            host.kill_daemon()?;
        } else {
            build.kill()?;
        }
        ensure!(!build.wait()?.success(), "an interrupted build succeeded");
        connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
        std::io::copy(&mut connection, &mut std::io::sink()).context("git still waits for the server")?;
    }
    host.start_daemon()?;
    host.finish()
}

const ALL_KINDS: &str = "FROM busybox:1
COPY file /t/copied
RUN cd /t && mkdir -p replaced/old kept && echo a > gone && echo b > kept/changed && mkfifo pipe
RUN true
RUN cd /t && rm -r gone replaced && mkdir replaced && echo c >> kept/changed && ln copied hard && ln -s copied soft
RUN chmod 750 /etc
RUN cd /t && head -c 34000000 /dev/zero > large && chown 7:8 large && chmod 4711 large
";

/// A built image has the same files on every node, although the building node moves a step's files into the
/// layer while other nodes unpack the layer's archive.
#[test]
fn a_build_is_reproducible_and_its_archive_has_the_same_files() -> Result<()> {
    let host = Host::with_busybox("same")?;
    let (dir, path) = context(&host, ALL_KINDS, &[("file", "x")])?;
    let build = [
        "build",
        "-q",
        "--no-cache",
        "--build-arg",
        "SOURCE_DATE_EPOCH=1700000000",
        "-t",
        "made:1",
        &path,
    ];
    let first = host.shoal(&build)?;
    let tomorrow = std::time::SystemTime::now() + std::time::Duration::from_secs(86_400);
    fs::File::open(dir.join("file"))?.set_modified(tomorrow)?;
    ensure!(
        host.shoal(&build)? == first,
        "the same build yielded a different image"
    );
    let layers = &host.inspect("image", "made:1")?["RootFS"]["Layers"];
    ensure!(
        layers.as_array().map(Vec::len) == Some(6),
        "only `RUN true` makes no layer: {layers}"
    );

    let script = "stat -c %a /etc; cat /t/kept/changed; stat -c '%N %f %u %g %h %y' $(find /t | sort)";
    let list = ["run", "--rm", "--network", "none", "made:1", "sh", "-c", script];
    let built = host.shoal(&list)?;
    ensure!(
        built.starts_with("750\nb\nc\n") && !built.contains("gone") && !built.contains("old"),
        "{built}"
    );
    let archive = host.dir().join("made.tar").display().to_string();
    host.shoal(&["image", "save", "-o", &archive, "made:1"])?;
    let other = Host::with_cluster("other")?;
    other.write_file(&archive, fs::read(&archive)?)?;
    other.shoal(&["image", "load", "-i", &archive])?;
    let unpacked = other.shoal(&list)?;
    ensure!(unpacked == built, "built:\n{built}\nunpacked:\n{unpacked}");
    other.finish()?;
    host.finish()
}

#[test]
fn pruning_the_cache_leaves_the_images() -> Result<()> {
    let host = Host::with_busybox("prune")?;
    let (_, path) = context(&host, "FROM busybox:1\nRUN touch /made\n", &[])?;
    let unnamed = host.shoal(&["build", "-q", &path])?;
    host.shoal(&["builder", "prune", "-af"])?;
    host.inspect("image", unnamed.trim())?;
    let again = expect_success(&host.shoal_output(&["build", &path])?)?;
    ensure!(
        again.contains("RUN touch /made\n"),
        "the step is still cached: {again}"
    );
    host.finish()
}

const STACK: &str = "services:
  web:
    build: {context: context, args: {WORD: one}}
    command: [sleep, '100000']
    network_mode: none
    stop_signal: KILL
  named:
    image: 127.0.0.1:9/named:1
    build: {context: context, dockerfile_inline: \"FROM busybox:1\\nCMD sleep 100000\\n\"}
    network_mode: none
    stop_signal: KILL
";

#[test]
fn stack_deploy_builds_images_and_keeps_unchanged_services() -> Result<()> {
    let host = Host::with_busybox("stack")?;
    let dockerfile = "FROM busybox:1\nARG WORD\nCOPY file /file\nRUN echo $WORD >> /file\n";
    let (dir, _) = context(&host, dockerfile, &[("file", "a\n")])?;
    let file = host.dir().join("compose.yaml");
    fs::write(&file, STACK)?;
    let file = file.display().to_string();
    let deploy = ["stack", "deploy", "-d", "-c", &file, "app"];
    let planned = host.shoal_output(&["stack", "deploy", "--plan", "-c", &file, "app"])?;
    let progress = expect_success(&planned)?;
    for part in ["app-web for service web", "127.0.0.1:9/named:1 for service named"] {
        ensure!(progress.contains(&format!("Building {part}")), "{progress}");
    }
    let plan = String::from_utf8_lossy(&planned.stdout);
    ensure!(plan.contains("Would create service app_web"), "{plan}");
    host.shoal(&deploy)?;
    let task = || Ok::<_, Error>(text(&host.wait_running("app_web", 1)?[0], "ID"));
    let before = task()?;
    host.wait_running("app_named", 1)?;
    let content = || host.shoal(&["exec", "app_web.1", "cat", "/file"]);
    ensure!(content()? == "a\none\n", "{}", content()?);
    let again = host.shoal(&deploy)?;
    ensure!(again.contains("Keeping service app_web"), "{again}");
    ensure!(again.contains("Keeping service app_named"), "{again}");
    ensure!(task()? == before, "the task was replaced");

    fs::write(dir.join("file"), "b\n")?;
    let changed = host.shoal(&deploy)?;
    ensure!(changed.contains("Updating service app_web"), "{changed}");
    until("the new file", WAIT_TIMEOUT, || match content()?.as_str() {
        "b\none\n" => Ok(()),
        other => bail!("{other}"),
    })?;
    fs::write(dir.join("Dockerfile"), "FROM busybox:1\nRUN false\n")?;
    let failed = host.shoal_fails(1, &deploy)?;
    ensure!(
        failed.contains("Dockerfile:2: The command '/bin/sh -c false' returned a non-zero code: 1"),
        "{failed}"
    );
    ensure!(failed.contains("service web"), "{failed}");
    host.finish()
}
