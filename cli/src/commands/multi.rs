//! Helpers for commands that take several names. As in Docker, one failure does not stop the others.
//!
//! `for_each_name` runs an action for each name; `Lookup` resolves names to objects and prints them.

use crate::{
    failure::Failures,
    output::{Template, print, render_inspect},
};
use anyhow::Result;
use serde_json::Value;

/// Runs `action` for each name, and prints the names for which it succeeded.
pub(crate) async fn for_each_name(names: &[String], action: impl AsyncFn(&str) -> Result<()>) -> Result<()> {
    let mut failures = Failures::default();
    for name in names {
        if failures.record(action(name).await).is_some() {
            print(&format!("{name}\n"))?;
        }
    }
    failures.finish()
}

#[derive(Debug)]
pub(crate) struct Lookup<T> {
    pub(crate) objects: Vec<T>,
    pub(crate) failures: Failures,
}

impl<T> Lookup<T> {
    pub(crate) async fn resolve(names: Vec<String>, find: impl AsyncFn(String) -> Result<T>) -> Self {
        let mut objects = Vec::new();
        let mut failures = Failures::default();
        for name in names {
            objects.extend(failures.record(find(name).await));
        }
        Self { objects, failures }
    }

    /// Prints the objects as JSON or with a template.
    pub(crate) fn print(self, format: &InspectFormat, json: impl Fn(&T) -> Value) -> Result<()> {
        let values: Vec<_> = self.objects.iter().map(json).collect();
        print(&render_inspect(&values, format.0.as_ref())?)?;
        self.failures.finish()
    }

    /// Prints the objects in a human-readable format.
    pub(crate) fn print_pretty(self, pretty: impl Fn(&T) -> String) -> Result<()> {
        let texts: Vec<_> = self.objects.iter().map(pretty).collect();
        print(&texts.join("\n"))?;
        self.failures.finish()
    }
}

/// The `--format` of inspect commands: a template, or `None` for the default JSON.
#[derive(Clone, Debug)]
pub(crate) struct InspectFormat(Option<Template>);

impl std::str::FromStr for InspectFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "json" | "" => Ok(Self(None)),
            template => template.parse().map(|template| Self(Some(template))),
        }
    }
}
