//! Paths of the file: absolute ones from relative ones, and which texts of a tree are paths.
//!
//! Pure text: nothing is asked whether it exists. A file that is included or extended from another folder gets its relative
//! paths written out, so that the rest of the reader knows one folder only.

use crate::{
    service::is_address,
    tree::{Node, Value},
};

/// An absolute path without `.` and `..`, from `folder`, or from `home` where it begins with `~`.
pub(crate) fn absolute(path: &str, folder: &str, home: &str) -> String {
    let joined = match path.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{folder}/{path}"),
    };
    let mut parts: Vec<&str> = Vec::new();
    for part in joined.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// The folder that a file is in.
pub(crate) fn folder_of(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((folder, _)) => folder,
        None => ".",
    }
}

/// Is this source of a mount a path, and not the name of a volume?
pub(crate) fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~'])
}

/// Returns whether the source of a bind, in the short or the long syntax, was written as a relative path.
pub(crate) fn is_relative_bind(mount: &Node) -> bool {
    let source = mount.get("source").unwrap_or(mount);
    matches!(&source.value, Value::Scalar(scalar) if scalar.was_relative || !scalar.text.starts_with(['/', '~']))
}

/// Writes out the relative paths of a whole file that stands in `folder`.
pub(crate) fn rebase(root: &mut Node, folder: &str) {
    for (name, node) in children(root, "services") {
        if !name.starts_with("x-") {
            rebase_service(node, folder);
        }
    }
    for kind in ["secrets", "configs"] {
        for (_, node) in children(root, kind) {
            at_key(node, "file", |file| rebase_text(file, folder));
        }
    }
    for (_, volume) in children(root, "volumes") {
        let options = volume.get("driver_opts");
        let option = |name: &str| options.and_then(|options| options.get(name));
        if option("o").is_some_and(|o| matches!(&o.value, Value::Scalar(o) if o.text.contains("bind"))) {
            at_key(volume, "driver_opts", |options| {
                at_key(options, "device", |device| rebase_text(device, folder));
            });
        }
    }
}

/// Writes out the relative paths of one service.
pub(crate) fn rebase_service(service: &mut Node, folder: &str) {
    for key in ["env_file", "label_file"] {
        at_key(service, key, |files| {
            each(files, |file| match &file.value {
                Value::Mapping(_) => at_key(file, "path", |path| rebase_text(path, folder)),
                Value::Scalar(_) | Value::Sequence(_) => rebase_text(file, folder),
            });
        });
    }
    at_key(service, "build", |build| match &build.value {
        Value::Mapping(_) => at_key(build, "context", |context| rebase_context(context, folder)),
        Value::Scalar(_) | Value::Sequence(_) => rebase_context(build, folder),
    });
    at_key(service, "extends", |extends| {
        at_key(extends, "file", |file| rebase_text(file, folder));
    });
    at_key(service, "volumes", |volumes| {
        each(volumes, |mount| rebase_mount(mount, folder));
    });
    at_key(service, "security_opt", |options| {
        each(options, |option| rebase_seccomp(option, folder));
    });
}

fn rebase_seccomp(option: &mut Node, folder: &str) {
    if let Value::Scalar(scalar) = &mut option.value
        && let Some(("seccomp", path)) = scalar.text.split_once(['=', ':'])
        && !matches!(path, "" | "unconfined" | "builtin")
        && !path.starts_with(['/', '~'])
    {
        scalar.text = format!("seccomp={}", absolute(path, folder, ""));
    }
}

fn rebase_context(context: &mut Node, folder: &str) {
    if !matches!(&context.value, Value::Scalar(scalar) if is_address(&scalar.text)) {
        rebase_text(context, folder);
    }
}

fn rebase_mount(mount: &mut Node, folder: &str) {
    if let Value::Scalar(scalar) = &mut mount.value {
        if let Some((source, rest)) = scalar.text.split_once(':')
            && source.starts_with('.')
        {
            scalar.text = format!("{}:{rest}", absolute(source, folder, ""));
            scalar.was_relative = true;
        }
        return;
    }
    let is_bind = mount
        .get("type")
        .is_some_and(|kind| matches!(&kind.value, Value::Scalar(kind) if kind.text == "bind"));
    if is_bind {
        at_key(mount, "source", |source| {
            if let Value::Scalar(scalar) = &mut source.value {
                scalar.was_relative |= !scalar.text.starts_with(['/', '~']);
            }
            rebase_text(source, folder);
        });
    }
}

fn rebase_text(node: &mut Node, folder: &str) {
    if node.is_null() {
        return;
    }
    if let Value::Scalar(scalar) = &mut node.value
        && !scalar.text.starts_with(['/', '~'])
    {
        scalar.text = absolute(&scalar.text, folder, "");
    }
}

fn children<'a>(root: &'a mut Node, key: &str) -> Vec<(&'a str, &'a mut Node)> {
    let Value::Mapping(entries) = &mut root.value else {
        return Vec::new();
    };
    let found = entries.iter_mut().find(|entry| entry.key == key);
    match found.map(|entry| &mut entry.value.value) {
        Some(Value::Mapping(entries)) => {
            let entries = entries.iter_mut();
            entries
                .map(|entry| (entry.key.as_str(), &mut entry.value))
                .collect()
        }
        Some(Value::Scalar(_) | Value::Sequence(_)) | None => Vec::new(),
    }
}

fn at_key(node: &mut Node, key: &str, change: impl FnOnce(&mut Node)) {
    if let Value::Mapping(entries) = &mut node.value
        && let Some(entry) = entries.iter_mut().find(|entry| entry.key == key)
    {
        change(&mut entry.value);
    }
}

/// One value, or each of a list.
fn each(node: &mut Node, mut change: impl FnMut(&mut Node)) {
    match &mut node.value {
        Value::Sequence(items) => items.iter_mut().for_each(change),
        Value::Scalar(_) | Value::Mapping(_) => change(node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_written_out() {
        for (path, expect) in [
            ("a", "/p/a"),
            ("./a/../b", "/p/b"),
            ("../../../x", "/x"),
            ("/abs/./y", "/abs/y"),
            ("~", "/home/me"),
            ("~/z", "/home/me/z"),
            ("~other", "/p/~other"),
            ("", "/p"),
        ] {
            assert_eq!(absolute(path, "/p", "/home/me"), expect, "{path}");
        }
        assert_eq!(folder_of("/a/b.yaml"), "/a");
        assert_eq!(folder_of("/b.yaml"), "/");
    }
}
