//! Resolves `extends`, which merges a service over another one from the same or a different file.
//!
//! It uses the rules for merging files. Chain length is bounded, and cycles are reported.

use super::sources::{FileContext, FileResolver, Services};
use crate::{
    chain::{self, StepCheck},
    keys, merge, paths,
    reader::Field,
    tree::{Entry, Node, Value, entries_mut, take_entry},
};
use std::rc::Rc;

impl FileResolver<'_, '_> {
    pub(super) fn extend_all(&mut self, mut tree: Node, context: FileContext<'_>) -> Node {
        let extends = |entry: &Entry| entry.value.get("extends").is_some();
        match tree.get("services").map(|services| &services.value) {
            Some(Value::Mapping(services)) if services.iter().any(extends) => {}
            _ => return tree,
        }
        let services_by_name = into_services(tree.clone());
        for entry in entries_mut(&mut tree, "services").into_iter().flatten() {
            // Skip the service once the size budget is exceeded. That error has already been reported.
            if extends(entry) && self.within_budget() {
                let mut chain = vec![entry.key.clone()];
                if let Some(service) =
                    self.resolve_service((&services_by_name, ""), &entry.key, context, &mut chain)
                {
                    entry.value = service;
                }
            }
        }
        tree
    }

    /// Returns the service `name` merged over its base. `file` is the path of `tree`, or empty for the
    /// current file.
    fn resolve_service(
        &mut self,
        (tree, file): (&Rc<Services>, &str),
        name: &str,
        context: FileContext<'_>,
        chain: &mut Vec<String>,
    ) -> Option<Node> {
        let service = tree.get(name)?;
        let Some(extends) = service.get("extends").filter(|extends| !extends.is_null()) else {
            return Some(service.clone());
        };
        let field = Field::new(extends, format!("services.{name}.extends"));
        let (base, path) = self.parse_extends(&field, context.dir)?;
        let (other, other_file) = match &path {
            Some(path) if path != file => (self.load_services(&field, path, context)?, path.as_str()),
            Some(_) | None => (Rc::clone(tree), file),
        };
        let step = if other_file.is_empty() {
            base.clone()
        } else {
            format!("{base} in {other_file}")
        };
        if let StepCheck::Rejected(message) = chain::check_step(chain, &step) {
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
        let base_service = self.resolve_service((&other, other_file), &base, context, chain);
        chain.pop();
        let base_service = base_service?;
        if !self.charge(&field, &base_service) {
            return None;
        }
        let mut own = service.clone();
        take_entry(&mut own, "extends");
        Some(merge::merge_service(base_service, own))
    }

    /// Parses `extends` into the base service's name and its file, if one is given.
    fn parse_extends(&mut self, field: &Field<'_>, dir: &str) -> Option<(String, Option<String>)> {
        if !field.is_mapping() {
            return Some((self.reader.text(field)?, None));
        }
        let mut service = None;
        let mut file = None;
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
        Some((service?, file.map(|file| paths::absolute(&file, dir, "/"))))
    }

    fn load_services(
        &mut self,
        field: &Field<'_>,
        path: &str,
        context: FileContext<'_>,
    ) -> Option<Rc<Services>> {
        let key = (path.to_owned(), context.dir.to_owned());
        if let Some(cached) = self.extended.get(&key) {
            return cached.clone();
        }
        let tree = self.open(field, path).map(|tree| {
            let mut tree = self.interpolate(tree, context.environment);
            merge::drop_resets(&mut tree);
            self.rebase(&mut tree, paths::parent_dir(path), context.dir);
            into_services(tree)
        });
        self.extended.insert(key, tree.clone());
        tree
    }
}

fn into_services(mut tree: Node) -> Rc<Services> {
    let entries = entries_mut(&mut tree, "services")
        .map(std::mem::take)
        .unwrap_or_default();
    Rc::new(
        entries
            .into_iter()
            .map(|entry| (entry.key, entry.value))
            .collect(),
    )
}
