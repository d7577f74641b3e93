//! `docker build` and `docker compose build` with default settings, which use buildx and the BuildKit
//! protocol.

use super::{api_command, docker, inspected};
use anyhow::{Result, ensure};
use shoal_tests::{Host, install_docker_plugins};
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

/// Runs `docker` with the buildx plugin in this directory.
fn with_buildx(host: &Host, directory: &str, args: &[&str]) -> Result<Output> {
    let mut command = api_command(host, "env");
    let command = command.args(["--chdir", directory, "docker"]).args(args);
    // The other tests select the classic builder through this variable.
    Ok(command.env_remove("DOCKER_BUILDKIT").output()?)
}

/// Creates a build context with included and ignored files.
fn context(host: &Host) -> Result<PathBuf> {
    let dir = host.dir().join("context");
    fs::create_dir(&dir)?;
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
        fs::write(dir.join(name), content)?;
    }
    Ok(dir)
}

#[test]
fn clients_build_with_default_settings() -> Result<()> {
    if shoal_tests::skips_without("buildx")? {
        return Ok(());
    }
    let host = Host::with_busybox("buildkit")?;
    install_docker_plugins(&host)?;
    let dir = context(&host)?;
    let token = host.dir().join("token");
    fs::write(&token, "s3cret")?;
    let directory = dir.display().to_string();
    let run = |args: &[&str]| with_buildx(&host, &directory, args);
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
    let stderr = String::from_utf8_lossy(&first.stderr).into_owned();
    ensure!(first.status.success(), "{stderr}\n{}", host.daemon_log());
    for expect in ["v=7 s3cret", "wrong", "Dockerfile", "large", "ran"] {
        ensure!(stderr.contains(expect), "{expect} is missing: {stderr}");
    }
    ensure!(
        !stderr.contains("b.key") && !stderr.contains("ignored"),
        "{stderr}"
    );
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

    // The secret appears in no layer and no history entry.
    let archive = host.dir().join("saved.tar");
    docker(&host, &["save", "-o", &archive.display().to_string(), "app:1"])?;
    let saved = fs::read(&archive)?;
    ensure!(
        !saved.windows(6).any(|part| part == b"s3cret"),
        "the secret is in the image"
    );

    // An unchanged build is fully cached and yields the same image.
    let again = run(&[&build[..1], &["-q"], &build[1..]].concat())?;
    ensure!(
        String::from_utf8(again.stdout)?.trim() == image["Id"],
        "the image id changed"
    );
    check_errors(&host, &directory)?;
    check_named_contexts_and_outputs(&host, &directory)?;
    check_compose_and_prune(&host, &directory)?;
    host.finish()
}

fn check_compose_and_prune(host: &Host, directory: &str) -> Result<()> {
    let run = |args: &[&str]| with_buildx(host, directory, args);
    fs::write(format!("{directory}/Dockerfile"), "FROM busybox:1\nCOPY a /a\n")?;
    let composed = run(&["compose", "build"])?;
    ensure!(
        composed.status.success(),
        "{}",
        String::from_utf8_lossy(&composed.stderr)
    );
    let filtered = run(&["builder", "prune", "-f", "--filter", "until=1h"])?;
    ensure!(
        filtered.status.success() && !String::from_utf8_lossy(&filtered.stdout).contains("sha256:"),
        "{filtered:?}"
    );
    let pruned = run(&["builder", "prune", "-f"])?;
    ensure!(
        String::from_utf8_lossy(&pruned.stdout).contains("sha256:"),
        "{pruned:?}"
    );
    ensure!(
        docker(host, &["run", "--rm", "web:1", "cat", "/a"])? == "one",
        "compose did not build the image"
    );
    Ok(())
}

fn check_named_contexts_and_outputs(host: &Host, directory: &str) -> Result<()> {
    let other = host.dir().join("other");
    fs::create_dir(&other)?;
    fs::write(other.join("file"), "named")?;
    let dockerfile = "FROM base AS work\nRUN --mount=from=other,target=/other cp /other/file /copy\n\
        FROM other\nCOPY --from=work /copy /deep/\nCOPY large /\n";
    fs::write(format!("{directory}/Named"), dockerfile)?;
    let out = host.dir().join("out");
    let archive = host.dir().join("out.tar");
    for output in [
        format!("type=local,dest={}", out.display()),
        format!("type=tar,dest={}", archive.display()),
    ] {
        let line = format!(
            "build -f Named --build-context other={} --build-context base=docker-image://busybox:1 -o {output} .",
            other.display()
        );
        let built = with_buildx(host, directory, &line.split(' ').collect::<Vec<_>>())?;
        ensure!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
    }
    ensure!(fs::read(out.join("deep/copy"))? == b"named" && fs::read(out.join("large"))?.len() == 5 << 20);
    let listed = host.run("tar", &format!("-tf {}", archive.display()))?;
    ensure!(
        listed
            .split_whitespace()
            .eq(["deep", "deep/copy", "file", "large"]),
        "{listed}"
    );
    Ok(())
}

fn check_errors(host: &Host, directory: &str) -> Result<()> {
    fs::write(
        std::path::Path::new(directory).join("Broken"),
        "FROM busybox:1\nRUN exit 3\n",
    )?;
    for (args, expect) in [
        (
            &["-f", "Broken"][..],
            "Broken:2: The command '/bin/sh -c exit 3' returned a non-zero code: 3",
        ),
        (&["--cgroup-parent", "other"], "--cgroup-parent is not supported"),
        (&["-f", "Missing"], "Missing"),
    ] {
        let output = with_buildx(host, directory, &[&["build"], args, &["."]].concat())?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            !output.status.success() && stderr.contains(expect),
            "{args:?}: {stderr}"
        );
    }
    Ok(())
}
