//! Gives the store from which a cluster is restored the location and keys with which the restore has read it.

use crate::model::{BackupStore, SecretText, StoreLocation};

/// The effect of a restore's location on the stores in the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceStore {
    /// The store with its new location or keys.
    pub updated: Option<BackupStore>,
    pub warning: Option<String>,
}

impl SourceStore {
    /// Identifies the store by its password. If several share that, the URL decides, and then the endpoint.
    pub fn find<'a>(
        stores: impl Iterator<Item = &'a BackupStore>,
        location: &StoreLocation,
        password: &SecretText,
    ) -> Self {
        let similarity = |store: &BackupStore| {
            let has_url = store.location.to_string() == location.to_string();
            (
                has_url,
                has_url && endpoint(&store.location) == endpoint(location),
            )
        };
        // A cluster writes no backup to a read-only store.
        let mut stores: Vec<_> = stores
            .filter(|store| store.password == *password && !store.read_only)
            .collect();
        let best = stores.iter().map(|store| similarity(store)).max();
        stores.retain(|store| Some(similarity(store)) == best);
        match stores[..] {
            [store, ..] if store.location == *location => Self::default(),
            [store] => Self {
                updated: Some(BackupStore { location: location.clone(), ..store.clone() }),
                warning: (best != Some((true, true))).then(|| {
                    let name = &store.name;
                    let old = address(&store.location);
                    let new = address(location);
                    format!("the backup store {name} is now {new} instead of {old}; every node must be able to reach it")
                }),
            },
            _ => Self {
                updated: None,
                warning: Some(format!(
                    "cannot tell which backup store {location} is, so all keep the location and keys that they had: \
                     correct them with `shoal backup store update` before you restore volumes"
                )),
            },
        }
    }
}

fn endpoint(location: &StoreLocation) -> Option<&str> {
    match location {
        StoreLocation::Folder(_) => None,
        StoreLocation::S3(bucket) => Some(&bucket.endpoint),
    }
}

fn address(location: &StoreLocation) -> String {
    endpoint(location).map_or_else(
        || location.to_string(),
        |endpoint| format!("{location} at {endpoint}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Meta, S3Bucket};

    fn store(bucket: &str, key: &str, password: &str) -> BackupStore {
        BackupStore {
            name: bucket.to_owned(),
            meta: Meta::default(),
            location: StoreLocation::S3(S3Bucket {
                bucket: bucket.to_owned(),
                access_key: key.to_owned(),
                ..S3Bucket::default()
            }),
            password: SecretText(password.to_owned()),
            read_only: false,
        }
    }

    #[test]
    fn only_an_unambiguous_store_is_updated() {
        let stores = [
            store("a", "old", "shared"),
            store("b", "old", "shared"),
            store("c", "old", "own"),
        ];
        for (given, name, warns) in [
            (store("b", "old", "shared"), None, false),
            (store("b", "new", "shared"), Some("b"), false),
            (store("copy", "new", "own"), Some("c"), true),
            (store("copy", "new", "shared"), None, true),
        ] {
            let found = SourceStore::find(stores.iter(), &given.location, &given.password);
            let expected = name.map(|name| BackupStore {
                name: name.to_owned(),
                ..given
            });
            assert_eq!((found.updated, found.warning.is_some()), (expected, warns));
        }
    }
}
