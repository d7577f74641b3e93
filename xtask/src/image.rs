//! `cargo xtask image`: builds the example images, in the format of `docker save`.
//!
//! The demo image contains one static program from this tree. The other images use programs from Debian's packages.
//! No registry is needed, and the archives are reproducible.

use crate::{arch::Arch, build::build_hello, command::root};
use anyhow::{Context, Result};
use clap::Args;
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
};

mod applications;
mod archive;
mod debian;
mod postgres;

pub(crate) use archive::{Layer, saved_image};

/// Debian's busybox is one static program that selects an applet by `argv[0]`.
const BUSYBOX: &str = "bin/busybox";

/// The applets used by the example's page, and some for exploring its container.
const APPLETS: [&str; 21] = [
    "sh", "cat", "env", "head", "hostname", "httpd", "ip", "ls", "nc", "netstat", "nslookup", "ping", "ps",
    "printf", "sed", "sleep", "stty", "tr", "true", "vi", "wget",
];

#[derive(Args, Default)]
pub(crate) struct ImageArgs {
    /// Also build WordPress, MariaDB, etcd and Python, which only the slow tests use.
    #[arg(long)]
    pub(crate) all: bool,
    /// Build only the web server and Redis, which `make demo` uses.
    #[arg(long, conflicts_with = "all")]
    pub(crate) demo: bool,
}

/// Builds the images, and returns their archives.
pub(crate) fn run(args: &ImageArgs) -> Result<Vec<PathBuf>> {
    let mut archives = vec![
        save("web.tar", "shoal-example/web:1", Arch::HOST, web()?)?,
        save("redis.tar", "shoal-example/redis:1", Arch::HOST, redis()?)?,
    ];
    if !args.demo {
        archives.push(demo(Arch::HOST)?);
        archives.push(save(
            "postgres.tar",
            "shoal-example/postgres:1",
            Arch::HOST,
            postgres::build()?,
        )?);
    }
    if args.all {
        archives.extend(applications::save_all()?);
    }
    Ok(archives)
}

/// Builds only the image of `make demo-dev`, and returns its archive.
pub(crate) fn demo(arch: Arch) -> Result<PathBuf> {
    let name = match arch {
        Arch::HOST => "hello.tar".to_owned(),
        _ => format!("hello-{}.tar", arch.name()),
    };
    save(&name, "hello:1", arch, hello(arch)?)
}

fn save(name: &str, reference: &str, arch: Arch, (config, layer): (Value, Layer)) -> Result<PathBuf> {
    let dir = root().join("target/dist");
    fs::create_dir_all(&dir)?;
    let path = dir.join(name);
    fs::write(&path, saved_image(reference, arch, &config, &[layer])?)
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("{}", path.display());
    Ok(path)
}

/// The demo image, which contains only its program.
fn hello(arch: Arch) -> Result<(Value, Layer)> {
    let mut layer = Layer::default();
    layer.file("hello", 0o755, read(&build_hello(arch)?)?);
    let config = json!({ "Entrypoint": ["/hello"], "Cmd": ["about"], "Env": ["PATH=/"] });
    Ok((config, layer))
}

/// A web server whose page counts visits.
fn web() -> Result<(Value, Layer)> {
    let mut layer = Layer::default();
    accounts(&mut layer);
    let package = debian::unpacked("busybox-static")?;
    layer.file(BUSYBOX, 0o755, read(&package.join(BUSYBOX))?);
    for applet in APPLETS {
        layer.symlink(&format!("bin/{applet}"), "busybox");
    }
    let page = root().join("compose-examples/web-and-redis/web/index.cgi");
    layer.file("www/cgi-bin/index.cgi", 0o755, read(&page)?);
    let config = json!({
        "Cmd": ["httpd", "-f", "-p", "80", "-h", "/www"],
        "Env": ["PATH=/bin"],
        "ExposedPorts": { "80/tcp": {} },
        // Stop with SIGKILL: as PID 1 the server would ignore SIGTERM, and it has no state to save.
        "StopSignal": "SIGKILL",
    });
    Ok((config, layer))
}

/// Redis, which stores the visit counter.
fn redis() -> Result<(Value, Layer)> {
    let mut layer = Layer::default();
    accounts(&mut layer);
    layer.dir("data");
    let package = debian::unpacked("redis-tools")?;
    for program in ["usr/bin/redis-check-rdb", "usr/bin/redis-cli"] {
        debian::add_program(&mut layer, &package, program)?;
    }
    // `redis-server` and `redis-check-rdb` are the same binary, which selects its mode by `argv[0]`.
    layer.symlink("usr/bin/redis-server", "redis-check-rdb");
    let config = json!({
        "Entrypoint": ["redis-server"],
        // No authentication: the network controls who can reach it.
        "Cmd": ["--protected-mode", "no", "--dir", "/data"],
        "Env": ["PATH=/usr/bin"],
        "ExposedPorts": { "6379/tcp": {} },
        "WorkingDir": "/data",
    });
    Ok((config, layer))
}

fn accounts(layer: &mut Layer) {
    layer.file("etc/passwd", 0o644, b"root:x:0:0:root:/:/bin/sh\n".to_vec());
    layer.file("etc/group", 0o644, b"root:x:0:\n".to_vec());
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
