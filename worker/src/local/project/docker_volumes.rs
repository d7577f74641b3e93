//! Finds the volumes of a Docker installation on this machine, whether or not its daemon runs.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The configuration file and the default data directory of Docker's packages and of its snap.
pub(super) const INSTALLATIONS: [(&str, &str); 2] = [
    ("/etc/docker/daemon.json", "/var/lib/docker"),
    (
        "/var/snap/docker/current/config/daemon.json",
        "/var/snap/docker/common/var-lib-docker",
    ),
];

/// Returns the directory of each of the named volumes that contains files.
pub(super) fn find(installations: &[(&str, &str)], names: &[String]) -> BTreeMap<String, String> {
    let roots = installations
        .iter()
        .flat_map(|(config, default)| data_root(config).into_iter().chain([default.into()]));
    let roots: Vec<PathBuf> = roots.collect();
    let locate = |name: &String| {
        let mut dirs = roots
            .iter()
            .map(|root| root.join("volumes").join(name).join("_data"));
        let dir = dirs.find(|dir| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()))?;
        Some((name.clone(), dir.to_str()?.to_owned()))
    };
    let is_one_component = |name: &&String| Path::new(name).file_name().is_some_and(|it| it == name.as_str());
    names.iter().filter(is_one_component).filter_map(locate).collect()
}

fn data_root(config: &str) -> Option<PathBuf> {
    let config: serde_json::Value = serde_json::from_slice(&fs::read(config).ok()?).ok()?;
    // `graph` is the option's former name.
    let root = config.get("data-root").or(config.get("graph"))?.as_str()?;
    root.starts_with('/').then(|| root.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_volumes_with_files_under_the_configured_root_first() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/{name}", dir.path().display());
        for name in [
            "moved/volumes/db/_data/a",
            "default/volumes/db/_data/a",
            "moved/volumes/empty/_data",
        ] {
            fs::create_dir_all(path(name)).unwrap();
        }
        let names = ["db", "empty", "absent", "../volumes/db"].map(str::to_owned);
        let moved = serde_json::json!({"data-root": path("moved")}).to_string();
        for (config, root) in [
            (moved.as_str(), "moved"),
            ("{}", "default"),
            ("not JSON", "default"),
        ] {
            fs::write(path("daemon.json"), config).unwrap();
            let expected = BTreeMap::from([("db".to_owned(), path(&format!("{root}/volumes/db/_data")))]);
            assert_eq!(
                find(&[(&path("daemon.json"), &path("default"))], &names),
                expected
            );
        }
    }
}
