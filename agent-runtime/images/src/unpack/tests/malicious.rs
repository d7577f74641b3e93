//! Tests of malicious and corrupt archives.

use super::*;

#[test]
fn rejects_names_outside_root() {
    for name in [
        "../outside/secret",
        "a/../../outside/secret",
        "/../outside/secret",
        "a/..",
        "..",
    ] {
        let sandbox = Sandbox::new();
        let result = sandbox.unpack(&TarBuilder::new().file(name, b"x").end());
        assert_eq!(problem(result), EntryProblem::NameEscapes, "{name}");
    }
    let sandbox = Sandbox::new();
    sandbox
        .unpack(&TarBuilder::new().file("/etc/absolute", b"x").end())
        .expect("absolute names are relative");
    assert_eq!(sandbox.read("etc/absolute"), b"x");
}

#[test]
fn symlinks_resolve_within_root() {
    let sandbox = Sandbox::new();
    let outside = sandbox.scratch.path().join("outside").display().to_string();
    let archive = TarBuilder::new()
        .symlink("absolute", &outside)
        .symlink("up", "../../../../../../outside")
        .symlink("dir/deep", "../../outside")
        .file("absolute/secret", b"1")
        .file("up/secret", b"2")
        .file("dir/deep/secret2", b"3")
        .symlink("var/run", "/run")
        .dir("run/", 0o755)
        .file("var/run/pid", b"4")
        .end();
    sandbox.unpack(&archive).expect("unpack");
    assert_eq!(
        sandbox.read(&format!("{}/secret", outside.trim_start_matches('/'))),
        b"1"
    );
    assert_eq!(sandbox.read("outside/secret"), b"2");
    assert_eq!(sandbox.read("outside/secret2"), b"3");
    assert_eq!(sandbox.read("run/pid"), b"4");
    let sandbox = Sandbox::new();
    let link_loop = TarBuilder::new()
        .symlink("a", "b")
        .symlink("b", "a")
        .file("a/x", b"")
        .end();
    assert_eq!(problem(sandbox.unpack(&link_loop)), EntryProblem::LinkLoop);
}

#[test]
fn file_replaces_symlink_not_its_target() {
    let sandbox = Sandbox::new();
    let outside = sandbox
        .scratch
        .path()
        .join("outside/secret")
        .display()
        .to_string();
    let archive = TarBuilder::new()
        .symlink("x", &outside)
        .file("x", b"changed")
        .end();
    sandbox.unpack(&archive).expect("unpack");
    assert!(sandbox.stat("x").is_file());
}

#[test]
fn hard_links_stay_within_root() {
    let outside = "/etc/passwd";
    for (target, expect) in [
        (
            "../outside/secret",
            EntryProblem::LinkEscapes {
                target: "../outside/secret".into(),
            },
        ),
        (
            outside,
            EntryProblem::LinkMissing {
                target: "etc/passwd".into(),
            },
        ),
        (
            "nowhere/x",
            EntryProblem::LinkMissing {
                target: "nowhere/x".into(),
            },
        ),
        ("d", EntryProblem::LinkToDirectory { target: "d".into() }),
        (
            "link/passwd",
            EntryProblem::LinkMissing {
                target: "link/passwd".into(),
            },
        ),
        (
            "/",
            EntryProblem::LinkToDirectory {
                target: String::new(),
            },
        ),
    ] {
        let sandbox = Sandbox::new();
        let archive = TarBuilder::new()
            .dir("d/", 0o755)
            .symlink("link", "/etc")
            .hardlink("h", target)
            .end();
        assert_eq!(problem(sandbox.unpack(&archive)), expect, "{target}");
    }
    // A hard link to a symlink links the symlink itself, not its target.
    let sandbox = Sandbox::new();
    let secret = sandbox
        .scratch
        .path()
        .join("outside/secret")
        .display()
        .to_string();
    let archive = TarBuilder::new()
        .symlink("s", &secret)
        .hardlink("h", "s")
        .file("h", b"new")
        .end();
    sandbox.unpack(&archive).expect("unpack");
    assert!(sandbox.stat("h").is_file() && sandbox.stat("s").is_symlink());
    // A hard link to itself leaves the file unchanged.
    let sandbox = Sandbox::new();
    sandbox
        .unpack(&TarBuilder::new().file("f", b"x").hardlink("f", "./f").end())
        .expect("unpack");
    assert_eq!(sandbox.read("f"), b"x");
}

/// Asserts that each archive is rejected with an error containing the given text.
fn assert_rejected(cases: Vec<(Vec<u8>, &str)>) {
    for (archive, expected) in cases {
        let error = Sandbox::new().unpack(&archive).expect_err(expected);
        assert!(
            error.to_string().contains(expected),
            "{error} should contain {expected}"
        );
    }
}

fn empty_file(records: &[(&str, &[u8])]) -> Vec<u8> {
    TarBuilder::new().pax(records).file("x", b"").end()
}

#[test]
fn rejects_invalid_framing() {
    let huge = TarBuilder::header(b"huge", EntryType::Regular, 1 << 50);
    let result = Sandbox::new().unpack(&TarBuilder::new().raw(huge, b"").end());
    assert!(matches!(result, Err(UnpackError::TooLarge { .. })), "{result:?}");
    let long_name = TarBuilder::header(b"././@LongLink", EntryType::GNULongName, 1 << 40);
    let mut bad_sum = TarBuilder::new().file("x", b"x").end();
    bad_sum[0] = b'y';
    let text = b"this is not a tar archive, but long enough to be read as a header block. ".repeat(8);
    assert_rejected(vec![
        (TarBuilder::new().raw(long_name, b"").end(), "1048576"),
        (bad_sum, "checksum"),
        (text, "checksum"),
        (
            TarBuilder::new().pax(&[("path", b"x")]).end(),
            "without the entry",
        ),
        (
            TarBuilder::new()
                .pax(&[("a", b"b")])
                .pax(&[("a", b"b")])
                .file("x", b"")
                .end(),
            "two sets",
        ),
        (
            TarBuilder::new().file("x", &[1; 600]).truncated()[..1000].to_vec(),
            "cut off",
        ),
        (
            TarBuilder::new().file("x", &[1; 600]).truncated()[..300].to_vec(),
            "cut off",
        ),
        (
            empty_file(&[("size", b"18446744073709551615")]),
            "impossible size",
        ),
    ]);
}

#[test]
fn rejects_invalid_fields() {
    let mut max_owner = TarBuilder::header(b"x", EntryType::Regular, 0);
    max_owner.set_uid(u64::from(u32::MAX));
    let unknown = TarBuilder::header(b"x", EntryType::new(b'Q'), 0);
    let root = TarBuilder::header(b".", EntryType::Fifo, 0);
    assert_rejected(vec![
        (TarBuilder::new().raw(max_owner, b"").end(), "not a valid user"),
        (empty_file(&[("uid", b"-5")]), "owner"),
        (empty_file(&[("mtime", b"yesterday")]), "modification time"),
        (empty_file(&[("path", &[b'n'; 300])]), "255 bytes"),
        (empty_file(&[("path", &b"n/".repeat(3000))]), "4095 bytes"),
        (empty_file(&[("path", b"a\0b")]), "NUL"),
        (TarBuilder::new().raw(unknown, b"").end(), "type 'Q'"),
        (TarBuilder::new().raw(root, b"").end(), "root"),
        (
            empty_file(&[("SCHILY.xattr.security.capability", b"junk")]),
            "attribute",
        ),
    ]);
}

#[test]
fn enforces_entry_and_size_limits() {
    let mut many = TarBuilder::new();
    for number in 0..=SMALL.entries {
        many = many.file(&format!("f{number}"), b"");
    }
    let result = Sandbox::new().unpack(&many.end());
    assert!(
        matches!(result, Err(UnpackError::TooManyEntries { limit: 1000 })),
        "{result:?}"
    );
    let result = Sandbox::new().unpack(
        &TarBuilder::new()
            .file("a", &[0; 600_000])
            .file("b", &[0; 600_000])
            .end(),
    );
    assert!(matches!(result, Err(UnpackError::TooLarge { .. })), "{result:?}");
}

#[test]
fn implied_directories_count_towards_limit() {
    let mut deep = TarBuilder::new();
    for number in 0..3 {
        deep = deep
            .pax(&[("path", format!("{number}/{}x", "d/".repeat(500)).as_bytes())])
            .file("x", b"");
    }
    let result = Sandbox::new().unpack(&deep.end());
    assert!(
        matches!(result, Err(UnpackError::TooManyEntries { .. })),
        "{result:?}"
    );
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(300))]

    /// A randomly corrupted archive either unpacks inside its directory or is rejected, without a panic.
    #[test]
    fn damaged_archives_never_leave_their_directory(
        changes in proptest::collection::vec((0_usize..12_000, proptest::num::u8::ANY), 1..12),
        resum in proptest::bool::ANY,
        cut in 0_usize..14_000,
    ) {
        let mut archive = TarBuilder::new()
            .dir("d/", 0o755)
            .pax(&[("mtime", b"1.5"), ("SCHILY.xattr.user.a", b"b")])
            .file("d/file", &[3; 700])
            .symlink("up", "../outside")
            .symlink("absolute", "/")
            .file("up/through", b"x")
            .hardlink("h", "d/file")
            .pax(&[("GNU.sparse.size", b"9000"), ("GNU.sparse.map", b"0,4,5000,4")])
            .file("sparse", b"12345678")
            .file("d/.wh..wh..opq", b"")
            .file(".wh.x", b"")
            .end();
        for (at, value) in changes {
            let length = archive.len();
            archive[at % length] = value;
        }
        if resum {
            for block in archive.chunks_exact_mut(512) {
                let mut header = tar::Header::new_old();
                header.as_mut_bytes().copy_from_slice(block);
                if header.cksum().is_ok() && block[0] != 0 {
                    header.set_cksum();
                    block.copy_from_slice(header.as_bytes());
                }
            }
        }
        archive.truncate(cut.max(512));
        drop(Sandbox::new().unpack(&archive));
    }
}

#[test]
fn decompression_bombs_stop_at_the_limit() {
    // Bytes after the end-of-archive marker count too: they are not written, but reading them could take
    // hours.
    let mut archive = TarBuilder::new().file("a", b"x").end();
    archive.resize(64 << 20, 0);
    for bomb in [gzip(&archive), zstd(&archive)] {
        let sandbox = Sandbox::new();
        let result = unpack_layer(&bomb[..], &sandbox.root(), SMALL);
        assert!(matches!(result, Err(UnpackError::TooLarge { .. })), "{result:?}");
    }
}
