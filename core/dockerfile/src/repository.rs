//! Git repositories as ADD sources: `URL[#REFERENCE[:DIRECTORY]]`, or the equivalent query parameters.
//!
//! As in BuildKit, an HTTP URL is a repository if its path ends in `.git`.

use crate::{
    error::{Problem, quote},
    path,
};

/// A git repository that ADD copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repository {
    /// An `http`, `https` or `git` URL without query and fragment. May contain a password.
    pub url: String,
    /// A branch, tag, other reference or full commit ID. Defaults to `HEAD`.
    pub reference: String,
    /// The directory to copy, relative to the repository root. Empty for all files.
    pub directory: String,
    /// Required prefix of the ID of the commit or of its annotated tag.
    pub checksum: Option<String>,
    pub keep_git_dir: bool,
    pub submodules: bool,
}

impl Repository {
    /// Parses the URL of a remote build context. Returns `None` if it is not a repository.
    ///
    /// # Errors
    /// Fails if the URL names a repository that Shoal cannot fetch.
    pub fn from_url(url: &str) -> Result<Option<Self>, String> {
        Self::parse(url, None, false)
    }

    /// Parses an ADD source with the instruction's flags. Returns `None` if it is not a repository.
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

    /// Returns whether the commit is known without contacting the server.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.checksum.is_some() || self.reference.len() == 40 && is_hexadecimal(&self.reference)
    }

    /// Returns the URL without credentials, for messages and for storing in an image.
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
                quote(value)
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
                    "a repository has no parameter {}; expected ref, branch, tag, subdir, checksum, \
                     keep-git-dir or submodules",
                    quote(name)
                ));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Problem> {
        // Reject a reference that Git would interpret as an option, a pattern or a refspec.
        let is_special = |c: char| c.is_control() || " ~^:?*[\\".contains(c);
        if self.reference.starts_with(['-', '+']) || self.reference.contains(is_special) {
            let found = quote(&self.reference);
            return Err(format!(
                "expected a branch, tag or commit of the repository, found {found}"
            ));
        }
        match &self.checksum {
            Some(id) if !(7..=40).contains(&id.len()) || !is_hexadecimal(id) => Err(format!(
                "the checksum of a repository is 7 to 40 hexadecimal digits of a commit id, found {}",
                quote(id)
            )),
            _ => Ok(()),
        }
    }
}

/// Removes the credentials from a URL. Other text is returned unchanged.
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
        quote(url)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_reference_and_directory() {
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
