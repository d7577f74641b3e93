//! Integration tests of builds: image contents, caching and cleanup after failures.
//!
//! Like all tests that create containers, they need root.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

#[expect(dead_code, reason = "shared with the runtime's tests, which use more of it")]
#[path = "../../../agent-runtime/tests/runtime/world.rs"]
mod world;

use shoal_builder::{BuildEvent, BuildSpec, BuiltImage, ImageBuilder};
use shoal_dockerfile::Error;
use shoal_images::image::Digest;
use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt, path::Path};
use tokio::sync::mpsc;
use world::World;

struct BuildOutcome {
    result: Result<BuiltImage, Error>,
    statuses: Vec<String>,
    output: String,
}

async fn run(world: &World, context: &Path, dockerfile: &str, spec: BuildSpec) -> BuildOutcome {
    let spec = BuildSpec {
        file: "Dockerfile".to_owned(),
        dockerfile: dockerfile.as_bytes().to_vec(),
        ..spec
    };
    let (sender, mut events) = mpsc::channel(16);
    let mut statuses = Vec::new();
    let mut output = Vec::new();
    let listening = async {
        while let Some(event) = events.recv().await {
            match event {
                BuildEvent::Status(text) => statuses.push(text),
                BuildEvent::Step(step) => statuses.push(step.to_string()),
                BuildEvent::StageImage(id) => statuses.push(id.to_string()),
                BuildEvent::Stdout(bytes) | BuildEvent::Stderr(bytes) => output.extend(bytes),
            }
        }
    };
    let context = context.to_owned();
    let builds = ImageBuilder {
        runtime: &world.runtime,
        network: None,
    };
    let (result, ()) = tokio::join!(builds.build(&spec, &context, sender), listening);
    BuildOutcome {
        result,
        statuses,
        output: String::from_utf8(output).unwrap(),
    }
}

fn named(name: &str) -> BuildSpec {
    BuildSpec {
        names: vec![name.parse().unwrap()],
        ..BuildSpec::default()
    }
}

fn context() -> tempfile::TempDir {
    let context = tempfile::tempdir().unwrap();
    let path = |name: &str| context.path().join(name);
    fs::create_dir_all(path("src/deep")).unwrap();
    for (name, content) in [
        ("a.txt", "one"),
        ("root.tar.xz", "no archive"),
        ("src/b.txt", "two"),
        ("src/deep/c.sh", "echo three"),
    ] {
        fs::write(path(name), content).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o644)).unwrap();
    }
    context
}

/// Runs a shell script in a container of `image` and returns its output.
async fn script_output(world: &World, image: &Digest, script: &str) -> String {
    let mut spec = world.spec(&[]);
    spec.image.digest = image.to_string();
    spec.entrypoint = Some(["sh", "-c", script].map(str::to_owned).to_vec());
    let (exit, log) = world.run(spec).await;
    assert_eq!(exit.code, 0, "{script}: {log}");
    log
}

const STAGES: &str = r#"ARG BASE=busybox
FROM ${BASE}:test AS build
ARG WORD=hello
WORKDIR /work/dir
COPY a.txt src/*.txt ./
RUN echo $WORD && cat a.txt b.txt > all && ln -s all link && ln all hard && rm /etc/group && id
RUN rm -r /root && mkdir /root && echo new > /root/file
FROM busybox:test AS unused
RUN false
FROM busybox:test
ENV SAID="$HOME yes" PATH=/bin
COPY --from=build --chown=user:77 --chmod=u=rwX,go= /work/dir /copied
COPY src /bin/
COPY <<EOF /etc/conf
said is $SAID
EOF
USER user
EXPOSE 80
LABEL a=b
CMD ["cat", "/etc/conf"]
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_stage_build_succeeds_and_is_cached() {
    let world = World::new().await;
    let context = context();
    let first = run(&world, context.path(), STAGES, named("app:1")).await;
    let built = first.result.unwrap();
    assert!(
        first.output.starts_with("hello\n") && first.output.contains("uid=0"),
        "{}",
        first.output
    );
    let script = "cat /copied/all /copied/hard; readlink /copied/link; ls -ln /copied/all; cat /bin/deep/c.sh; id; cat /etc/conf";
    let text = script_output(&world, &built.digest, script).await;
    assert!(text.starts_with("onetwoonetwoall\n-rw-------"), "{text}");
    assert!(text.contains("1000     77"), "{text}");
    assert!(
        text.contains("echo threeuid=1000(user)") && text.ends_with("said is  yes\n"),
        "{text}"
    );
    let images = world.runtime.images();
    let details = images.inspect("app:1").await.unwrap();
    assert_eq!(details.id, built.id);
    assert_eq!(details.config.cmd.as_ref().unwrap(), &["cat", "/etc/conf"]);
    assert!(details.config.exposed_ports.contains("80/tcp") && details.config.user == "user");
    assert_eq!(details.root_fs.layers.len(), 4);

    // Changing only a file's time does not invalidate the cache.
    fs::write(context.path().join("a.txt"), "one").unwrap();
    let again = run(&world, context.path(), STAGES, named("app:2")).await;
    assert!(again.output.is_empty(), "{:?}", again.statuses);
    assert_eq!(
        again.result.unwrap(),
        built,
        "a cached build should keep the original creation time"
    );
    assert_eq!(images.inspect("app:2").await.unwrap().id, built.id);
    let labelled = BuildSpec {
        labels: BTreeMap::from([("a".to_owned(), "c".to_owned())]),
        ..named("app:3")
    };
    let labelled = run(&world, context.path(), STAGES, labelled)
        .await
        .result
        .unwrap();
    assert_ne!(labelled, built);
    assert_eq!(images.inspect("app:3").await.unwrap().config.labels["a"], "c");
    fs::write(context.path().join("a.txt"), "other").unwrap();
    let changed = run(&world, context.path(), STAGES, named("app:3")).await;
    assert!(changed.output.starts_with("hello\n"), "{:?}", changed.statuses);

    // The first stage deleted `/etc/group` and replaced `/root`. Its image must show both changes.
    let target = BuildSpec {
        target: Some("build".to_owned()),
        ..BuildSpec::default()
    };
    let built = run(&world, context.path(), STAGES, target).await.result.unwrap();
    let text = script_output(&world, &built.digest, "ls /etc/group 2> /dev/null || ls /root").await;
    assert_eq!(text, "file\n");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// An archive that contains the file `inside`, compressed with xz and with bzip2.
#[rustfmt::skip]
const XZ: &[u8] = &[
    0xfd, 0x37, 0x7a, 0x58, 0x5a, 0x00, 0x00, 0x04, 0xe6, 0xd6, 0xb4, 0x46, 0x02, 0x00, 0x21, 0x01, 0x10, 0x00,
    0x00, 0x00, 0xa8, 0x70, 0x8e, 0x86, 0xe0, 0x07, 0xff, 0x00, 0x3e, 0x5d, 0x00, 0x34, 0x9b, 0x8a, 0xcd, 0x36,
    0x03, 0x80, 0x7f, 0x84, 0x24, 0x5a, 0x59, 0x42, 0x2d, 0x8a, 0x5b, 0xdf, 0x06, 0xf7, 0x58, 0x31, 0x88, 0x91,
    0xbf, 0xd3, 0xab, 0x55, 0x2f, 0x33, 0x6d, 0xb7, 0xa2, 0xdb, 0xbc, 0x60, 0x0a, 0xaf, 0x05, 0x5a, 0x9a, 0x09,
    0x77, 0x8e, 0x65, 0x84, 0xfe, 0xa7, 0x59, 0x54, 0xbc, 0xe0, 0x06, 0x33, 0xae, 0x9c, 0x72, 0x90, 0x25, 0xa8,
    0xdd, 0x25, 0x00, 0x00, 0x00, 0x00, 0xc2, 0x01, 0x89, 0x72, 0xcc, 0xb1, 0x05, 0x47, 0x00, 0x01, 0x5a, 0x80,
    0x10, 0x00, 0x00, 0x00, 0x41, 0x18, 0xbf, 0x8f, 0xb1, 0xc4, 0x67, 0xfb, 0x02, 0x00, 0x00, 0x00, 0x00, 0x04,
    0x59, 0x5a,
];
#[rustfmt::skip]
const BZIP2: &[u8] = &[
    0x42, 0x5a, 0x68, 0x39, 0x31, 0x41, 0x59, 0x26, 0x53, 0x59, 0x95, 0x08, 0x32, 0xe2, 0x00, 0x00, 0x2e, 0xdb,
    0x80, 0xc9, 0x80, 0x40, 0x00, 0x7d, 0x80, 0x00, 0x10, 0x66, 0x21, 0x1e, 0x50, 0x08, 0x08, 0x20, 0x00, 0x54,
    0x50, 0x0d, 0x00, 0x00, 0xd1, 0xa0, 0x94, 0x14, 0x34, 0x3d, 0x4d, 0x1e, 0xa0, 0x01, 0xf6, 0xb4, 0x75, 0x74,
    0x3d, 0x70, 0x42, 0x39, 0xad, 0xe5, 0x63, 0x0a, 0x08, 0x28, 0x2e, 0x4c, 0x23, 0x28, 0x84, 0xb2, 0x0d, 0x39,
    0xc6, 0x91, 0x20, 0x08, 0x30, 0xef, 0x62, 0xb5, 0x70, 0x7a, 0xce, 0x91, 0x38, 0xe7, 0xf8, 0xbb, 0x92, 0x29,
    0xc2, 0x84, 0x84, 0xa8, 0x41, 0x97, 0x10,
];

const COPY_OPTIONS: &str = "FROM busybox:test
COPY --exclude=*.txt --exclude=deep/*.sh src /without/
COPY --exclude=* --exclude=!b.txt src /only/
COPY --parents src/deep/c.sh src/./deep a.txt /with/
ADD archive.xz archive.bz2 /unpacked/
ADD --unpack=false archive.xz /whole
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_filters_files_and_add_unpacks_archives() {
    let world = World::new().await;
    let context = context();
    fs::write(context.path().join("archive.xz"), XZ).unwrap();
    fs::write(context.path().join("archive.bz2"), BZIP2).unwrap();
    let first = run(&world, context.path(), COPY_OPTIONS, BuildSpec::default()).await;
    let built = first.result.unwrap();
    let text = script_output(
        &world,
        &built.digest,
        "cd / && find without only with unpacked -type f | sort; wc -c < /whole",
    )
    .await;
    let expect = [
        "only/b.txt",
        "unpacked/inside",
        "with/a.txt",
        "with/deep/c.sh",
        "with/src/deep/c.sh",
        "128",
    ];
    assert_eq!(text.split_whitespace().collect::<Vec<_>>(), expect);
    // Changing an excluded file does not invalidate the step.
    fs::write(context.path().join("src/b.txt"), "changed").unwrap();
    let again = run(&world, context.path(), COPY_OPTIONS, BuildSpec::default()).await;
    let status_text = again.statuses.join("\n");
    assert!(
        status_text.contains("src /without/ (cached)") && status_text.contains("src /only/\n"),
        "{status_text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_resolves_destination_symlinks_from_the_image_root() {
    let world = World::new().await;
    let context = context();
    let dockerfile = "FROM busybox:test
RUN mkdir /one /two /absolute /relative && ln -s /absolute /one/deep && ln -s ../relative /two/deep
COPY src /one/
COPY src /two/
";
    let outcome = run(&world, context.path(), dockerfile, BuildSpec::default()).await;
    let built = outcome.result.unwrap();
    let text = script_output(&world, &built.digest, "find /absolute /relative -type f").await;
    let files: Vec<_> = text.split_whitespace().collect();
    assert_eq!(files, ["/absolute/c.sh", "/relative/c.sh"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_step_names_line_and_leaves_nothing() {
    let world = World::new().await;
    let context = context();
    for (dockerfile, expect) in [
        (
            "FROM busybox:test\nRUN echo why; exit 3",
            "Dockerfile:2: The command '/bin/sh -c echo why; exit 3' returned a non-zero code: 3",
        ),
        ("FROM busybox:test\nRUN [\"nosuch\"]", "Dockerfile:2: "),
        (
            "FROM busybox:test\n\nCOPY nosuch /",
            "Dockerfile:3: nosuch is not in the context",
        ),
        (
            "FROM busybox:test\nCOPY ../../../etc/shadow /",
            "Dockerfile:2: etc/shadow is not in the context",
        ),
        (
            "FROM busybox:test\nADD --checksum=x root.tar.xz /",
            "Dockerfile:2: --checksum",
        ),
        ("FROM busybox:test\nCOPY a.txt root.tar.xz /bin", ""),
        (
            "FROM busybox:test\nCOPY --chown=4294967295 a.txt /",
            "Dockerfile:2: ",
        ),
        ("FROM busybox:test\nCOPY a.txt /etc/passwd/x", "Dockerfile:2: "),
        (
            "FROM busybox:test\nRUN --mount=type=secret,id=x,required=true true",
            "Dockerfile:2: the step requires the secret x",
        ),
    ] {
        let done = run(&world, context.path(), dockerfile, BuildSpec::default()).await;
        match done.result {
            Ok(_) => assert_eq!(expect, "", "{dockerfile}"),
            Err(error) => assert!(
                !expect.is_empty() && error.to_string().contains(expect),
                "{error}"
            ),
        }
        assert_eq!(world.leftovers(), Vec::<String>::new(), "{dockerfile}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn build_is_reproducible_with_source_date_epoch() {
    let world = World::new().await;
    let context = context();
    let spec = BuildSpec {
        no_cache: true,
        arguments: BTreeMap::from([("SOURCE_DATE_EPOCH".to_owned(), "1700000000".to_owned())]),
        ..BuildSpec::default()
    };
    let dockerfile = "FROM scratch\nCOPY src /x\nFROM busybox:test\nCOPY --from=0 /x /x\nRUN date > /dev/null; echo a > /b";
    let first = run(&world, context.path(), dockerfile, spec.clone())
        .await
        .result
        .unwrap();
    let second = run(&world, context.path(), dockerfile, spec)
        .await
        .result
        .unwrap();
    assert_eq!(first, second);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounts_are_visible_to_step_but_not_in_layer() {
    let world = World::new().await;
    let context = context();
    let dockerfile = "FROM busybox:test AS other\nRUN echo other > /file\nFROM busybox:test\n\
        RUN --mount=type=cache,target=/cache,id=c --mount=source=src,target=/src --mount=type=tmpfs,target=/mem \
        --mount=from=other,source=/file,target=/other,rw \
        cat /src/b.txt /other; echo more >> /other; echo x >> /cache/lines; wc -l < /cache/lines; echo kept > /kept";
    for lines in ["1", "2"] {
        let spec = BuildSpec {
            no_cache: true,
            ..BuildSpec::default()
        };
        let done = run(&world, context.path(), dockerfile, spec).await;
        let built = done.result.unwrap();
        assert_eq!(done.output, format!("twoother\n{lines}\n"));
        let text = script_output(
            &world,
            &built.digest,
            "ls -d /cache /src /mem /other /kept 2> /dev/null; true",
        )
        .await;
        assert_eq!(text, "/kept\n");
    }
    let secret = BuildSpec {
        secrets: BTreeMap::from([("key".to_owned(), b"hunter2".to_vec().into())]),
        ..BuildSpec::default()
    };
    let dockerfile = "FROM busybox:test\n\
        RUN --mount=type=secret,id=key --mount=type=secret,id=key,env=KEY --mount=type=secret,id=other \
        echo $KEY $(cat /run/secrets/key); ls /run/secrets";
    let done = run(&world, context.path(), dockerfile, secret).await;
    let built = done.result.unwrap();
    assert_eq!(done.output, "hunter2 hunter2\nkey\n");
    let text = script_output(&world, &built.digest, "ls /run/secrets 2> /dev/null; echo $KEY").await;
    assert_eq!(text, "\n");
    let volumes = world.runtime.volumes().list().await.unwrap();
    assert_eq!(volumes.len(), 1);
    assert_eq!(volumes[0].labels["shoal.build.cache"], "c");
}

/// Starts an HTTP server that serves `content` as `/file.txt`. Returns its URL.
fn serve(content: &'static str) -> String {
    use std::io::{BufRead, BufReader, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let request: Vec<String> = lines
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let status = if request[0].contains("/file.txt") {
                "200 OK\r\nLast-Modified: Wed, 21 Oct 2015 07:28:00 GMT"
            } else {
                "404 Not Found"
            };
            let length = content.len();
            let response = format!(
                "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{content}"
            );
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    format!("http://{address}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn add_downloads_url() {
    let world = World::new().await;
    let context = context();
    let server = serve("hello");
    let sum = "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
    let dockerfile = format!(
        "FROM busybox:test\nADD --chmod=644 {server}/file.txt?x=1 a.txt /added/\nADD --checksum={sum} {server}/file.txt /one"
    );
    let done = run(&world, context.path(), &dockerfile, BuildSpec::default()).await;
    let built = done.result.unwrap();
    let text = script_output(
        &world,
        &built.digest,
        "cat /added/* /one; stat -c %a-%Y /added/file.txt /one",
    )
    .await;
    assert_eq!(text, "onehellohello644-1445412480\n600-1445412480\n");
    let again = run(&world, context.path(), &dockerfile, BuildSpec::default()).await;
    let fetched = again
        .statuses
        .iter()
        .filter(|status| status.starts_with("fetching"))
        .count();
    assert_eq!(
        (again.result.unwrap(), fetched),
        (built, 1),
        "{:?}",
        again.statuses
    );
    for (line, expect) in [
        (format!("ADD {server}/other /"), "Dockerfile:2: "),
        (format!("ADD {server}/ /"), "the server answers 404"),
        (
            format!("ADD --checksum={} {server}/file.txt /", sum.replace("2cf", "3cf")),
            "has the checksum sha256:2cf24",
        ),
        (
            "ADD --checksum=md5:1 http://x/y /".to_owned(),
            "64 hexadecimal digits",
        ),
    ] {
        let dockerfile = format!("FROM busybox:test\n{line}");
        let done = run(&world, context.path(), &dockerfile, BuildSpec::default()).await;
        let error = done.result.unwrap_err().to_string();
        assert!(error.contains(expect), "{line}: {error}");
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Runs a shell script in `directory` with an isolated git configuration.
fn run_git_script(directory: &Path, script: &str) -> String {
    let output = std::process::Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")])
        .envs(["GIT_AUTHOR_NAME", "GIT_COMMITTER_NAME", "EMAIL"].map(|name| (name, "test")))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Serves the repositories in `directory` with `git daemon`. Returns the base URL.
fn serve_repositories(directory: &Path) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let base = format!("--base-path={}", directory.display());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = std::os::fd::OwnedFd::from(stream.unwrap());
            std::process::Command::new("git")
                .args([
                    "daemon",
                    "--inetd",
                    "--export-all",
                    "--log-destination=none",
                    &base,
                ])
                .stdin(stream.try_clone().unwrap())
                .stdout(stream)
                .status()
                .unwrap();
        }
    });
    format!("git://{address}")
}

/// Creates `app`, with the submodule `lib` and the tag `v1` one commit behind `main`. Prints the commit of
/// `v1`.
const REPOSITORIES: &str = "git init -qb main lib; cd lib; echo lib > file; git add .; git commit -qm lib; cd ..
git init -qb main app; cd app; mkdir docs; echo one > docs/page; echo true > run; chmod 755 run
git -c protocol.file.allow=always submodule -q add ../lib lib; git add .; git commit -qm one; git tag -am v1 v1
git rev-parse HEAD; echo two > docs/page; git commit -qam two";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn add_fetches_repository_again_when_branch_moves() {
    let world = World::new().await;
    let context = context();
    let first = run_git_script(context.path(), REPOSITORIES);
    let app = format!("{}/app", serve_repositories(context.path()));
    let dockerfile = format!(
        "FROM busybox:test\nARG URL={app}\nADD --keep-git-dir --checksum={} $URL#v1 /tag\n\
         ADD $URL#{first}:docs /commit\nADD --chown=7:8 $URL /head",
        &first[..10]
    );
    let build = async || {
        let done = run(&world, context.path(), &dockerfile, BuildSpec::default()).await;
        let fetched = done
            .statuses
            .iter()
            .filter(|status| status.starts_with("fetching"));
        (fetched.count(), done.result.unwrap())
    };
    let (fetched, built) = build().await;
    assert_eq!(fetched, 3);
    let script = "cat /tag/docs/page /commit/page /head/docs/page /head/lib/file /tag/.git/HEAD; \
        ls /tag/.git/refs/tags; stat -c %a-%u /head/run /head/docs/page; find /head /commit -name .git";
    assert_eq!(
        script_output(&world, &built.digest, script).await,
        format!("one\none\ntwo\nlib\n{first}\nv1\n755-7\n644-7\n")
    );
    assert_eq!(build().await, (0, built));
    run_git_script(
        context.path(),
        "cd app; echo three > docs/page; git commit -qam three",
    );
    let (fetched, built) = build().await;
    assert_eq!(fetched, 1);
    assert_eq!(
        script_output(&world, &built.digest, "cat /head/docs/page").await,
        "three\n"
    );

    let local = "cd app; git checkout -qb local; git config -f .gitmodules submodule.lib.url $PWD/../lib; git commit -qam local";
    run_git_script(context.path(), local);
    for (source, expect) in [
        (format!("{app}#nosuch"), "has no branch or tag nosuch"),
        (format!("{app}#main:nosuch"), "has no directory nosuch"),
        (format!("{app}/nosuch"), "cannot fetch git://"),
        (format!("--checksum={first} {app}#main"), "is the commit"),
        (format!("{app}#local"), "transport 'file' not allowed"),
    ] {
        let dockerfile = format!("FROM busybox:test\nADD {source} /");
        let done = run(&world, context.path(), &dockerfile, BuildSpec::default()).await;
        let error = done.result.unwrap_err().to_string();
        assert!(
            error.starts_with("Dockerfile:2: ") && error.contains(expect),
            "{source}: {error}"
        );
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// Builds `dockerfile` and returns the lines that `script` prints in the image.
async fn inspect_build(world: &World, context: &Path, dockerfile: &str, script: &str) -> Vec<String> {
    let built = run(world, context, dockerfile, BuildSpec::default())
        .await
        .result
        .unwrap();
    let text = script_output(world, &built.digest, script).await;
    text.lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_selects_and_places_files_like_buildkit() {
    let world = World::new().await;
    let context = context();
    fs::write(context.path().join("src/deep/d.txt"), "four").unwrap();
    let dockerfile = "FROM busybox:test
RUN mkdir /out && ln -s /out/real /out/link
COPY none* a.txt /out/some/
COPY none* /out/nothing/
COPY --parents **/*.txt /out/any/
COPY --exclude=* --exclude=!*/*.sh src /out/only/
COPY a.txt src/b.txt /out/last
COPY a.txt /out/link
";
    let script = "cd /out; find . ! -type d | sort; find . -name nothing; cat last real";
    let expect = [
        "./any/a.txt",
        "./any/src/b.txt",
        "./any/src/deep/d.txt",
        "./last",
        "./link",
        "./only/deep/c.sh",
        "./real",
        "./some/a.txt",
        "twoone",
    ];
    assert_eq!(
        inspect_build(&world, context.path(), dockerfile, script).await,
        expect
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_keeps_file_types_and_sets_directory_metadata() {
    let world = World::new().await;
    let context = context();
    let dockerfile = "FROM busybox:test AS source
RUN mkdir -p /s/dir && cd /s && chmod 775 dir && echo > a && chmod 4755 a && ln a b && mkfifo pipe && mknod null c 1 3
FROM busybox:test
RUN mkdir -p /app/dir && chmod 700 /app /app/dir
COPY --from=source --chown=33:34 /s /app
COPY --from=source --chmod=750 /s/dir /app/made
USER user:
WORKDIR /app/own
USER unknown
WORKDIR /app/new
USER $UNSET
";
    let script = "cd /app; stat -c '%n %A %u:%g' . dir made own new pipe null; stat -c '%A %h' b";
    let expect = [
        ". drwx------ 0:0",
        "dir drwxrwxr-x 33:34",
        "made drwxr-x--- 0:0",
        "own drwxr-xr-x 1000:0",
        "new drwxr-xr-x 0:0",
        "pipe prw-r--r-- 33:34",
        "null crw-r--r-- 33:34",
        "-rwsr-xr-x 2",
    ];
    assert_eq!(
        inspect_build(&world, context.path(), dockerfile, script).await,
        expect
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mount_parents_leave_no_trace_and_caches_can_be_seeded() {
    let world = World::new().await;
    let context = context();
    let dockerfile = "FROM busybox:test AS seed
RUN mkdir /seed && echo seeded > /seed/file
FROM busybox:test
RUN mkdir -p /out/empty && ln -s /out /link
RUN --mount=type=cache,target=/link/a/b/cache,from=seed,source=/seed --mount=type=tmpfs,target=/out/empty/c/d \
    --mount=target=/out/kept/context cp /out/a/b/cache/file /out/kept/
";
    let lines = inspect_build(
        &world,
        context.path(),
        dockerfile,
        "find /out | sort; cat /out/kept/file",
    )
    .await;
    assert_eq!(
        lines,
        ["/out", "/out/empty", "/out/kept", "/out/kept/file", "seeded"]
    );
}
