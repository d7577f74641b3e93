//! Generates the tables in `docs/docker.md` from the routing table.
//!
//! Run `SHOAL_BLESS=1 cargo test -p shoal-docker documentation` to update them.

use super::{AREAS, Handler};
use std::{fmt::Write as _, fs, path::PathBuf};

const BEGIN: &str = "<!-- written from node/docker/src/calls.rs -->\n";
const END: &str = "<!-- end of the generated part -->\n";

fn render_tables() -> String {
    let mut out = String::new();
    for (area, calls) in AREAS {
        writeln!(
            out,
            "\n### {area}\n\n| call | parameters | what it does |\n|---|---|---|"
        )
        .unwrap();
        for call in *calls {
            let query: Vec<String> = call.query.iter().map(|name| format!("`{name}`")).collect();
            let remark = match call.handler {
                Handler::Served { remark, .. } => remark.to_owned(),
                Handler::Refused(reason) => format!("**refused**: {reason}"),
            };
            assert!(
                !remark.is_empty(),
                "{} {} has no description",
                call.method,
                call.path
            );
            writeln!(
                out,
                "| `{} {}` | {} | {remark} |",
                call.method,
                call.path,
                query.join(", ")
            )
            .unwrap();
        }
    }
    out.push('\n');
    out
}

#[test]
fn the_document_lists_every_call() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/docker.md");
    let document = fs::read_to_string(&path).unwrap();
    let (before, rest) = document.split_once(BEGIN).expect("the line before the tables");
    let (found, after) = rest.split_once(END).expect("the line after the tables");
    let expected = render_tables();
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
    } else {
        assert_eq!(
            found, expected,
            "run SHOAL_BLESS=1 cargo test -p shoal-docker documentation"
        );
    }
}
