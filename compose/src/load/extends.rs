//! `extends`: a service on top of another one, of the same file or of another.
//!
//! The rules are those of merging files. Chains end at a bound, and one that comes back to itself is named.

use super::sources::{Place, Services, Sources};
use crate::{
    chain::{self, Next},
    keys, merge, paths,
    reader::Field,
    tree::{Entry, Node, Value, entries_of, take_entry},
};
use std::rc::Rc;

impl Sources<'_, '_> {
    pub(super) fn extend_all(&mut self, mut tree: Node, place: Place<'_>) -> Node {
        let extends = |entry: &Entry| entry.value.get("extends").is_some();
        match tree.get("services").map(|services| &services.value) {
            Some(Value::Mapping(services)) if services.iter().any(extends) => {}
            _ => return tree,
        }
        let whole = services_of(tree.clone());
        for entry in entries_of(&mut tree, "services").into_iter().flatten() {
            // Running out of room was reported.
            if extends(entry) && self.has_room() {
                let mut chain = vec![entry.key.clone()];
                if let Some(service) = self.extended((&whole, ""), &entry.key, place, &mut chain) {
                    entry.value = service;
                }
            }
        }
        tree
    }

    /// A service of `tree` on top of what it extends; `file` is the tree's path, empty for the file in hand.
    fn extended(
        &mut self,
        (tree, file): (&Rc<Services>, &str),
        name: &str,
        place: Place<'_>,
        chain: &mut Vec<String>,
    ) -> Option<Node> {
        let service = tree.get(name)?;
        let Some(extends) = service.get("extends").filter(|extends| !extends.is_null()) else {
            return Some(service.clone());
        };
        let field = Field::new(extends, format!("services.{name}.extends"));
        let (base, path) = self.base(&field, place.folder)?;
        let (other, other_file) = match &path {
            Some(path) if path != file => (self.extended_file(&field, path, place)?, path.as_str()),
            Some(_) | None => (Rc::clone(tree), file),
        };
        let step = if other_file.is_empty() {
            base.clone()
        } else {
            format!("{base} in {other_file}")
        };
        if let Next::Refused(message) = chain::next(chain, &step) {
            if let Some(message) = message {
                self.reader.error(&field, message);
            }
            return None;
        }
        if !other.contains_key(&base) {
            let file = if other_file.is_empty() {
                "the file"
            } else {
                other_file
            };
            self.reader
                .error(&field, format!("there is no service {base:?} in {file}"));
            return None;
        }
        chain.push(step);
        let below = self.extended((&other, other_file), &base, place, chain);
        chain.pop();
        let below = below?;
        if !self.spend(&field, &below) {
            return None;
        }
        let mut own = service.clone();
        take_entry(&mut own, "extends");
        Some(merge::merge_service(below, own))
    }

    /// The service that is extended, and the file that it is in if that is another one.
    fn base(&mut self, field: &Field<'_>, folder: &str) -> Option<(String, Option<String>)> {
        if !field.is_mapping() {
            return Some((self.reader.text(field)?, None));
        }
        let (mut service, mut file) = (None, None);
        for (key, value) in self.reader.entries(field, keys::EXTENDS) {
            let text = self.reader.text(&value).filter(|text| !text.is_empty());
            match key {
                "file" => file = text,
                _ => service = text,
            }
        }
        if service.is_none() {
            self.reader
                .error(field, "expected the name of a service to extend");
        }
        Some((service?, file.map(|file| paths::absolute(&file, folder, "/"))))
    }

    fn extended_file(&mut self, field: &Field<'_>, path: &str, place: Place<'_>) -> Option<Rc<Services>> {
        let key = (path.to_owned(), place.folder.to_owned());
        if let Some(known) = self.extended.get(&key) {
            return known.clone();
        }
        let tree = self.open(field, path).map(|tree| {
            let mut tree = self.with_values(tree, place.environment);
            merge::drop_resets(&mut tree);
            self.rebase(&mut tree, paths::folder_of(path), place.folder);
            services_of(tree)
        });
        self.extended.insert(key, tree.clone());
        tree
    }
}

fn services_of(mut tree: Node) -> Rc<Services> {
    let entries = entries_of(&mut tree, "services")
        .map(std::mem::take)
        .unwrap_or_default();
    Rc::new(
        entries
            .into_iter()
            .map(|entry| (entry.key, entry.value))
            .collect(),
    )
}
