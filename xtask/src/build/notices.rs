//! Collects the licence texts of everything that is linked into the programs, for `xtask/scripts/package`.
//!
//! Crates come from `cargo metadata`, and bring the licences of the C code that they bundle. The texts of the system's C
//! libraries come from Debian's packages, and the Rust standard library's from the toolchain.

use super::{HELPERS, PRODUCT};
use crate::{arch::Arch, command::root};
use anyhow::{Context, Result, bail};
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const INTRODUCTION: &str = "\
Third-party notices for Shoal

Shoal's programs contain the following libraries. Each licence text is preceded by the
libraries that it applies to. The source of a Rust crate is at
https://crates.io/crates/NAME/VERSION. The source of glibc and libseccomp is in the Debian
packages of the same names. RUST-NOTICES.html covers the Rust standard library.
";

const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";

/// The statically linked C libraries of the system, with their copyright files. Both are under the LGPL.
const C_LIBRARIES: [(&str, &str); 2] = [
    ("glibc (LGPL-2.1-or-later)", "/usr/share/doc/libc6/copyright"),
    (
        "libseccomp (LGPL-2.1-only)",
        "/usr/share/doc/libseccomp2/copyright",
    ),
];

/// Prefixes of the names of licence files, in lower case.
const LICENCE_FILES: [&str; 6] = [
    "license",
    "licence",
    "copying",
    "copyright",
    "notice",
    "unlicense",
];

/// The libraries to which each licence text applies.
type Notices = BTreeMap<String, BTreeSet<String>>;

/// Writes `NOTICES.txt` and `RUST-NOTICES.html` to `dir`. `extra` lists further libraries with their licence files.
pub(super) fn write(dir: &Path, arch: Arch, extra: &[(&str, PathBuf)]) -> Result<()> {
    let metadata = MetadataCommand::new()
        .current_dir(root())
        .other_options(["--filter-platform".to_owned(), arch.rust_target()])
        .exec()?;
    let mut notices = Notices::new();
    let mut add = |library: String, text: String| {
        let libraries = notices.entry(text.trim_end().replace('\r', ""));
        libraries.or_default().insert(library);
    };
    for package in linked_crates(&metadata)? {
        for text in licence_texts(package)? {
            add(describe(package), text);
        }
    }
    for (library, copyright) in C_LIBRARIES {
        for path in [copyright, LGPL] {
            add(library.to_owned(), read(Path::new(path))?);
        }
    }
    for entry in fs::read_dir(root().join("manager/dashboard/web/vendor"))? {
        let entry = entry?;
        let library = format!("{} (JavaScript, in the dashboard)", entry.file_name().display());
        add(library, read(&entry.path().join("LICENSE"))?);
    }
    for (library, path) in extra {
        add((*library).to_owned(), read(path)?);
    }
    fs::write(dir.join("NOTICES.txt"), render(&notices)?)?;
    Ok(fs::write(dir.join("RUST-NOTICES.html"), rust_notices()?)?)
}

/// Returns the third-party crates in the programs. Tests, build scripts and procedural macros are not linked into them.
fn linked_crates(metadata: &Metadata) -> Result<Vec<&Package>> {
    let graph = metadata.resolve.as_ref().context("cargo resolved nothing")?;
    let mut pending = metadata.workspace_packages();
    pending.retain(|package| {
        PRODUCT
            .iter()
            .chain(&HELPERS)
            .any(|name| *name == package.name.as_str())
    });
    let mut linked = BTreeMap::new();
    while let Some(package) = pending.pop() {
        let is_macro = package.targets.iter().any(|target| target.is_proc_macro());
        if is_macro || linked.insert(&package.id, package).is_some() {
            continue;
        }
        for dependency in &graph[&package.id].deps {
            let mut kinds = dependency.dep_kinds.iter();
            if kinds.any(|info| info.kind == DependencyKind::Normal) {
                pending.push(&metadata[&dependency.pkg]);
            }
        }
    }
    Ok(linked
        .into_values()
        .filter(|package| package.source.is_some())
        .collect())
}

fn describe(package: &Package) -> String {
    let licence = package.license.as_deref().unwrap_or("see below");
    format!("{} {} ({licence})", package.name, package.version)
}

/// Returns a crate's licence files, or the standard text of its licence if it was published without any.
fn licence_texts(package: &Package) -> Result<Vec<String>> {
    let dir = package.manifest_path.parent().context("no directory")?;
    let files = licence_files(dir.as_std_path())?;
    if files.is_empty() {
        let licence = package.license.as_deref().unwrap_or_default();
        return Ok(vec![standard_text(&package.name, licence, &package.authors)?]);
    }
    files.iter().map(|path| read(path)).collect()
}

/// Returns the licence files in `dir` and its subdirectories, since bundled code has licences of its own.
fn licence_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.file_type()?.is_dir() {
            if !name.starts_with('.') {
                files.extend(licence_files(&entry.path())?);
            }
        } else if LICENCE_FILES.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with(".rs") {
            files.push(entry.path());
        }
    }
    Ok(files)
}

fn standard_text(name: &str, licence: &str, authors: &[String]) -> Result<String> {
    let mut choices = licence.split(" OR ").flat_map(|choice| choice.split('/'));
    if !licence.contains(" AND ") && choices.any(|choice| choice == "Apache-2.0") {
        return read(Path::new("/usr/share/common-licenses/Apache-2.0"));
    }
    match licence {
        "LGPL-2.1-or-later" => read(Path::new(LGPL)),
        "MIT" => {
            let holders = match authors {
                [] => format!("the authors of {name}"),
                _ => authors.join(", "),
            };
            Ok(format!("Copyright (c) {holders}\n\n{}", include_str!("mit.txt")))
        }
        _ => bail!(
            "{name} has no licence file: add the text of {licence:?} in {}",
            file!()
        ),
    }
}

fn render(notices: &Notices) -> Result<String> {
    let mut sections: Vec<_> = notices.iter().collect();
    sections.sort_by_key(|(_, libraries)| *libraries);
    let mut output = INTRODUCTION.to_owned();
    for (text, libraries) in sections {
        writeln!(output, "\n{}", "=".repeat(80))?;
        for library in libraries {
            writeln!(output, "* {library}")?;
        }
        writeln!(output, "\n{text}")?;
    }
    Ok(output)
}

fn rust_notices() -> Result<String> {
    let mut rustc = Command::new("rustc");
    let output = rustc.args(["--print", "sysroot"]).current_dir(root()).output();
    let sysroot = String::from_utf8(output.context("cannot run rustc")?.stdout)?;
    read(&Path::new(sysroot.trim()).join("share/doc/rust/COPYRIGHT-library.html"))
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crate_without_licence_file_gets_standard_text_or_fails() {
        let text = standard_text("tiny", "MIT", &[]).unwrap();
        assert!(text.starts_with("Copyright (c) the authors of tiny\n\nPermission is hereby granted"));
        let text = standard_text("tiny", "MPL-2.0 OR MIT OR Apache-2.0", &[]).unwrap();
        assert!(text.contains("Apache License"));
        for licence in ["", "MIT AND Apache-2.0", "Zlib"] {
            assert!(standard_text("tiny", licence, &[]).is_err(), "{licence}");
        }
    }
}
