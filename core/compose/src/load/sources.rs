//! Turns each file into a self-contained tree by resolving variables, `extends` and `include`.
//!
//! Relative paths from files in other directories are made absolute. The number of referenced files, the
//! length of chains and the data they add are bounded.

use super::{Files, environment::Environment, file_error_message, parse_file, read_text, variables};
use crate::{
    parse::{MAX_ALIASED_BYTES, MAX_NODES, TreeSize, tree_size},
    paths,
    reader::{Field, Reader},
    tree::Node,
};
use shoal_core::model::syntax::CommentStyle;
use std::{collections::BTreeMap, rc::Rc};

/// Maximum number of referenced files per stack. The most seen in practice is 40.
const MAX_FILES: usize = 200;

/// The services of one file, by name.
pub(super) type Services = BTreeMap<String, Node>;

/// The variables and directory with which a file is loaded.
#[derive(Clone, Copy)]
pub(super) struct FileContext<'a> {
    pub(super) environment: &'a Environment,
    /// Base directory for relative paths.
    pub(super) dir: &'a str,
}

pub(super) struct FileResolver<'a, 'r> {
    pub(super) reader: &'a mut Reader<'r>,
    pub(super) files: &'a mut dyn Files,
    pub(super) skip_interpolation: bool,
    /// Cache of files used by `extends`, keyed by path and by the referring file's directory.
    pub(super) extended: BTreeMap<(String, String), Option<Rc<Services>>>,
    pub(super) opened: usize,
    /// Total size copied by `extends` and `include`.
    pub(super) used: TreeSize,
}

impl FileResolver<'_, '_> {
    /// Resolves the variables, `extends` and `include` of `tree`. `chain` lists the files that include it.
    pub(super) fn resolve(&mut self, tree: Node, context: FileContext<'_>, chain: &mut Vec<String>) -> Node {
        let tree = self.interpolate(tree, context.environment);
        let tree = self.extend_all(tree, context);
        self.include_all(tree, context, chain)
    }

    pub(super) fn interpolate(&mut self, mut tree: Node, environment: &Environment) -> Node {
        if !self.skip_interpolation {
            variables::substitute(self.reader, &mut tree, environment);
        }
        tree
    }

    /// Reads and parses a referenced file. Read errors are reported at `field`, and syntax errors in the file
    /// itself.
    pub(super) fn open(&mut self, field: &Field<'_>, path: &str) -> Option<Node> {
        self.opened += 1;
        if self.opened > MAX_FILES {
            self.reader
                .error(field, format!("more than {MAX_FILES} referenced files"));
            return None;
        }
        match read_text(self.files, path, CommentStyle::Trailing) {
            Ok(text) => parse_file(self.reader, path, &text),
            Err(error) => {
                self.reader.error(field, file_error_message("file", path, &error));
                None
            }
        }
    }

    pub(super) fn within_budget(&self) -> bool {
        self.used.nodes <= MAX_NODES && self.used.bytes <= MAX_ALIASED_BYTES
    }

    /// Adds the size of `node` to the total that `extends` and `include` have copied, and returns whether the
    /// total is within the limits. This stops a small file from growing by referencing a large one
    /// repeatedly.
    pub(super) fn charge(&mut self, field: &Field<'_>, node: &Node) -> bool {
        let cost = tree_size(node);
        self.used.nodes = self.used.nodes.saturating_add(cost.nodes);
        self.used.bytes = self.used.bytes.saturating_add(cost.bytes);
        let fits = self.within_budget();
        if !fits {
            let message = format!(
                "extending and including add more than {MAX_NODES} values or {MAX_ALIASED_BYTES} bytes"
            );
            self.reader.error(field, message);
        }
        fits
    }

    /// Makes the relative paths of a file in `dir` absolute, unless `dir` is `current_dir`.
    pub(super) fn rebase(&self, tree: &mut Node, dir: &str, current_dir: &str) {
        if dir != current_dir {
            paths::rebase(tree, dir);
        }
    }
}
