//! Deploys `compose-examples/` on three hosts.
//!
//! Every example gets a dry run (`stack deploy --plan`). `hello`, `web-and-redis`, `automation` and `batch` are
//! also run, because their images can be built from this tree or from Debian packages. The slow tests run
//! `wordpress`, `etcd` and `alembic`.

use super::{cluster, finish, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, dist, until};
use std::fs;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compose-examples");

/// The examples' published port on each host.
const ADDRESSES: [&str; 3] = ["198.51.100.11:8080", "198.51.100.12:8080", "198.51.100.13:8080"];

/// Stand-in for Docker Hub's Redis image, built from Debian's redis and busybox.
const REDIS: &str = r#"
FROM shoal-example/redis:1
COPY --from=busybox:1 /bin /bin
ENV PATH=/usr/bin:/bin
ENTRYPOINT []
CMD ["redis-server", "--protected-mode", "no"]
"#;

#[test]
fn the_examples_run_on_three_hosts() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let manager = &hosts[0];
    // A dry run builds and resolves images, so those of the slow tests need stand-ins.
    for name in ["etcd", "mariadb", "postgres", "python", "wordpress"] {
        manager.shoal(&["image", "tag", "busybox:1", &format!("shoal-example/{name}:1")])?;
    }
    for entry in fs::read_dir(EXAMPLES)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            deploy(
                manager,
                &entry.file_name().to_string_lossy(),
                &["--plan", "--resolve-image=never"],
            )?;
        }
    }
    for archive in ["hello.tar", "web.tar", "redis.tar"] {
        let path = dist().join(archive).display().to_string();
        manager
            .shoal(&["image", "load", "--input", &path])
            .context("`cargo xtask image` makes it")?;
    }
    hello(&lan, manager)?;
    web_and_redis(&lan, manager)?;
    batch(manager)?;
    deploy(manager, "automation", &[])?;
    manager.shoal(&["job", "run", "automation_reset"])?;
    ensure!(manager.shoal(&["job", "logs", "automation_reset"])? == "OK\n");
    finish(hosts)
}

fn deploy(manager: &Host, example: &str, flags: &[&str]) -> Result<String> {
    let file = format!("{EXAMPLES}/{example}/compose.yaml");
    manager.shoal(&[&["stack", "deploy", "-q", "--strict", "-c", &file], flags].concat())
}

fn hello(lan: &Lan, manager: &Host) -> Result<()> {
    deploy(manager, "hello", &[])?;
    ensure!(
        spread(manager, "hello_worker", 2)?.len() == 2,
        "the workers share a host"
    );
    for address in ADDRESSES {
        until("the port to be published", WAIT_TIMEOUT, || lan.net.get(address))?;
    }
    manager
        .shoal(&["stack", "rm", "--detach=false", "hello"])
        .map(drop)
}

fn web_and_redis(lan: &Lan, manager: &Host) -> Result<()> {
    deploy(manager, "web-and-redis", &[])?;
    ensure!(
        spread(manager, "web-and-redis_web", 2)?.len() == 2,
        "the pages share a host"
    );
    let mut last = 0;
    for address in ADDRESSES {
        let count: u32 = until("the page to reach redis", WAIT_TIMEOUT, || {
            let page = lan.net.get(address)?;
            let count = page
                .strip_prefix("Visit ")
                .and_then(|rest| rest.split(',').next());
            Ok(count.with_context(|| page.clone())?.parse()?)
        })?;
        ensure!(count > last, "{address} counts {count} after {last}");
        last = count;
    }
    Ok(())
}

fn batch(manager: &Host) -> Result<()> {
    let context = manager.dir().join("redis");
    fs::create_dir(&context)?;
    fs::write(context.join("Dockerfile"), REDIS)?;
    manager.shoal(&[
        "build",
        "-q",
        "-t",
        "redis:8-alpine",
        &context.display().to_string(),
    ])?;
    deploy(manager, "batch", &[])?;
    let sum = manager.shoal(&["service", "logs", "--raw", "batch_sum"])?;
    ensure!(sum == "5050\n", "{sum}");
    Ok(())
}
