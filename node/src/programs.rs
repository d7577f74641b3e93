//! Locates the helper programs: at a configured path, next to `shoald`, or in the libexec directory.
//!
//! Runs once at startup and never searches `PATH`.

use shoal_data_protocol::DataProgram;
use std::path::{Path, PathBuf};

/// Paths of the helper programs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Programs {
    pub shim: PathBuf,
    pub spawn: PathBuf,
    pub net: PathBuf,
    /// Optional, because running containers does not require it.
    pub docker: Option<PathBuf>,
    /// Optional too. Backups and moves of volumes need it.
    pub data: DataProgram,
    /// Only routes need it. If it is missing, this is the path next to `shoald`.
    pub http: PathBuf,
}

/// Helper paths that are set explicitly in the configuration.
#[derive(Clone, Debug, Default)]
pub struct ProgramOverrides {
    pub shim: Option<PathBuf>,
    pub spawn: Option<PathBuf>,
    pub net: Option<PathBuf>,
    pub docker: Option<PathBuf>,
    pub data: Option<PathBuf>,
    pub http: Option<PathBuf>,
}

/// A helper program that was not found.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("{flag}: there is no file {path}")]
    Named { flag: &'static str, path: PathBuf },
    #[error(
        "{name} was not found in {}: install it beside shoald, or name it with {flag}",
        searched.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(" or ")
    )]
    Missing {
        name: &'static str,
        flag: &'static str,
        searched: Vec<PathBuf>,
    },
}

impl Programs {
    /// Locates all helper programs. `exe` is the path of the running `shoald`.
    pub fn find(named: ProgramOverrides, exe: &Path) -> Result<Self, ProgramError> {
        let optional = |found| match found {
            Err(ProgramError::Missing { .. }) => Ok(None),
            found => found.map(Some),
        };
        Ok(Self {
            shim: find(named.shim, "shoal-shim", "--shim", exe)?,
            spawn: find(named.spawn, "shoal-spawn", "--spawn", exe)?,
            net: find(named.net, "shoal-net", "--net", exe)?,
            docker: optional(find(named.docker, "shoal-docker", "--docker", exe))?,
            data: DataProgram(optional(find(named.data, "shoal-data", "--data-helper", exe))?),
            http: optional(find(named.http, "shoal-http", "--http-helper", exe))?
                .unwrap_or_else(|| exe.with_file_name("shoal-http")),
        })
    }
}

fn find(
    named: Option<PathBuf>,
    name: &'static str,
    flag: &'static str,
    exe: &Path,
) -> Result<PathBuf, ProgramError> {
    if let Some(path) = named {
        return if path.is_file() {
            Ok(path)
        } else {
            Err(ProgramError::Named { flag, path })
        };
    }
    let exe_dir = exe.parent().unwrap_or(Path::new("/"));
    let libexec = exe_dir.parent().unwrap_or(Path::new("/")).join("libexec/shoal");
    let searched = vec![exe_dir.to_owned(), libexec];
    searched
        .iter()
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
        .ok_or(ProgramError::Missing { name, flag, searched })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_exe_dir_then_libexec() {
        let root = tempfile::tempdir().unwrap();
        let bin = root.path().join("bin");
        let libexec = root.path().join("libexec/shoal");
        std::fs::create_dir_all(&bin).unwrap();
        std::fs::create_dir_all(&libexec).unwrap();
        let exe = bin.join("shoald");
        let find = |named: ProgramOverrides| Programs::find(named, &exe);
        let error = find(ProgramOverrides::default()).unwrap_err().to_string();
        assert!(error.starts_with("shoal-shim was not found in "), "{error}");
        assert!(
            error.ends_with("install it beside shoald, or name it with --shim"),
            "{error}"
        );
        std::fs::write(libexec.join("shoal-shim"), "").unwrap();
        std::fs::write(bin.join("shoal-spawn"), "").unwrap();
        std::fs::write(bin.join("shoal-net"), "").unwrap();
        let found = find(ProgramOverrides::default()).unwrap();
        assert_eq!(found.shim, libexec.join("shoal-shim"));
        assert_eq!(
            (found.spawn, found.net),
            (bin.join("shoal-spawn"), bin.join("shoal-net"))
        );
        assert_eq!(found.docker, None);
        let named = find(ProgramOverrides {
            shim: Some(root.path().join("nope")),
            ..ProgramOverrides::default()
        });
        assert!(matches!(named, Err(ProgramError::Named { .. })));
    }
}
