//! Lexical joining and normalisation of paths in images and in the context. Symlinks are not resolved.

/// Normalises `path` relative to the root, removing empty components, `.` and `..`. The result never escapes
/// the root.
pub(crate) fn clean(path: &str) -> String {
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop();
            }
            name => names.push(name),
        }
    }
    names.join("/")
}

/// Resolves `path` against `directory` to an absolute, normalised path.
pub(crate) fn join(directory: &str, path: &str) -> String {
    if path.starts_with('/') {
        format!("/{}", clean(path))
    } else {
        format!("/{}", clean(&format!("{directory}/{path}")))
    }
}

/// Like `join`, but keeps a trailing slash, which marks the target of a copy as a directory.
pub(crate) fn join_target(directory: &str, path: &str) -> String {
    let joined = join(directory, path);
    let is_directory = path.ends_with('/') || matches!(path, "" | ".") || path.ends_with("/.");
    if is_directory && joined != "/" {
        joined + "/"
    } else {
        joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins() {
        for (directory, path, expect) in [
            ("/srv", "a", "/srv/a"),
            ("/srv", "../a/./b//c", "/a/b/c"),
            ("/srv", "/a/", "/a/"),
            ("/srv", ".", "/srv/"),
            ("/", "./", "/"),
            ("", "../../x", "/x"),
        ] {
            assert_eq!(join_target(directory, path), expect, "{path}");
        }
        assert_eq!(clean("/a/../../b/"), "b");
    }
}
