//! Resolves relative paths, including those in the keys of a Compose file that hold paths.
//!
//! Purely lexical: the file system is never accessed. Relative paths in a file that is included or extended
//! from another directory are made absolute, so that the reader needs only one base directory.

use crate::{
    service::is_remote_context,
    tree::{Node, Origin, Scalar, Value},
};

/// Returns the normalized absolute form of `path`, resolved against `dir`, or against `home` if it starts
/// with `~`.
pub(crate) fn absolute(path: &str, dir: &str, home: &str) -> String {
    let joined = match path.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{dir}/{path}"),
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

/// Returns the directory that contains `path`.
pub(crate) fn parent_dir(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((dir, _)) => dir,
        None => ".",
    }
}

/// Returns whether a mount source is a path rather than a volume name.
pub(crate) fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~'])
}

/// Returns whether the source of a bind, in the short or the long syntax, is a project path.
pub(crate) fn is_project_bind(mount: &Node) -> bool {
    let source = mount.get("source").unwrap_or(mount);
    matches!(&source.value, Value::Scalar(scalar) if scalar.origin == Origin::Project || !scalar.text.starts_with(['/', '~']))
}

/// Returns `path` relative to `dir`, if it is `dir` or lies inside. Both are normalized.
pub(crate) fn within<'a>(path: &'a str, dir: &str) -> Option<&'a str> {
    match path.strip_prefix(dir.trim_end_matches('/'))? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// Marks each bind source for which `resolve` returns a path as a project path, and replaces it by that path.
pub(crate) fn mark_project_binds(root: &mut Node, resolve: &dyn Fn(&str, Origin) -> Option<String>) {
    let mark = |scalar: &mut Scalar, end: usize| {
        let source = &scalar.text[..end];
        if let Some(path) = resolve(source, scalar.origin)
            && source.starts_with(['/', '~'])
        {
            // A colon would end the source in the short syntax.
            if end == scalar.text.len() || !path.contains(':') {
                scalar.text.replace_range(..end, &path);
            }
            scalar.origin = Origin::Project;
        }
    };
    for (_, service) in children(root, "services") {
        update_key(service, "volumes", |volumes| {
            for_each_item(volumes, |mount| match &mut mount.value {
                Value::Scalar(scalar) => {
                    if let Some(end) = scalar.text.find(':') {
                        mark(scalar, end);
                    }
                }
                Value::Mapping(_) | Value::Sequence(_) => update_key(mount, "source", |source| {
                    if let Value::Scalar(scalar) = &mut source.value {
                        mark(scalar, scalar.text.len());
                    }
                }),
            });
        });
    }
}

/// Makes all relative paths of a file in `dir` absolute.
pub(crate) fn rebase(root: &mut Node, dir: &str) {
    for (name, node) in children(root, "services") {
        if !name.starts_with("x-") {
            rebase_service(node, dir);
        }
    }
    for kind in ["secrets", "configs"] {
        for (_, node) in children(root, kind) {
            update_key(node, "file", |file| rebase_text(file, dir));
        }
    }
    for (_, volume) in children(root, "volumes") {
        let options = volume.get("driver_opts");
        let option = |name: &str| options.and_then(|options| options.get(name));
        if option("o").is_some_and(|o| matches!(&o.value, Value::Scalar(o) if o.text.contains("bind"))) {
            update_key(volume, "driver_opts", |options| {
                update_key(options, "device", |device| rebase_text(device, dir));
            });
        }
    }
}

/// Makes the relative paths of one service absolute.
pub(crate) fn rebase_service(service: &mut Node, dir: &str) {
    for key in ["env_file", "label_file"] {
        update_key(service, key, |files| {
            for_each_item(files, |file| match &file.value {
                Value::Mapping(_) => update_key(file, "path", |path| rebase_text(path, dir)),
                Value::Scalar(_) | Value::Sequence(_) => rebase_text(file, dir),
            });
        });
    }
    update_key(service, "build", |build| match &build.value {
        Value::Mapping(_) => update_key(build, "context", |context| rebase_context(context, dir)),
        Value::Scalar(_) | Value::Sequence(_) => rebase_context(build, dir),
    });
    update_key(service, "develop", |develop| {
        update_key(develop, "watch", |rules| {
            for_each_item(rules, |rule| {
                update_key(rule, "path", |path| rebase_text(path, dir));
            });
        });
    });
    update_key(service, "extends", |extends| {
        update_key(extends, "file", |file| rebase_text(file, dir));
    });
    update_key(service, "volumes", |volumes| {
        for_each_item(volumes, |mount| rebase_mount(mount, dir));
    });
    update_key(service, "security_opt", |options| {
        for_each_item(options, |option| rebase_seccomp(option, dir));
    });
}

fn rebase_seccomp(option: &mut Node, dir: &str) {
    if let Value::Scalar(scalar) = &mut option.value
        && let Some(("seccomp", path)) = scalar.text.split_once(['=', ':'])
        && !matches!(path, "" | "unconfined" | "builtin")
        && !path.starts_with(['/', '~'])
    {
        scalar.text = format!("seccomp={}", absolute(path, dir, ""));
    }
}

fn rebase_context(context: &mut Node, dir: &str) {
    if !matches!(&context.value, Value::Scalar(scalar) if is_remote_context(&scalar.text)) {
        rebase_text(context, dir);
    }
}

fn rebase_mount(mount: &mut Node, dir: &str) {
    if let Value::Scalar(scalar) = &mut mount.value {
        if let Some((source, rest)) = scalar.text.split_once(':')
            && source.starts_with('.')
        {
            scalar.text = format!("{}:{rest}", absolute(source, dir, ""));
            scalar.origin = Origin::Project;
        }
        return;
    }
    let is_bind = mount
        .get("type")
        .is_some_and(|kind| matches!(&kind.value, Value::Scalar(kind) if kind.text == "bind"));
    if is_bind {
        update_key(mount, "source", |source| {
            if let Value::Scalar(scalar) = &mut source.value
                && !scalar.text.starts_with(['/', '~'])
            {
                scalar.origin = Origin::Project;
            }
            rebase_text(source, dir);
        });
    }
}

fn rebase_text(node: &mut Node, dir: &str) {
    if node.is_null() {
        return;
    }
    if let Value::Scalar(scalar) = &mut node.value
        && !scalar.text.starts_with(['/', '~'])
    {
        scalar.text = absolute(&scalar.text, dir, "");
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

fn update_key(node: &mut Node, key: &str, change: impl FnOnce(&mut Node)) {
    if let Value::Mapping(entries) = &mut node.value
        && let Some(entry) = entries.iter_mut().find(|entry| entry.key == key)
    {
        change(&mut entry.value);
    }
}

/// Applies `change` to a single value, or to each item of a list.
fn for_each_item(node: &mut Node, mut change: impl FnMut(&mut Node)) {
    match &mut node.value {
        Value::Sequence(items) => items.iter_mut().for_each(change),
        Value::Scalar(_) | Value::Mapping(_) => change(node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_paths() {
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
        assert_eq!(parent_dir("/a/b.yaml"), "/a");
        assert_eq!(parent_dir("/b.yaml"), "/");
    }
}
