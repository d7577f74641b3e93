//! Git repositories as sources of ADD: `URL[#REFERENCE[:DIRECTORY]]`, or the same as query parameters.
//!
//! As in BuildKit, an HTTP address is a repository if its path ends in `.git`.

use crate::{
    error::{Problem, shown},
    path,
};

/// A git repository that ADD copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repository {
    /// `http`, `https` or `git`, without query and fragment. It may contain a password.
    pub url: String,
    /// A branch, a tag, another reference or a whole commit id; `HEAD` if none is named.
    pub reference: String,
    /// The directory that is copied, without a slash in front; empty for all files.
    pub directory: String,
    /// What the id of the commit, or of its annotated tag, must begin with.
    pub checksum: Option<String>,
    pub keep_git_dir: bool,
    pub submodules: bool,
}

impl Repository {
    /// Reads a source of ADD, with the instruction's flags; none if it is no repository.
    pub(crate) fn parse(
        source: &str,
        checksum: Option<&str>,
        keep_git_dir: bool,
    ) -> Result<Option<Self>, Problem> {
        let (address, fragment) = source.split_once('#').unwrap_or((source, ""));
        let (url, query) = address.split_once('?').unwrap_or((address, ""));
        match url.split_once("://") {
            Some(("git", _)) => {}
            Some(("http" | "https", rest)) if rest.contains('/') && rest.ends_with(".git") => {}
            Some(("ssh", _)) => return Err(no_ssh(url)),
            None if url.starts_with("git@") && url.contains(':') => return Err(no_ssh(url)),
            _ => return Ok(None),
        }
        let (reference, directory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut repository = Self {
            url: url.to_owned(),
            reference: reference.to_owned(),
            directory: path::clean(directory),
            checksum: checksum.map(str::to_owned),
            keep_git_dir,
            submodules: true,
        };
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            repository.set(parameter)?;
        }
        if repository.reference.is_empty() {
            "HEAD".clone_into(&mut repository.reference);
        }
        repository.check()?;
        Ok(Some(repository))
    }

    /// Whether the commit is known without asking the server.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.checksum.is_some() || self.reference.len() == 40 && is_hexadecimal(&self.reference)
    }

    /// The address without user and password, for messages and for what an image keeps.
    #[must_use]
    pub fn public_url(&self) -> String {
        without_login(&self.url)
    }

    fn set(&mut self, parameter: &str) -> Result<(), Problem> {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let is_on = || match value {
            "" | "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(format!(
                "{name} of a repository is true or false, found {}",
                shown(value)
            )),
        };
        match name {
            "ref" | "branch" | "tag" if !self.reference.is_empty() => {
                return Err("the address names two references; keep one branch, tag or ref".to_owned());
            }
            "checksum" | "commit" if self.checksum.as_ref().is_some_and(|other| other != value) => {
                return Err("the repository has two checksums; keep one".to_owned());
            }
            "ref" => value.clone_into(&mut self.reference),
            "branch" => self.reference = format!("refs/heads/{value}"),
            "tag" => self.reference = format!("refs/tags/{value}"),
            "subdir" => self.directory = path::clean(value),
            "checksum" | "commit" => self.checksum = Some(value.to_owned()),
            "keep-git-dir" => self.keep_git_dir = is_on()?,
            "submodules" => self.submodules = is_on()?,
            _ => {
                return Err(format!(
                    "a repository has no parameter {}; known are ref, branch, tag, subdir, checksum, keep-git-dir and submodules",
                    shown(name)
                ));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Problem> {
        // Git would read these as an option, a pattern or a refspec.
        let is_special = |c: char| c.is_control() || " ~^:?*[\\".contains(c);
        if self.reference.starts_with(['-', '+']) || self.reference.contains(is_special) {
            let found = shown(&self.reference);
            return Err(format!(
                "expected a branch, tag or commit of the repository, found {found}"
            ));
        }
        match &self.checksum {
            Some(id) if !(7..=40).contains(&id.len()) || !is_hexadecimal(id) => Err(format!(
                "the checksum of a repository is 7 to 40 hexadecimal digits of a commit id, found {}",
                shown(id)
            )),
            _ => Ok(()),
        }
    }
}

/// A URL without the user and password before its host; any other text as it is.
pub(crate) fn without_login(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}://{}", &rest[host..])
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn no_ssh(url: &str) -> Problem {
    format!(
        "ADD over SSH is not supported; write the https:// address of {}",
        shown(url)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_name_a_reference_and_a_directory() {
        for (source, expect) in [
            ("https://h/a.git", Some(("https://h/a.git", "HEAD", ""))),
            ("https://u:p@h/a.git#v1", Some(("https://h/a.git", "v1", ""))),
            ("git://h/a#:docs/", Some(("git://h/a", "HEAD", "docs"))),
            ("http://h/a.git#x/y:../z", Some(("http://h/a.git", "x/y", "z"))),
            (
                "https://h/a.git?tag=v1&subdir=d",
                Some(("https://h/a.git", "refs/tags/v1", "d")),
            ),
            ("https://h/a.tar", None),
            ("https://h.git", None),
            ("local.git", None),
        ] {
            let found = Repository::parse(source, None, false).unwrap();
            let found = found.map(|found| (found.public_url(), found.reference, found.directory));
            let found = found
                .as_ref()
                .map(|(a, b, c)| (a.as_str(), b.as_str(), c.as_str()));
            assert_eq!(found, expect, "{source}");
        }
    }
}
