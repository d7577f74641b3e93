//! Resolves `user[:group]` and supplementary groups against the image's `/etc/passwd` and `/etc/group`.
//!
//! Resolution is a pure function of the two files, which `user/layered.rs` reads from the image's layers. It
//! follows Docker's rules with one exception: a line with non-numeric IDs is skipped, whereas Docker reads
//! them as 0 (root).

mod layered;

use std::path::Path;

use rustix::fd::BorrowedFd;
use thiserror::Error;

pub use layered::{LayeredError, LayeredRoot};

/// Size limit for `/etc/passwd` and `/etc/group`. The largest seen in images are a few hundred kilobytes.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// The largest ID that Docker accepts in a user specification.
const MAX_ID: u32 = i32::MAX as u32;

/// The account files of one root file system.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Accounts {
    /// Contents of `/etc/passwd`. Empty if the file is missing.
    pub passwd: Vec<u8>,
    /// Contents of `/etc/group`. Empty if the file is missing.
    pub group: Vec<u8>,
}

impl Accounts {
    /// Reads the files from overlay layers, topmost first: a container's upper directory, then its lower
    /// ones.
    pub fn from_layers<'a>(layers: impl IntoIterator<Item = &'a Path>) -> Result<Self, LayeredError> {
        Self::from_root(&LayeredRoot::open(layers)?)
    }

    /// Reads the files from a mounted root, such as `/proc/<pid>/root` of a running container.
    pub fn from_directory(root: BorrowedFd<'_>) -> Result<Self, LayeredError> {
        Self::from_root(&LayeredRoot::from_directory(root)?)
    }

    fn from_root(root: &LayeredRoot) -> Result<Self, LayeredError> {
        Ok(Self {
            passwd: root.read("/etc/passwd", MAX_FILE_BYTES)?.unwrap_or_default(),
            group: root.read("/etc/group", MAX_FILE_BYTES)?.unwrap_or_default(),
        })
    }
}

/// The IDs and home directory that a process runs with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedUser {
    /// User id inside the container.
    pub uid: u32,
    /// Primary group id inside the container.
    pub gid: u32,
    /// Supplementary groups, starting with the primary one as in Docker.
    pub groups: Vec<u32>,
    /// Home directory of the first entry with this UID, or `/` if there is none.
    pub home: String,
}

/// Resolves `user[:group]` and extra groups. A missing or empty user means UID 0.
pub fn resolve(
    user_spec: Option<&str>,
    extra_groups: &[String],
    accounts: &Accounts,
) -> Result<ResolvedUser, UserError> {
    let user_spec = user_spec.unwrap_or("");
    let (user_part, group_part) = match user_spec.split_once(':') {
        Some((user, group)) => (user, group),
        None => (user_spec, ""),
    };
    let account = find_user(user_part, accounts)?;
    let mut gid = account.gid;
    let mut supplementary = Vec::new();
    if group_part.is_empty() {
        if let Some(name) = &account.name {
            supplementary = groups_of_member(name, accounts);
        }
    } else {
        gid = find_group(group_part, accounts)?;
    }
    let mut groups = vec![gid];
    groups.append(&mut supplementary);
    for group in extra_groups {
        groups.push(find_group(group, accounts)?);
    }
    Ok(ResolvedUser {
        uid: account.uid,
        gid,
        groups,
        home: home_dir(account.uid, accounts),
    })
}

struct Account {
    name: Option<String>,
    uid: u32,
    gid: u32,
}

fn find_user(user: &str, accounts: &Accounts) -> Result<Account, UserError> {
    let found = passwd_entries(&accounts.passwd).find(|entry| {
        if user.is_empty() {
            entry.uid == 0
        } else {
            entry.name == user || entry.uid.to_string() == user
        }
    });
    if let Some(entry) = found {
        return Ok(Account {
            name: Some(entry.name.to_owned()),
            uid: entry.uid,
            gid: entry.gid,
        });
    }
    if user.is_empty() {
        return Ok(Account {
            name: None,
            uid: 0,
            gid: 0,
        });
    }
    match parse_id(user)? {
        Some(uid) => Ok(Account {
            name: None,
            uid,
            gid: 0,
        }),
        None => Err(UserError::NoSuchUser {
            user: user.to_owned(),
        }),
    }
}

fn find_group(group: &str, accounts: &Accounts) -> Result<u32, UserError> {
    let found =
        group_entries(&accounts.group).find(|entry| entry.name == group || entry.gid.to_string() == group);
    if let Some(entry) = found {
        return Ok(entry.gid);
    }
    parse_id(group)?.ok_or_else(|| UserError::NoSuchGroup {
        group: group.to_owned(),
    })
}

fn groups_of_member(name: &str, accounts: &Accounts) -> Vec<u32> {
    group_entries(&accounts.group)
        .filter(|entry| entry.members.split(',').any(|member| member == name))
        .map(|entry| entry.gid)
        .collect()
}

fn home_dir(uid: u32, accounts: &Accounts) -> String {
    passwd_entries(&accounts.passwd)
        .find(|entry| entry.uid == uid)
        .map(|entry| entry.home)
        .filter(|home| home.starts_with('/') && !home.contains('\0'))
        .unwrap_or("/")
        .to_owned()
}

/// Parses a numeric ID. Returns `None` if `text` is not a number, and an error if it is out of range.
fn parse_id(text: &str) -> Result<Option<u32>, UserError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    match text.parse::<u32>() {
        Ok(id) if id <= MAX_ID => Ok(Some(id)),
        _ => Err(UserError::IdOutOfRange { id: text.to_owned() }),
    }
}

struct PasswdEntry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

struct GroupEntry<'a> {
    name: &'a str,
    gid: u32,
    members: &'a str,
}

fn passwd_entries(file: &[u8]) -> impl Iterator<Item = PasswdEntry<'_>> {
    lines(file).filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let _password = fields.next()?;
        let uid = parse_id(fields.next()?).ok().flatten()?;
        let gid = parse_id(fields.next()?).ok().flatten()?;
        let home = fields.nth(1).unwrap_or("");
        Some(PasswdEntry { name, uid, gid, home })
    })
}

fn group_entries(file: &[u8]) -> impl Iterator<Item = GroupEntry<'_>> {
    lines(file).filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let _password = fields.next()?;
        let gid = parse_id(fields.next()?).ok().flatten()?;
        let members = fields.next().unwrap_or("");
        Some(GroupEntry { name, gid, members })
    })
}

fn lines(file: &[u8]) -> impl Iterator<Item = &str> {
    file.split(|byte| *byte == b'\n')
        .filter_map(|line| std::str::from_utf8(line).ok())
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Error from resolving a user or group.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum UserError {
    /// The user is not in `/etc/passwd`.
    #[error("user {user:?} is not in the image's /etc/passwd; use a numeric id or a name that it has")]
    NoSuchUser {
        /// The name as given.
        user: String,
    },
    /// The group is not in `/etc/group`.
    #[error("group {group:?} is not in the image's /etc/group; use a numeric id or a name that it has")]
    NoSuchGroup {
        /// The name as given.
        group: String,
    },
    /// A numeric ID is too large.
    #[error("id {id} is out of range: expected 0 to {MAX_ID}")]
    IdOutOfRange {
        /// The number as given.
        id: String,
    },
}

#[cfg(test)]
mod tests;
