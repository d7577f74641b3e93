//! Decides which absolute bind sources are project paths, like relative ones.
//!
//! A source that is built from `PWD` is one. So is a source inside the project directory that starts with `~` or
//! with another variable of the caller's environment. A path that a file spells out is meant on the nodes.

use super::{Options, environment::Environment};
use crate::{
    paths::{self, absolute, within},
    tree::{Node, Origin},
};

/// Marks the project paths among the absolute bind sources of `tree`.
pub(super) fn mark(tree: &mut Node, options: &Options, environment: &Environment) {
    let variable = |name: &str| Some(absolute(environment.values.get(name)?, "", ""));
    let home = variable("HOME").unwrap_or_else(|| "/".to_owned());
    let pwd = variable("PWD").zip(options.resolved_pwd.as_deref());
    // A project in `/` or in the home directory contains paths that have nothing to do with it.
    let has_own_dir = within(&home, &options.project_dir).is_none();
    paths::mark_project_binds(tree, &|source, origin| {
        let path = absolute(source, "", &home);
        // The project directory has no symlinks, so `${PWD}/site` needs none either to equal `./site`.
        let resolved = pwd
            .as_ref()
            .and_then(|(pwd, real)| Some(absolute(&format!("./{}", within(&path, pwd)?), real, "")));
        let path = resolved.unwrap_or(path);
        let is_project_path = match origin {
            Origin::Project => false,
            Origin::WorkingDir => pwd.is_some(),
            Origin::Literal if !source.starts_with('~') => false,
            Origin::Literal | Origin::Caller => has_own_dir && within(&path, &options.project_dir).is_some(),
        };
        is_project_path.then_some(path)
    });
}
