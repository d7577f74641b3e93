//! Configures the DRBD resource, and answers its fence handler.
//!
//! `drbdadm` registers a resource's own file for the kernel's calls. Nothing is in `/etc`, so drbd-utils' unit starts no mirror.

use crate::{
    Resource,
    programs::{check_host, run, unless_missing},
};
use shoal_core::{
    data::mirror::protocol::{Action, Disk},
    model::Mirror,
};
use std::{
    fs,
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    time::Duration,
};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A handler that has not resumed I/O by then has died.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(15);
/// The new name of the file that DRBD creates before a resynchronisation, so that a later one is not forgotten with it.
const SEEN_RESYNC: &str = "resynced.seen";

impl Resource {
    /// Writes the resource's file. One of the addresses must be the host's.
    pub fn configure(&self, mirror: &Mirror, [one, two]: [IpAddr; 2]) -> io::Result<()> {
        let dir = self.run_dir();
        let [metadata, image] = self.loops();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir.join("questions"))?;
        let values = [
            ("NAME", self.name()),
            ("MINOR", self.minor().to_string()),
            ("IMAGE", image),
            ("METADATA", metadata),
            ("ONE", one.to_string()),
            ("TWO", two.to_string()),
            ("DIR", dir.display().to_string()),
            ("TERM", format!("{}-{}", mirror.id, mirror.term)),
        ];
        let text = values
            .iter()
            .fold(include_str!("resource.conf").to_owned(), |text, (key, value)| {
                text.replace(&format!("@{key}@"), value)
            });
        for (name, text) in [("fence.sh", include_str!("fence.sh")), ("drbd.conf", &text)] {
            fs::write(dir.join("new"), text)?;
            fs::rename(dir.join("new"), dir.join(name))?;
        }
        Ok(())
    }

    /// Returns the term of the last `Action::Connect`.
    pub fn term(&self) -> Option<u64> {
        fs::read_to_string(self.run_dir().join("term")).ok()?.parse().ok()
    }

    /// Returns `Observation::has_resynced`. Call it after `status`.
    pub fn has_resynced(&self) -> io::Result<bool> {
        let seen = self.run_dir().join(SEEN_RESYNC);
        unless_missing(fs::rename(self.run_dir().join("resynced"), &seen))?;
        seen.try_exists()
    }

    /// Carries out an action. Before `Detach` and `Down`, the caller kills the containers.
    pub async fn execute(&self, action: Action, mirror: &Mirror, is_standby: bool) -> io::Result<()> {
        let minor = self.minor().to_string();
        let device = self.status()?.map(|it| it.device);
        match action {
            Action::Attach => self.attach(mirror.size, is_standby || !mirror.has_data()).await,
            Action::Connect => {
                fs::write(self.run_dir().join("term"), mirror.term.to_string())?;
                self.admin(if is_standby && mirror.is_deposed {
                    &["connect", "--discard-my-data"]
                } else {
                    &["connect"]
                })
                .await
            }
            Action::Disconnect => self.admin(&["disconnect", "--force"]).await,
            Action::Initialize => self.admin(&["new-current-uuid", "--clear-bitmap"]).await,
            // Only a user's recovery activates an outdated disk.
            Action::Activate
                if mirror.standby.is_none() && device.is_some_and(|it| it.disk == Disk::Outdated) =>
            {
                self.answering(self.admin(&["primary", "--force"])).await
            }
            Action::Activate => self.answering(run("drbdsetup", ["primary", &minor])).await,
            Action::Continue => match timeout(HANDLER_TIMEOUT, self.answering(self.resumed())).await {
                Ok(result) => result,
                Err(_elapsed) => run("drbdsetup", ["resume-io", &minor]).await,
            },
            Action::Demote => run("drbdsetup", ["secondary", &minor]).await,
            Action::ForgetResync => unless_missing(fs::remove_file(self.run_dir().join(SEEN_RESYNC))),
            Action::Detach => run("drbdsetup", ["detach", &minor, "--force"]).await,
            Action::Down => {
                if device.is_some_and(|it| it.is_suspended && it.disk == Disk::Diskless) {
                    run("drbdsetup", ["resume-io", &minor]).await?;
                }
                self.unmount().await?;
                if self.allocated() > 0 || device.is_some() {
                    run("drbdsetup", ["down", &self.name()]).await?;
                }
                self.release_loops().await?;
                unless_missing(fs::remove_dir_all(self.run_dir()))
            }
        }
    }

    /// Extends the device over both nodes' new blocks, which are zeros.
    pub async fn resize(&self) -> io::Result<()> {
        run(
            "drbdsetup",
            ["resize", &self.minor().to_string(), "--assume-clean"],
        )
        .await
    }

    /// Ends the handlers that a reconnect has made obsolete.
    pub fn dismiss_handlers(&self) -> io::Result<()> {
        let questions = self.questions();
        if !questions.is_empty() && self.status()?.is_none_or(|it| !it.device.is_suspended) {
            questions
                .into_iter()
                .try_for_each(|it| unless_missing(fs::remove_file(it)))?;
        }
        Ok(())
    }

    async fn attach(&self, size: u64, may_create: bool) -> io::Result<()> {
        check_host().await.map_err(io::Error::other)?;
        let marker = self.dir.join("created");
        let image = tokio::fs::metadata(self.image()).await.ok();
        let is_complete =
            image.is_some() && marker.exists() && self.dir.join("metadata").exists() && !self.is_deleted();
        let existing = if is_complete { image } else { None };
        if existing.is_none() {
            if !may_create {
                return Err(io::Error::other(format!(
                    "the files in {} are missing",
                    self.dir.display()
                )));
            }
            unless_missing(tokio::fs::remove_file(&marker).await)?;
            self.release_loops().await?;
        }
        self.allocate(existing.as_ref().map_or(size, fs::Metadata::len))
            .await?;
        if existing.is_none() {
            self.admin(&["create-md", "--force"]).await?;
            tokio::fs::write(marker, "").await?;
            tokio::fs::File::open(&self.dir).await?.sync_all().await?;
        }
        self.admin(&["new-resource"]).await?;
        self.admin(&["new-minor"]).await?;
        self.admin(&["attach"]).await
    }

    async fn resumed(&self) -> io::Result<()> {
        while self.status()?.is_some_and(|it| it.device.is_suspended) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Lets every handler succeed until the work ends. The cluster has agreed, and only this node's next step can undo that.
    async fn answering(&self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let mut work = std::pin::pin!(work);
        loop {
            for question in self.questions() {
                unless_missing(
                    fs::File::options()
                        .write(true)
                        .open(question)
                        .and_then(|mut it| it.write_all(b"7")),
                )?;
            }
            if let Ok(result) = timeout(POLL_INTERVAL, &mut work).await {
                return result;
            }
        }
    }

    fn questions(&self) -> Vec<PathBuf> {
        fs::read_dir(self.run_dir().join("questions"))
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path())
            .collect()
    }

    fn name(&self) -> String {
        format!("shoal-{}", self.number)
    }

    async fn admin(&self, words: &[&str]) -> io::Result<()> {
        run(
            "drbdadm",
            [
                &["-c", &self.run_dir().join("drbd.conf").to_string_lossy()],
                words,
                &[&self.name()],
            ]
            .concat(),
        )
        .await
    }
}
