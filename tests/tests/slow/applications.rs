//! Runs the real applications of `compose-examples/` on three managers, from a remote client.
//!
//! Each test writes data, deploys an update, cuts the power of all hosts and reads the data back. The images come from
//! `cargo xtask image --all`.

mod alembic;
mod etcd;
pub(crate) mod laptop;
mod sqlite;
mod wordpress;

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, cluster, dist, finish, is_running, text, wait_nodes};
use std::{collections::BTreeSet, process::Output, time::Duration};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compose-examples");

/// The hosts' addresses.
const ADDRESSES: [&str; 3] = ["198.51.100.11", "198.51.100.12", "198.51.100.13"];

/// Timeout for an application to start, which includes a database's crash recovery.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// A cluster, and a laptop that has a copy of one example.
struct Deployment {
    /// The name of both the example and its stack.
    example: &'static str,
    hosts: Vec<Host>,
    laptop: Host,
    _lan: Lan,
}

impl Deployment {
    /// Creates the cluster, loads these images into the first host from the laptop, and deploys the example. Each edit has a
    /// file, a text in it and its replacement.
    fn start(example: &'static str, images: &[&str], edits: &[[&str; 3]]) -> Result<Self> {
        let lan = Lan::new()?;
        let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
        let laptop = lan.client("laptop")?;
        let context = hosts[0].shoal(&["cluster", "client-cert", "--name", "me"])?;
        laptop.write_file("/srv/prod.toml", context)?;
        laptop.shoal(&["context", "import", "prod", "/srv/prod.toml"])?;
        laptop.run("cp", &format!("-r {EXAMPLES}/{example} /srv"))?;
        let deployment = Self {
            example,
            hosts,
            laptop,
            _lan: lan,
        };
        for image in images {
            let archive = dist().join(format!("{image}.tar")).canonicalize();
            let archive =
                archive.with_context(|| format!("{image}.tar is missing: run `cargo xtask image --all`"))?;
            deployment.shoal(&["image", "load", "--input", &archive.display().to_string()])?;
        }
        for [file, old, new] in edits {
            deployment.edit(file, old, new)?;
        }
        deployment.deploy()?;
        Ok(deployment)
    }

    /// Runs `shoal` on the laptop, which must succeed, and returns its stdout.
    fn shoal(&self, args: &[&str]) -> Result<String> {
        self.laptop.shoal(&[&["--context", "prod"], args].concat())
    }

    /// Runs a command in the task of a service.
    fn exec(&self, service: &str, command: &[&str]) -> Result<String> {
        let task = format!("{}_{service}.1", self.example);
        self.shoal(&[&["exec", &task], command].concat())
    }

    /// Runs curl on the laptop, which reaches every name at `address`. The arguments are separated by spaces.
    fn curl(&self, address: &str, args: &str) -> Result<String> {
        let options = "--silent --show-error --fail --max-time 60 --noproxy *";
        self.laptop
            .run("curl", &format!("{options} --connect-to ::{address}: {args}"))
    }

    /// Returns the laptop's path of a file in the example.
    fn path(&self, file: &str) -> String {
        format!("/srv/{}/{file}", self.example)
    }

    /// Replaces text in a file of the example.
    fn edit(&self, file: &str, old: &str, new: &str) -> Result<()> {
        let content = self.laptop.read_file(self.path(file))?;
        ensure!(content.contains(old), "{file} does not contain {old:?}");
        self.laptop.write_file(self.path(file), content.replace(old, new))
    }

    /// Deploys the example, which must converge without a warning.
    fn deploy(&self) -> Result<()> {
        let output = self.try_deploy()?;
        ensure!(
            output.status.success(),
            "the deploy failed:\n{}",
            printed(&output)
        );
        Ok(())
    }

    /// Deploys the example, which must fail and print `reason`.
    fn deploy_fails(&self, reason: &str) -> Result<()> {
        let output = self.try_deploy()?;
        let status = output.status;
        let printed = printed(&output);
        ensure!(
            status.code() == Some(1) && printed.contains(reason),
            "expected a failure with {reason:?}, found {status}:\n{printed}"
        );
        Ok(())
    }

    fn try_deploy(&self) -> Result<Output> {
        let file = self.path("compose.yaml");
        let args = ["--context", "prod", "stack", "deploy", "--strict", "-c", &file];
        self.laptop.shoal_output(&args)
    }

    /// Returns one column of `service ps` for the running tasks of a service.
    fn running(&self, service: &str, column: &str) -> Result<BTreeSet<String>> {
        let tasks = self.hosts[0].tasks(&format!("{}_{service}", self.example))?;
        let running = tasks.iter().filter(|task| is_running(task));
        Ok(running.map(|task| text(task, column)).collect())
    }

    /// Cuts the power of all hosts, then boots them.
    fn power_cycle(&mut self) -> Result<()> {
        self.hosts.iter_mut().try_for_each(Host::power_off)?;
        self.hosts.iter_mut().try_for_each(Host::spawn_daemon)?;
        wait_nodes(&self.hosts[0], self.hosts.len()).map(drop)
    }

    fn finish(self) -> Result<()> {
        self.laptop.finish_bare()?;
        finish(self.hosts)
    }
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
