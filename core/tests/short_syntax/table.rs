//! Short-syntax inputs, and the golden test that runs them through a front end.
//!
//! The `cli`, `compose` and `docker` crates include this file. Their results are stored next to it, so `diff`
//! shows where they differ. `SHOAL_BLESS=1 cargo test -p CRATE short_syntax` rewrites a crate's file.

use serde_json::Value;
use shoal_core::model::ServiceSpec;
use std::{fmt::Write as _, fs, path::Path};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Syntax {
    Volume,
    Tmpfs,
    Port,
    Device,
    SecurityOption,
    Restart,
    Duration,
    Command,
}

/// The spec if the input was accepted, and all messages.
pub(crate) type Outcome = (Option<ServiceSpec>, Vec<String>);

#[rustfmt::skip]
const INPUTS: [(Syntax, &[&str]); 8] = [
    (Syntax::Volume, &[
        "", "/t", "t", "/t:ro", "/t:nocopy", "/t:rshared", "/t:", "t:ro", ":/t", "data:", "data:t", "data:/t",
        "data:/t:", "data:/t:ro", "data:/t:rw", "data:/t:ro,rw", "data:/t:nocopy,ro", "data:/t:ro,,z",
        "data:/t:rshared", "data:/t:private", "data:/t:volume", "data:/t:odd", "data:/t:ro,odd,even", "other:/t",
        "/s:/t", "/s:t", "/s:t:odd", ":/t:odd", "/s/../u:/t/../v", "./s:/t", ".:/t", "~/s:/t", "/s:/t:z,Z",
        "/s:/t:cached", "/s:/t:consistent", "/s:/t:delegated", "/s:/t:bind", "/s:/t:rbind", "/s:/t:nocopy",
        "/s:/t:slave", "/s:/t:rslave", "/s:/t:shared", "/s:/t:rshared,ro", "/s:/t:rprivate", "/s:/t:slave,shared",
        "/s:/t:shared,private", "/s:/t:RO", "/s:/t:ro:z", "/s:/t:/u",
    ]),
    (Syntax::Tmpfs, &[
        "/t", "t", "/t:", "/t:ro", "/t:rw,noexec,nosuid,nodev", "/t:size=64m,mode=1777", "/t:size=1k,,size=2k",
        "/t:size=50%", "/t:size=big", "/t:mode=999", "/t:mode=17777", "/t:uid=7,gid=8", "/t:uid=me", "/t:exec",
        "/t:ro,suid,dev,size=1m", "/t:nr_inodes=1k", "/t:noatime", "/t:relatime,defaults", "/t:huge", "/t:ro=1",
    ]),
    (Syntax::Port, &[
        "", "80", "0", "65536", "80/udp", "80/sctp", "80/UDP", "80/dccp", "80/", "x/dccp", "8080:80", "0:80", ":80",
        "00:80", "8080:", "x:80", "70000:80", "+8080:80", "8080 : 80", "80-81", "81-80", "80-80", "8080-8081:80-81",
        "8080-8082:80", "8080-8080:80", "8082-8080:80", "8080:80-81", "8080-8082:80-81", "1-65535", "127.0.0.1::80",
        "127.0.0.1:8080:80/udp", "0.0.0.0:8080:80", "[::]:8080:80", ":::8080:80", "[::1]:8080:80", "::1:8080:80",
        "::80", "[]:8080:80", "localhost:8080:80", "localhost:1-3:80-81", "1-3:80-81/dccp", "target=80",
        "mode=host,target=80,published=8080,protocol=udp,host_ip=::1", "target=80,mode=all", "target=80,port=9",
    ]),
    (Syntax::Device, &[
        "", "/dev/a", "a", "/dev/a:r", "/dev/a:rr", "/dev/a:", "/dev/a:b", "/dev/a:/dev/b", "/dev/a:/dev/b:mr",
        "/dev/a:/dev/b:", "/dev/a:/dev/b:x", "/dev/a:/dev/b:rwmr", "/dev/a:/dev/b:r:w", "/dev/a::r",
        "vendor.com/gpu=all", "vendor.com/gpu",
    ]),
    (Syntax::SecurityOption, &[
        "", "no-new-privileges", "no-new-privileges:true", "no-new-privileges=false", "no-new-privileges=True",
        "no-new-privileges=1", "no-new-privileges=0", "no-new-privileges=yes", "seccomp", "seccomp=",
        "seccomp=unconfined", "seccomp:unconfined", "seccomp=builtin", "seccomp=/missing.json",
        r#"seccomp={"defaultAction":"SCMP_ACT_LOG"}"#, "systempaths=unconfined", "systempaths=confined", "apparmor",
        "apparmor=mine", "apparmor:unconfined", "apparmor=docker-default", "label", "label=disable", "label:type:x",
        "odd=1",
    ]),
    (Syntax::Restart, &[
        "", "no", "no:1", "false", "none", "any", "always", "always:3", "always:x", "unless-stopped", "on-failure",
        "on-failure:3", "on-failure:0", "on-failure:", "on-failure:x", "on-failure:-1", "sometimes",
    ]),
    (Syntax::Duration, &["0", "10", "10s", " 1m30s ", "1.5h", "1d", "1w", "5µs", "-1s", "s", "1x"]),
    (Syntax::Command, &[
        "", "a  b\tc\nd", "a\rb", "a '' \"\"", "a\"b\"'c'", r"a\ b", r"a 'b\nc'", r#"a "b \" \n \\d""#, "a \\\n b",
        "a\\\nb", "\"a\\\nb\"", "a\\", "a \\", "'a", "\"a", "\"a\\", "a && b > c", "a '|' \\;",
    ]),
];

/// Parses all inputs and compares the outcomes with the golden file `<front_end>.txt`. `parse` returns `None`
/// for a syntax that the front end does not support. The file lists only the fields that differ from
/// `baseline`.
pub(crate) fn check(
    front_end: &str,
    baseline: &ServiceSpec,
    parse: impl Fn(Syntax, &str) -> Option<Outcome>,
) {
    let baseline = serde_json::to_value(baseline).unwrap();
    let mut table = String::new();
    for (syntax, inputs) in INPUTS {
        for input in inputs {
            let Some((spec, mut results)) = parse(syntax, input) else {
                continue;
            };
            if let Some(spec) = spec {
                results.push("ok".to_owned());
                list_changes("", &baseline, &serde_json::to_value(spec).unwrap(), &mut results);
            }
            writeln!(table, "{syntax:?} {input:?} -> {}", results.join("; ")).unwrap();
        }
    }
    // The crates that include this file lie at different depths.
    let roots = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut candidates = roots.map(|root| root.join("core/tests/short_syntax"));
    let directory = candidates.find(|directory| directory.exists()).unwrap();
    let path = directory.join(format!("{front_end}.txt"));
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, &table).unwrap();
    }
    let golden = fs::read_to_string(&path).unwrap();
    let lines = golden.lines().zip(table.lines());
    let changed: Vec<_> = lines.filter(|(old, new)| old != new).collect();
    assert!(golden == table, "{front_end}.txt differs: {changed:#?}");
}

fn list_changes(key: &str, old: &Value, new: &Value, changes: &mut Vec<String>) {
    match new {
        _ if old == new => {}
        Value::Object(fields) if old.is_object() => {
            for (key, value) in fields {
                list_changes(key, &old[key], value, changes);
            }
        }
        _ => changes.push(format!("{key}={new}")),
    }
}
