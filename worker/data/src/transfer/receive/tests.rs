//! Feeds the receiver with random and hostile streams.

use super::*;
use crate::space;
use crate::tree::{self, Attributes, Entry, Kind, Phase, Root};
use proptest::{collection::vec, prelude::*, sample::select};
use std::{ffi::OsString, fs};
use tempfile::TempDir;

/// A directory with `outside/secret` in it, beside the receiver's `target`.
struct Sandbox(TempDir);

impl Sandbox {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::create_dir(dir.path().join("outside")).unwrap();
        fs::write(dir.path().join("outside/secret"), "secret").unwrap();
        Self(dir)
    }

    fn target(&self) -> PathBuf {
        self.0.path().join("target")
    }

    /// Returns everything but the target. Any change alters a stamp.
    fn surroundings(&self) -> (Vec<Entry>, String) {
        let mut entries = tree::scan(&Root::open(self.0.path()).unwrap(), &[], Phase::Quiesced).unwrap();
        entries.retain(|entry| entry.path.parent().is_some() && !entry.path.starts_with("target"));
        (
            entries,
            fs::read_to_string(self.0.path().join("outside/secret")).unwrap(),
        )
    }

    /// Makes a path that starts with `/` lead into the sandbox.
    fn path(&self, path: &OsString) -> OsString {
        let relative = Path::new(path).strip_prefix("/");
        relative.map_or(path.clone(), |relative| self.0.path().join(relative).into())
    }
}

fn path() -> impl Strategy<Value = OsString> {
    let hostile = [
        "",
        ".",
        "..",
        "../outside",
        "../outside/secret",
        "/outside",
        "/outside/secret",
        "/new",
        "a\0",
    ];
    let component = select(vec!["a", "a", "b", "secret", "outside", "..", "."]);
    prop_oneof![
        1 => select(hostile.to_vec()).prop_map(OsString::from),
        2 => select(vec!["a", "b"]).prop_map(OsString::from),
        2 => vec(component, 1..4).prop_map(|components| components.join("/").into()),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    let number = || prop_oneof![0..100_u64, any::<u64>()];
    let length = || prop_oneof![0..100_usize, any::<usize>()];
    let attributes = (0..0o10000_u32, select(vec![0, 7, u32::MAX]), any::<i128>());
    prop_oneof![
        select(vec![Kind::Directory, Kind::File, Kind::Fifo]).prop_map(Operation::Create),
        path().prop_map(|target| Operation::Create(Kind::Symlink(target))),
        path().prop_map(Operation::LinkTo),
        path().prop_map(Operation::RenameFrom),
        Just(Operation::Remove),
        number().prop_map(Operation::Resize),
        (number(), length()).prop_map(|(offset, length)| Operation::Write { offset, length }),
        (number(), length()).prop_map(|(offset, length)| Operation::PunchHole { offset, length }),
        attributes.prop_map(|(mode, uid, mtime)| Operation::SetAttributes(Attributes {
            mode,
            uid,
            mtime,
            xattrs: [("trusted.test".into(), vec![1])].into(),
            ..Attributes::default()
        })),
    ]
}

fn valid_stream() -> Vec<u8> {
    let mut stream = MAGIC.to_vec();
    write_frame(&mut stream, &Request::Start { dirs: 1 }).unwrap();
    for operation in [
        Operation::Create(Kind::File),
        Operation::Write { offset: 1, length: 4 },
    ] {
        let path = "file".into();
        write_frame(
            &mut stream,
            &Request::Apply {
                dir: 0,
                path,
                operation,
            },
        )
        .unwrap();
    }
    stream.extend(b"data");
    write_frame(&mut stream, &Request::Sync { is_last: true }).unwrap();
    stream
}

#[test]
fn only_a_complete_stream_leaves_a_directory() {
    let sandbox = Sandbox::new();
    let stream = valid_stream();
    for length in 0..stream.len() {
        let result = receive_from(
            &[sandbox.target()],
            &mut &stream[..length],
            &mut Vec::new(),
            &space::require_for_copy,
        );
        assert!(matches!(result, Err(Error::StreamCut(_))), "{length}: {result:?}");
        assert!(!sandbox.target().exists());
    }
    receive_from(
        &[sandbox.target()],
        &mut &stream[..],
        &mut Vec::new(),
        &space::require_for_copy,
    )
    .unwrap();
    assert_eq!(fs::read(sandbox.target().join("file")).unwrap(), b"\0data");
}

#[test]
fn an_oversized_frame_is_refused_before_it_is_read() {
    let stream = [&MAGIC[..], &[0xff; 4]].concat();
    let sandbox = Sandbox::new();
    let result = receive_from(
        &[sandbox.target()],
        &mut &stream[..],
        &mut Vec::new(),
        &space::require_for_copy,
    );
    assert!(matches!(result, Err(Error::InvalidStream(_))), "{result:?}");
}

proptest! {
    /// Continues after errors, unlike the receiver, so that long sequences are reached.
    #[test]
    fn operations_change_nothing_outside(operations in vec((path(), operation()), 1..60)) {
        let sandbox = Sandbox::new();
        let before = sandbox.surroundings();
        let writer = Writer::new(&sandbox.target()).unwrap();
        for (path, operation) in operations {
            let operation = match operation {
                Operation::Create(Kind::Symlink(to)) => Operation::Create(Kind::Symlink(sandbox.path(&to))),
                Operation::LinkTo(to) => Operation::LinkTo(sandbox.path(&to)),
                Operation::RenameFrom(from) => Operation::RenameFrom(sandbox.path(&from)),
                other => other,
            };
            let path = PathBuf::from(sandbox.path(&path));
            drop(apply(&writer, &path, operation, &mut std::io::repeat(1), &mut vec![0; BLOCK_BYTES]));
        }
        drop(writer.sync());
        prop_assert_eq!(sandbox.surroundings(), before);
    }

    #[test]
    fn corrupted_streams_change_nothing_outside(edits in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4)) {
        let sandbox = Sandbox::new();
        let mut stream = valid_stream();
        let before = sandbox.surroundings();
        for (index, byte) in edits {
            *index.get_mut(&mut stream) = byte;
        }
        let result = receive_from(&[sandbox.target()], &mut &stream[..], &mut Vec::new(), &space::require_for_copy);
        prop_assert_eq!(result.is_ok(), sandbox.target().exists());
        prop_assert_eq!(sandbox.surroundings(), before);
    }
}
