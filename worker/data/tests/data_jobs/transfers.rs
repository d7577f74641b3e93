//! Copies of directories from a `Send` job to a `Receive` job.

use crate::{
    backups::{churn, while_churning},
    files::{MIB, SmallDisk, describe, expect_tree, noise, overwrite, populate, settle, temporary},
    store::{PROGRAM, fails},
};
use anyhow::Result;
use serde_json::json;
use shoal_tests::DataJob;
use std::{
    fs::{self, File},
    io,
    net::Shutdown,
    os::unix::{fs::MetadataExt, net::UnixStream},
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// Two jobs and a relay between them.
struct Transfer {
    sender: DataJob,
    receiver: DataJob,
    sockets: [UnixStream; 2],
    bytes_sent: Arc<AtomicUsize>,
}

impl Transfer {
    fn start(from: &[&Path], to: &[&Path]) -> Result<Self> {
        let start = |job| -> Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            Ok((
                DataJob::start_transfer(Command::new(PROGRAM), &job, theirs)?,
                ours,
            ))
        };
        let (sender, up) = start(json!({"Send": {"dirs": from}}))?;
        let (receiver, down) = start(json!({"Receive": {"dirs": to}}))?;
        let bytes_sent = Arc::default();
        relay(up.try_clone()?, down.try_clone()?, Arc::clone(&bytes_sent));
        relay(down.try_clone()?, up.try_clone()?, Arc::default());
        Ok(Self {
            sender,
            receiver,
            sockets: [up, down],
            bytes_sent,
        })
    }

    fn finish(&mut self) -> Result<()> {
        self.sender.quiesce()?;
        self.sender.expect("Done")?;
        self.receiver.expect("Done").map(drop)
    }
}

fn relay(mut from: UnixStream, mut to: UnixStream, count: Arc<AtomicUsize>) {
    thread::spawn(move || {
        let mut buffer = vec![0; MIB];
        while let Ok(length @ 1..) = io::Read::read(&mut from, &mut buffer) {
            count.fetch_add(length, Ordering::Relaxed);
            if io::Write::write_all(&mut to, &buffer[..length]).is_err() {
                return;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
}

#[test]
fn the_final_pass_reads_changed_files_and_sends_changed_blocks() -> Result<()> {
    let dir = temporary()?;
    let [from, to, other, other_to] = ["from", "to", "other", "other-to"].map(|name| dir.path().join(name));
    populate(&from)?;
    fs::create_dir(&other)?;
    for (seed, name, size) in [(1, "cold", 20 * MIB), (2, "hot", 10 * MIB), (3, "wal-1", MIB)] {
        fs::write(other.join(name), noise(seed, size))?;
    }
    settle()?;
    let mut transfer = Transfer::start(&[&from, &other], &[&to, &other_to])?;
    assert_eq!(transfer.sender.expect("Ready")?["remaining"], 0);
    let read = transfer.sender.bytes_read()?;
    let sent = transfer.bytes_sent.load(Ordering::Relaxed);
    overwrite(&other.join("hot"), 9 * MIB, b"changed")?;
    overwrite(&other.join("hot"), MIB, &vec![0; MIB])?;
    fs::rename(other.join("wal-1"), other.join("wal-2"))?;
    rustix::fs::removexattr(from.join("big"), "user.long")?;
    transfer.finish()?;
    assert!(transfer.sender.bytes_read()? - read < 12 * MIB as u64);
    assert!(transfer.bytes_sent.load(Ordering::Relaxed) - sent < 70_000);
    assert!(fs::metadata(to.join("sparse"))?.blocks() < 1000);
    expect_tree(&to, &describe(&from)?)?;
    expect_tree(&other_to, &describe(&other)?)
}

#[test]
fn the_copy_is_exact_after_any_changes() -> Result<()> {
    let dir = temporary()?;
    let _disk = SmallDisk::mount(dir.path().join("disk"), "64m")?;
    let from = dir.path().join("disk/from");
    fs::create_dir(&from)?;
    for run in 0..60 {
        let to = dir.path().join("disk/to");
        let mut transfer = while_churning(&from, || {
            let mut transfer = Transfer::start(&[&from], &[&to])?;
            transfer.sender.expect("Ready").map(|_| transfer)
        })?;
        (0..30).for_each(|step| churn(&from, 1_000_000 + run * 30 + step));
        transfer.finish()?;
        expect_tree(&to, &describe(&from)?)?;
        fs::remove_dir_all(to)?;
    }
    Ok(())
}

#[test]
fn a_huge_sparse_file_costs_only_its_data() -> Result<()> {
    let dir = temporary()?;
    let from = dir.path().join("from");
    let to = dir.path().join("to");
    fs::create_dir(&from)?;
    File::create(from.join("disk"))?.set_len(1 << 40)?;
    overwrite(&from.join("disk"), 1 << 39, b"island")?;
    let mut transfer = Transfer::start(&[&from], &[&to])?;
    transfer.sender.expect("Ready")?;
    transfer.finish()?;
    let copy = File::open(to.join("disk"))?;
    let mut island = [0; 6];
    std::os::unix::fs::FileExt::read_exact_at(&copy, &mut island, 1 << 39)?;
    assert_eq!((copy.metadata()?.len(), &island), (1 << 40, b"island"));
    Ok(())
}

#[test]
fn a_cut_stream_or_a_full_disk_fails_both_sides() -> Result<()> {
    let dir = temporary()?;
    let _disk = SmallDisk::mount(dir.path().join("small"), "1m")?;
    let from = dir.path().join("from");
    let to = dir.path().join("small/to");
    fs::create_dir(&from)?;
    let mut transfer = Transfer::start(&[&from], &[&to])?;
    transfer.sender.expect("Ready")?;
    transfer
        .sockets
        .iter()
        .for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    fails(transfer.sender.expect("Done"), "was cut")?;
    fails(transfer.receiver.expect("Done"), "was cut")?;

    fs::write(from.join("file"), noise(1, 8 * MIB))?;
    for (targets, message) in [
        (&[&*to][..], "no room for the copy: expected 9 MB"),
        (&[], "expected 0 directories"),
    ] {
        let mut transfer = Transfer::start(&[&from], targets)?;
        fails(transfer.receiver.expect("Done"), message)?;
        fails(transfer.sender.expect("Ready"), message)?;
        assert!(!to.exists());
    }
    Ok(())
}
