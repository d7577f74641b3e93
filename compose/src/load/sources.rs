//! Each file as one tree that needs no other: variables, `extends` and `include` are settled here.
//!
//! Relative paths of files in other folders are written out. Further files, chains of them and what they add have bounds; a
//! chain that ends in itself is named.

use super::{Files, parsed, read_text, unreadable, variables};
use crate::{
    parse::{Cost, MAX_ALIASED_BYTES, MAX_NODES, cost_of},
    paths,
    reader::{Field, Reader},
    tree::Node,
};
use shoal_core::written::Comments;
use std::{collections::BTreeMap, rc::Rc};

/// Most further files of one stack; the largest known has 40.
const MAX_FILES: usize = 200;

/// The services of one file, by name.
pub(super) type Services = BTreeMap<String, Node>;

/// What a file is read with.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) environment: &'a BTreeMap<String, String>,
    /// Where its relative paths begin.
    pub(super) folder: &'a str,
}

pub(super) struct Sources<'a, 'r> {
    pub(super) reader: &'a mut Reader<'r>,
    pub(super) files: &'a mut dyn Files,
    /// The stack's name, for the variable that holds it.
    pub(super) project: Option<String>,
    pub(super) skip_interpolation: bool,
    /// Files that services are extended from, by their path and the folder of the file that names them.
    pub(super) extended: BTreeMap<(String, String), Option<Rc<Services>>>,
    pub(super) opened: usize,
    /// What extending and including copied.
    pub(super) spent: Cost,
}

impl Sources<'_, '_> {
    /// The tree with everything that it takes from elsewhere; `chain` are the files that include it.
    pub(super) fn complete(&mut self, tree: Node, place: Place<'_>, chain: &mut Vec<String>) -> Node {
        let tree = self.with_values(tree, place.environment);
        let tree = self.extend_all(tree, place);
        self.include_all(tree, place, chain)
    }

    pub(super) fn with_values(&mut self, mut tree: Node, environment: &BTreeMap<String, String>) -> Node {
        if !self.skip_interpolation {
            let lookup = |name: &str| match environment.get(name) {
                None if name == super::PROJECT_NAME => self.project.clone(),
                value => value.cloned(),
            };
            variables::substitute(self.reader, &mut tree, &lookup);
        }
        tree
    }

    /// A further file's tree; what is wrong with it is reported at `field`, or in the file.
    pub(super) fn open(&mut self, field: &Field<'_>, path: &str) -> Option<Node> {
        self.opened += 1;
        if self.opened > MAX_FILES {
            self.reader
                .error(field, format!("more than {MAX_FILES} further files"));
            return None;
        }
        match read_text(self.files, path, Comments::Trailing) {
            Ok(text) => parsed(self.reader, path, &text),
            Err(error) => {
                self.reader.error(field, unreadable("file", path, &error));
                None
            }
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.spent.nodes <= MAX_NODES && self.spent.bytes <= MAX_ALIASED_BYTES
    }

    /// Bounds what small files can grow to by naming large ones often.
    pub(super) fn spend(&mut self, field: &Field<'_>, node: &Node) -> bool {
        let cost = cost_of(node);
        self.spent.nodes = self.spent.nodes.saturating_add(cost.nodes);
        self.spent.bytes = self.spent.bytes.saturating_add(cost.bytes);
        let fits = self.has_room();
        if !fits {
            let message = format!(
                "extending and including add more than {MAX_NODES} values or {MAX_ALIASED_BYTES} bytes"
            );
            self.reader.error(field, message);
        }
        fits
    }

    /// Writes out the relative paths of a file in `folder`, unless they begin in `here` as all others do.
    pub(super) fn rebase(&self, tree: &mut Node, folder: &str, here: &str) {
        if folder != here {
            paths::rebase(tree, folder);
        }
    }
}
