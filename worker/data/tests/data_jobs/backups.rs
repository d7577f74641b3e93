//! Backups and restores that succeed.

use crate::{
    files::{MIB, SmallDisk, describe, expect_tree, noise, overwrite, populate, settle},
    store::{REPOSITORY, Store, backups, capture, fails},
};
use anyhow::{Context, Result, ensure};
use shoal_core::model::{Backup, Chunking, ClusterId, IdGen, Lineage, WallTime};
use shoal_data_protocol::Job;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

#[test]
fn shoal_and_restic_restore_every_kind_of_entry() -> Result<()> {
    let store = Store::folder()?;
    populate(&store.path("volume"))?;
    let mut expected = describe(&store.path("volume"))?;
    let backup = capture(&mut store.prepare_backup()?)?;
    assert_eq!((backup.host.as_str(), backup.generation), ("one", 1));
    assert_eq!(store.list()?, std::slice::from_ref(&backup));
    let restored = store.restore(&backup, "restored")?;
    expect_tree(&restored, &expected)?;
    assert!(fs::metadata(restored.join("sparse"))?.blocks() < 1000);
    store.check()?;
    store.restic().check()?;
    store.restic().restore(&backup.id, &store.path("restic"))?;
    let restored = store.path("restic/_data");
    if shoal_tests::skips_without("recent-restic")? {
        // restic 0.14 restores neither a symlink's extended attributes nor a target that is not UTF-8.
        let link = describe(&restored)?.remove_entry(Path::new("dangling"));
        expected.extend([link.context("the symlink is missing")?]);
    }
    expect_tree(&restored, &expected)
}

#[test]
fn an_incremental_backup_reads_changed_files_and_uploads_changed_blocks() -> Result<()> {
    let store = Store::folder()?;
    let cold = store.path("volume/cold");
    let hot = store.path("volume/hot");
    fs::write(&cold, noise(1, 6 * MIB))?;
    fs::write(&hot, noise(2, MIB))?;
    settle()?;
    let first = capture(&mut store.prepare_backup()?)?;
    assert!(
        first.size == 7 * MIB as u64 && first.added > first.size,
        "{first:?}"
    );
    // The change keeps the size and the mtime.
    let mtime = hot.metadata()?.modified()?;
    overwrite(&hot, 100_000, b"changed")?;
    fs::File::open(&hot)?.set_modified(mtime)?;
    let mut job = store.prepare_backup()?;
    let second = capture(&mut job)?;
    assert!(job.bytes_read()? < 6 * MIB as u64, "{}", job.bytes_read()?);
    assert!(second.added < 80_000, "{second:?}");
    expect_tree(
        &store.restore(&second, "restored")?,
        &describe(&store.path("volume"))?,
    )
}

#[test]
fn several_sources_are_saved_as_they_were_when_quiesced() -> Result<()> {
    let store = Store::folder()?;
    let volume = store.path("volume");
    let other = store.path("other");
    populate(&volume)?;
    fs::create_dir(&other)?;
    fs::write(other.join("log"), "first")?;
    settle()?;
    let mut spec = store.job(true)?;
    spec.sources.push(spec.sources[0].clone());
    spec.sources[1].dir.clone_from(&other);
    spec.sources[1].chunking = Chunking::Content;
    spec.sources[1].repository = store.repository("volumes/other");
    let mut job = store.start(&Job::Backup(spec))?;
    assert_eq!(job.expect("Ready")?["remaining"], 0);
    assert_eq!(store.snapshot_files()?, 0);
    overwrite(&volume.join("big"), 70_000, b"before the instant")?;
    fs::rename(volume.join("sub"), volume.join("moved"))?;
    fs::remove_file(volume.join("program"))?;
    fs::write(other.join("log"), "second")?;
    let expected = describe(&volume)?;
    let before = SystemTime::now();
    job.quiesce()?;
    job.expect("Captured")?;
    let instant = before.duration_since(UNIX_EPOCH)?.as_nanos()..UNIX_EPOCH.elapsed()?.as_nanos();
    fs::write(other.join("log"), "too late")?;
    fs::remove_dir_all(&volume)?;
    let results = backups(&mut job)?;
    assert!(results[0].time == results[1].time && instant.contains(&results[0].time.0.try_into()?));
    assert_eq!((store.snapshot_files()?, results[1].size), (1, 6));
    expect_tree(&store.restore(&results[0], "restored")?, &expected)
}

/// A process that keeps a file mapped, and stores one byte in it on request.
struct Mapper(Child);

impl Mapper {
    fn start(path: &Path) -> Result<Self> {
        let script = "import mmap, sys\nfile = open(sys.argv[1], 'r+b')\nmemory = mmap.mmap(file.fileno(), 0)\n\
                      for line in sys.stdin:\n memory[0] = ord(line[0])\n print(flush=True)";
        let mut python = Command::new("python3");
        python
            .args(["-c", script])
            .arg(path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Ok(Self(python.spawn()?))
    }

    fn store(&mut self, byte: char) -> Result<()> {
        writeln!(self.0.stdin.as_mut().context("no input")?, "{byte}")?;
        let mut output = BufReader::new(self.0.stdout.as_mut().context("no output")?);
        ensure!(output.read_line(&mut String::new())? > 0, "python has exited");
        Ok(())
    }
}

impl Drop for Mapper {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn stores_through_mmap_are_noticed_on_disk_and_in_memory() -> Result<()> {
    let store = Store::folder()?;
    let _memory = SmallDisk::mount(store.path("volume/tmpfs"), "1m")?;
    let names = ["file", "tmpfs/file"];
    let mut mappers = Vec::new();
    for path in names.map(|name| store.path("volume").join(name)) {
        fs::write(&path, "0")?;
        mappers.push(Mapper::start(&path)?);
    }
    let mut store_all = |byte| mappers.iter_mut().try_for_each(|mapper| mapper.store(byte));
    store_all('1')?;
    settle()?;
    let mut job = store.prepare_backup()?;
    store_all('2')?;
    let first = capture(&mut job)?;
    // The pages are still dirty, so this store changes no timestamp.
    store_all('3')?;
    for (backup, expected) in [(first, "2"), (store.backup_live()?, "3")] {
        let restored = store.restore(&backup, expected)?;
        for name in names {
            assert_eq!(fs::read_to_string(restored.join(name))?, expected, "{name}");
        }
    }
    Ok(())
}

/// Runs `work` while another thread writes, truncates, renames and removes entries of `dir`.
pub(crate) fn while_churning<T>(dir: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for step in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                churn(dir, step);
                thread::park_timeout(std::time::Duration::from_micros(200));
            }
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

/// Makes one random change to a few names. Many attempts fail, for example to write below a file.
pub(crate) fn churn(dir: &Path, step: u64) {
    let dice = noise(step, 4);
    let names = ["a", "b", "c", "a/a", "a/b", "b/a", "b/b", "a/a/a"];
    let [path, other] = [dice[0], dice[1]].map(|die| dir.join(names[usize::from(die) % names.len()]));
    let size = usize::from(dice[2]) * 1000;
    let file = || fs::File::options().write(true).open(&path);
    drop(match dice[3] % 12 {
        0 | 1 => fs::write(&path, noise(step, size)),
        2 => overwrite(&path, size, &noise(step, 100)).map_err(std::io::Error::other),
        3 => overwrite(&path, size, &vec![0; 140_000]).map_err(std::io::Error::other),
        4 => file().and_then(|file| file.set_len(size as u64)),
        5 | 6 => fs::create_dir(&path),
        7 | 8 => fs::rename(&path, &other),
        9 => fs::hard_link(&path, &other),
        10 => std::os::unix::fs::symlink("missing/target", &path),
        _ => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
    });
}

#[test]
fn files_may_change_and_vanish_while_they_are_read() -> Result<()> {
    let store = Store::folder()?;
    let volume = store.path("volume");
    // rustic reaches the other files late.
    for index in 0..8 {
        fs::write(volume.join(format!("{index}")), noise(index, MIB / 4))?;
    }
    let (live, mut job) = while_churning(&volume, || Ok((store.backup_live()?, store.prepare_backup()?)))?;
    let consistent = capture(&mut job)?;
    expect_tree(&store.restore(&consistent, "consistent")?, &describe(&volume)?)?;
    assert_eq!(
        fs::read(store.restore(&live, "live")?.join("7"))?,
        noise(7, MIB / 4)
    );
    Ok(())
}

#[test]
fn backups_keep_their_order_and_lineage_and_a_pinned_one_does_not_expire() -> Result<()> {
    let store = Store::folder()?;
    assert_eq!(store.list()?, []);
    let cluster = ClusterId::mint(&mut IdGen::new(Default::default()));
    let lineage = Lineage::from_description(cluster.as_str(), WallTime(1)).context("no lineage")?;
    let mut made = Vec::new();
    for (seed, generation) in [(0, 10), (1, 9), (2, 9)] {
        fs::write(store.path("volume/file"), noise(seed, 100_000))?;
        let mut spec = store.job(false)?;
        spec.sources[0].generation = generation;
        spec.sources[0].lineage = Some(lineage.clone());
        made.extend(backups(&mut store.start(&Job::Backup(spec))?)?);
    }
    let repository = store.repository(REPOSITORY);
    let pin = |index: usize, pinned| {
        store.run(&Job::Pin {
            repository: repository.clone(),
            backup: made[index].id.clone(),
            pinned,
        })
    };
    pin(2, true)?;
    store.expire(&[&made[1], &made[2]])?;
    fails(pin(1, true), "there is no backup")?;
    let pinned = Backup {
        pinned: true,
        lineage: Some(Box::new(lineage)),
        ..made[2].clone()
    };
    assert_eq!(store.list()?, [pinned, made[0].clone()]);
    pin(2, false)?;
    store.expire(&[&made[1], &made[2]])?;
    assert_eq!(store.snapshot_files()?, 1);
    store.restic().check()?;
    assert_eq!(
        fs::read(store.restore(&made[0], "restored")?.join("file"))?,
        noise(0, 100_000)
    );
    Ok(())
}

#[test]
fn a_file_with_the_bytes_of_a_directory_survives_uploads_and_pruning() -> Result<()> {
    let store = Store::folder()?;
    let volume = store.path("volume");
    // The pack with the file is finished before the empty directory is reached.
    fs::write(volume.join("a"), "{\"nodes\":[]}\n")?;
    fs::write(volume.join("b"), noise(1, 30 * MIB))?;
    fs::create_dir(volume.join("c"))?;
    let mut previous = store.backup_live()?;
    for round in ["first", "second"] {
        fs::write(volume.join("b"), round)?;
        let backup = store.backup_live()?;
        store.run(&Job::Remove {
            repository: store.repository(REPOSITORY),
            backup: previous.id,
        })?;
        expect_tree(&store.restore(&backup, round)?, &describe(&volume)?)?;
        previous = backup;
    }
    store.restic().check().map(drop)
}
