//! The build script of `shoal` and `shoald`. Sets `SHOAL_COMMIT` to the commit that they are built from.
//!
//! A packager who builds outside a Git checkout can set that variable. Otherwise it is empty there, and also in
//! development builds, which every commit would recompile.

use std::{
    env,
    io::{self, Write as _},
    path::Path,
    process::Command,
};

fn main() -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "cargo::rerun-if-env-changed=SHOAL_COMMIT")?;
    let mut commit = env::var("SHOAL_COMMIT").ok();
    let is_optimised = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // An exported tree may lie inside another project's checkout.
    if commit.is_none() && is_optimised && Path::new("../.git").exists() {
        commit = git(&["rev-parse", "--short=8", "HEAD"]);
        // The reflog changes with every commit and checkout. Cargo would always rerun this for a missing file.
        for name in ["HEAD", "logs/HEAD"] {
            if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|it| Path::new(it).exists()) {
                writeln!(out, "cargo::rerun-if-changed={path}")?;
            }
        }
    }
    writeln!(
        out,
        "cargo::rustc-env=SHOAL_COMMIT={}",
        commit.unwrap_or_default()
    )
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
