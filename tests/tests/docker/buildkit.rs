//! `docker build` and `docker compose build` as they are without any setting: by buildx, which speaks BuildKit's protocol.

use super::{api_command, client, compose_program, docker, inspected, is_unavailable};
use anyhow::{Result, ensure};
use shoal_tests::{Host, script};
use std::{fs, path::PathBuf, process::Output};

const DOCKERFILE: &str = "# syntax=docker/dockerfile:1
FROM busybox:1 AS first
ARG V=1
RUN --mount=type=secret,id=token echo \"v=$V $(cat /run/secrets/token)\" && echo wrong >&2
FROM busybox:1
COPY . /all
COPY --from=first /etc/passwd /copied
RUN ls /all && echo ran
";

/// `docker` with the plugin buildx, in this directory.
fn with_buildx(host: &Host, directory: &str, words: &[&str]) -> Result<Output> {
    let mut command = api_command(host, "env");
    let command = command.args(["--chdir", directory, "docker"]).args(words);
    // The other tests choose the classic builder.
    Ok(command.env_remove("DOCKER_BUILDKIT").output()?)
}

fn install(host: &Host) -> Result<()> {
    let plugins = host.folder().join("docker/cli-plugins");
    fs::create_dir_all(&plugins)?;
    // conda-forge's build does not know its version, which compose asks for.
    let metadata =
        r#"{"SchemaVersion":"0.1.0","Vendor":"Docker Inc.","Version":"v0.34.1","ShortDescription":"Buildx"}"#;
    let program = client("buildx/conda/bin/docker-buildx", "docker-buildx");
    let program = program.canonicalize().unwrap_or(program);
    let text = format!(
        "#!/bin/sh\n[ \"$1\" = docker-cli-plugin-metadata ] && exec echo '{metadata}'\nexec {} \"$@\"\n",
        program.display()
    );
    script(&text, &plugins.join("docker-buildx"))?;
    let compose = compose_program();
    let compose = compose.canonicalize().unwrap_or(compose);
    script(
        &format!("#!/bin/sh\nexec {} \"$@\"\n", compose.display()),
        &plugins.join("docker-compose"),
    )
}

/// A directory with what a Dockerfile copies and what it does not.
fn context(host: &Host) -> Result<PathBuf> {
    let folder = host.folder().join("context");
    fs::create_dir(&folder)?;
    let large = vec![b'x'; 5 << 20];
    for (name, content) in [
        ("Dockerfile", DOCKERFILE.as_bytes()),
        (".dockerignore", b"# not these\nignored\n*.key"),
        ("a", b"one"),
        ("b.key", b"two"),
        ("ignored", b"three"),
        ("large", &large),
        (
            "compose.yaml",
            b"services:\n  web:\n    build: .\n    image: web:1\n    secrets: []\n",
        ),
    ] {
        fs::write(folder.join(name), content)?;
    }
    Ok(folder)
}

#[test]
fn clients_build_without_any_setting() -> Result<()> {
    if is_unavailable("buildx") {
        return Ok(());
    }
    let host = Host::with_busybox("buildkit")?;
    install(&host)?;
    let folder = context(&host)?;
    let token = host.folder().join("token");
    fs::write(&token, "s3cret")?;
    let directory = folder.display().to_string();
    let run = |words: &[&str]| with_buildx(&host, &directory, words);
    let secret = format!("id=token,src={}", token.display());
    let build = [
        "build",
        "-t",
        "app:1",
        "-t",
        "app:2",
        "--secret",
        &secret,
        "--build-arg",
        "V=7",
        "--label",
        "c=d",
        ".",
    ];

    let first = run(&build)?;
    let said = String::from_utf8_lossy(&first.stderr).into_owned();
    ensure!(first.status.success(), "{said}\n{}", host.daemon_log());
    for expect in ["v=7 s3cret", "wrong", "Dockerfile", "large", "ran"] {
        ensure!(said.contains(expect), "{expect} is missing: {said}");
    }
    ensure!(!said.contains("b.key") && !said.contains("ignored"), "{said}");
    let image = inspected(&host, "image", "app:2")?;
    ensure!(image["Config"]["Labels"]["c"] == "d", "{image:#}");
    let files = docker(
        &host,
        &[
            "run",
            "--rm",
            "app:1",
            "sh",
            "-c",
            "cat /all/a; wc -c < /all/large; ls /copied",
        ],
    )?;
    ensure!(files == "one5242880\n/copied\n", "{files}");

    // What a step was shown is in no layer and no history.
    let archive = host.folder().join("saved.tar");
    docker(&host, &["save", "-o", &archive.display().to_string(), "app:1"])?;
    let saved = fs::read(&archive)?;
    ensure!(
        !saved.windows(6).any(|part| part == b"s3cret"),
        "the secret is in the image"
    );

    // Nothing changed: no step is repeated, and the image is the same.
    let again = run(&[&build[..1], &["-q"], &build[1..]].concat())?;
    ensure!(
        String::from_utf8(again.stdout)?.trim() == image["Id"],
        "another image"
    );
    refused(&host, &directory)?;
    composed_and_pruned(&host, &directory)?;
    host.finish()
}

fn composed_and_pruned(host: &Host, directory: &str) -> Result<()> {
    let run = |words: &[&str]| with_buildx(host, directory, words);
    fs::write(format!("{directory}/Dockerfile"), "FROM busybox:1\nCOPY a /a\n")?;
    let composed = run(&["compose", "build"])?;
    ensure!(
        composed.status.success(),
        "{}",
        String::from_utf8_lossy(&composed.stderr)
    );
    let filtered = run(&["builder", "prune", "-f", "--filter", "until=1h"])?;
    ensure!(
        String::from_utf8_lossy(&filtered.stderr).contains("not supported"),
        "{filtered:?}"
    );
    let pruned = run(&["builder", "prune", "-f"])?;
    ensure!(
        String::from_utf8_lossy(&pruned.stdout).contains("sha256:"),
        "{pruned:?}"
    );
    ensure!(
        docker(host, &["run", "--rm", "web:1", "cat", "/a"])? == "one",
        "no image of compose"
    );
    Ok(())
}

fn refused(host: &Host, directory: &str) -> Result<()> {
    fs::write(
        std::path::Path::new(directory).join("Broken"),
        "FROM busybox:1\nRUN exit 3\n",
    )?;
    for (words, expect) in [
        (
            &["-f", "Broken"][..],
            "Broken:2: The command '/bin/sh -c exit 3' returned a non-zero code: 3",
        ),
        (&["-o", "out"], "--output type=local"),
        (
            &["--build-context", "other=."],
            "--build-context other is not supported",
        ),
        (&["-f", "Missing"], "Missing"),
    ] {
        let output = with_buildx(host, directory, &[&["build"], words, &["."]].concat())?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            !output.status.success() && said.contains(expect),
            "{words:?}: {said}"
        );
    }
    Ok(())
}
